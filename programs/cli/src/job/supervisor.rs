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

use super::processes::{Children, Stop};
use super::{
    Event, JOB_FINISHED, JOB_STARTING, OnLoss, POLL_INTERVAL, StopPolicy, platform, start_error,
};
use crate::error::{Exit, Result};
use crate::signals;

/// The channel that receives events. It is `None` until the job starts; until then, a signal or the
/// guard's death interrupts the `tenure` command.
type EventSenderSlot = Mutex<Option<Sender<Event>>>;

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
    /// `time_left` returns how long the job may still run, such as the remaining time of its lock.
    /// Once it returns zero, the job is stopped.
    pub fn run(mut self, mut program: Command, time_left: impl Fn() -> Duration) -> Result<Exit> {
        let events = self.take_events()?;
        platform::signal_on_parent_death(&mut program, self.policy.loss_signal());
        self.report(JOB_STARTING);
        let result = match program.spawn() {
            Ok(child) => {
                // This cannot fail, because a forked process is not a process group leader.
                let _ = rustix::process::setsid();
                Ok(self.wait(Children::new(Pid::from_child(&child)), &events, time_left))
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

    fn wait(
        &self,
        mut children: Children,
        events: &Receiver<Event>,
        time_left: impl Fn() -> Duration,
    ) -> Exit {
        let (mut lost, mut signalled, mut stop) = (false, false, None);
        while children.reap() {
            let time_left = time_left();
            lost |= time_left.is_zero();
            if lost && (stop.is_none() || self.policy.on_loss == OnLoss::Kill) {
                stop = Stop::after_loss(self.policy);
            }
            // A signal is forwarded only to the program, so that the program can shut its own
            // workers down gracefully. Once the program has exited, its remaining descendants are
            // stopped.
            if stop.is_none() && signalled && children.status().is_some() {
                stop = Some(Stop::within(self.policy.grace));
            }
            if let Some(stop) = &mut stop {
                stop.signal(&children);
            }
            let timeout = if lost { POLL_INTERVAL } else { time_left.min(POLL_INTERVAL) };
            match events.recv_timeout(timeout) {
                Ok(Event::Signal(signal)) => {
                    signalled = true;
                    children.signal_first(Signal::from_named_raw(signal).unwrap_or(Signal::TERM));
                }
                Ok(Event::CtrlC) => signalled = true,
                Ok(Event::GuardDied) => lost = true,
                Ok(Event::ChildExited) | Err(_) => {}
            }
        }
        children.status().map_or(Exit::FAILURE, Exit::from)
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
