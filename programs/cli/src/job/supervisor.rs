//! The supervisor: the process that holds the lock and runs the job. The supervisor's parent, the
//! *guard*, is the process that the user started. The guard relays signals to the supervisor.

use std::io::{self, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal};
use tenure::base::sync::lock;
use tenure::base::{Moment, SystemClock};

use super::processes::{Children, Stop};
use super::{
    Event, JOB_FINISHED, JOB_STARTING, LOCK_ENDING, OnLoss, POLL_INTERVAL, StopPolicy, platform,
    start_error,
};
use crate::error::{Exit, Result};
use crate::signals;

/// The channel that receives events. It is `None` until the job starts; until then, a signal or the
/// guard's death interrupts the `tenure` command.
type EventSenderSlot = Mutex<Option<Sender<Event>>>;

/// How a job has ended.
pub struct Finished {
    /// The exit status of the program.
    pub exit: Exit,
    /// Whether the job's time ran out while it was running.
    pub ran_out: bool,
}

/// The last deadline that a job's lock has had. After a forced release, or if etcd ends a lease
/// early, the lock is lost at once but does not pass to another holder before this deadline.
#[derive(Default)]
struct LastDeadline {
    read_at: Moment,
    left: Duration,
}

impl LastDeadline {
    /// Reads `time_left`, and returns its result and the time until the last deadline.
    fn update(&mut self, time_left: impl Fn() -> Duration) -> (Duration, Duration) {
        let (now, left) = (Moment::now(&SystemClock), time_left());
        if !left.is_zero() {
            *self = LastDeadline { read_at: now, left };
        }
        (left, self.left.saturating_sub(Duration::from_nanos(self.read_at.elapsed_ns(now))))
    }
}

/// Runs one job.
pub struct Supervisor {
    guard: UnixStream,
    route: Arc<EventSenderSlot>,
    policy: StopPolicy,
}

impl Supervisor {
    pub(super) fn new(guard: UnixStream, policy: StopPolicy) -> io::Result<Supervisor> {
        let mut from_guard = BufReader::new(guard.try_clone()?).bytes().map_while(io::Result::ok);
        from_guard.next().ok_or(io::ErrorKind::UnexpectedEof)?;
        platform::adopt_orphans()?;
        let route = Arc::default();
        dispatch(Event::from_signals()?, &route)?;
        dispatch(from_guard.map(Event::decode).chain([Event::GuardDied]), &route)?;
        Ok(Supervisor { guard, route, policy })
    }

    /// Starts `program`, and returns its exit status once all of its descendants have exited too.
    ///
    /// `time_left` returns how long the job may still run, such as the remaining time of its lock,
    /// or zero after a loss. The job is stopped so that it is dead when that time is over.
    pub fn run(
        mut self,
        mut program: Command,
        time_left: impl Fn() -> Duration,
    ) -> Result<Finished> {
        let events = self.take_events()?;
        let mut deadline = LastDeadline::default();
        deadline.update(&time_left);
        platform::signal_on_parent_death(&mut program, self.policy.loss_signal());
        self.report(JOB_STARTING);
        let result = match program.spawn() {
            Ok(child) => {
                // This cannot fail, because a forked process is not a process group leader.
                let _ = rustix::process::setsid();
                let children = Children::new(Pid::from_child(&child));
                Ok(self.wait(children, &events, || deadline.update(&time_left)))
            }
            Err(error) => Err(start_error(program.get_program(), &error)),
        };
        self.report(JOB_FINISHED);
        result
    }

    /// Fails if the `tenure` command has been interrupted. Otherwise returns a channel that
    /// receives all later events.
    fn take_events(&self) -> Result<Receiver<Event>> {
        let mut route = lock(&self.route);
        signals::check()?;
        let (sender, events) = mpsc::channel();
        *route = Some(sender);
        Ok(events)
    }

    fn report(&mut self, byte: u8) {
        // This fails only if the guard has died, which `Event::GuardDied` reports.
        let _ = self.guard.write_all(&[byte]);
    }

    /// `times` is [`LastDeadline::update`].
    fn wait(
        &mut self,
        mut children: Children,
        events: &Receiver<Event>,
        mut times: impl FnMut() -> (Duration, Duration),
    ) -> Finished {
        let policy = self.policy;
        let (mut ran_out, mut is_orphaned, mut signalled, mut stop) = (false, false, false, None);
        while children.reap() {
            let (time_left, until_deadline) = times();
            let until_stop = time_left.saturating_sub(policy.time_to_stop());
            if until_stop.is_zero() && !ran_out {
                ran_out = true;
                self.report(LOCK_ENDING);
            }
            if (ran_out || is_orphaned) && (stop.is_none() || policy.on_loss == OnLoss::Kill) {
                stop = Stop::after_loss(policy);
            }
            // A signal is forwarded only to the program, so that the program can shut its own
            // workers down gracefully. Once the program has exited, its remaining descendants are
            // stopped.
            if stop.is_none() && signalled && children.status().is_some() {
                stop = Some(Stop::within(policy.grace));
            }
            let until_kill = until_deadline.saturating_sub(policy.kill_margin);
            if let Some(stop) = &mut stop {
                if until_kill.is_zero() && policy.on_loss != OnLoss::Continue {
                    stop.kill_now();
                }
                stop.signal(&children);
            }
            let due = [until_stop, until_kill].into_iter().filter(|time| !time.is_zero());
            let timeout = due.fold(POLL_INTERVAL, Duration::min);
            match events.recv_timeout(timeout) {
                Ok(Event::Signal(signal)) => {
                    signalled = true;
                    children.signal_first(Signal::from_named_raw(signal).unwrap_or(Signal::TERM));
                }
                Ok(Event::CtrlC) => signalled = true,
                Ok(Event::GuardDied) => is_orphaned = true,
                Ok(Event::ChildExited) | Err(_) => {}
            }
        }
        Finished { exit: children.status().map_or(Exit::FAILURE, Exit::from), ran_out }
    }
}

/// Starts a thread that sends `events` to the channel in `route`. While `route` has no channel, the
/// thread interrupts the `tenure` command instead.
fn dispatch(
    events: impl Iterator<Item = Event> + Send + 'static,
    route: &Arc<EventSenderSlot>,
) -> io::Result<()> {
    let route = Arc::clone(route);
    let deliver = move |event| match (&*lock(&route), event) {
        // After the job has finished, the send fails and the event is ignored, so that a signal
        // cannot interrupt the release of the lock.
        (Some(job), _) => _ = job.send(event),
        (None, Event::Signal(signal)) => signals::interrupt(signal),
        (None, Event::CtrlC) => signals::interrupt(libc::SIGINT),
        (None, Event::GuardDied) => signals::interrupt(libc::SIGHUP),
        (None, Event::ChildExited) => {}
    };
    let thread = thread::Builder::new().name("tenure-job".to_owned());
    thread.spawn(move || events.for_each(deliver)).map(drop)
}
