//! The orchestrator workload: schedules, task handlers and manual triggers.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::host::{NodeProcess, REQUEST_TIMEOUT};
use super::workload::Client;
use super::world::World;
use crate::base::{Result, Rng, SeededRng, SessionId};
use crate::ledger::schedules::{
    MisfirePolicy, OrchOp, OrchOutcome, OverlapPolicy, RetryPolicy, RunScope, Schedule, Task,
    TimeWindow, WindowClosePolicy,
};
use crate::ledger::{ComponentOutcome, Op, Outcome, Request};
use crate::orchestrator::{Handler, Stop, TaskContext};

/// The task kind used by all schedules.
const TASK_KIND: &str = "work";
/// ID of the schedule that runs only when triggered manually.
pub const MANUAL: &str = "manual";
/// ID of the schedule with a time window.
pub const WINDOWED: &str = "windowed";
/// Interval at which the idempotency key of manual triggers changes. Triggers with the same key
/// must share one run.
const TRIGGER_KEY_INTERVAL_NS: u64 = 2_000_000_000;
/// The error that causes a task to be retried under the same claim.
const RETRYABLE_ERROR: &str = "retry";

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Returns the schedules. The time window of the `windowed` schedule closes at the next full minute
/// after `wall_ms`.
pub fn schedules(wall_ms: i64) -> Vec<Schedule> {
    let schedule = |id: &str, every_ms: u64, lease_ms: u32| Schedule {
        id: id.to_owned(),
        every_ms,
        lease_ms,
        grace_ms: 700,
        scope: Some(RunScope::Singleton),
        lost_retries: Some(2),
        tasks: vec![Task {
            kind: TASK_KIND.to_owned(),
            retry: RetryPolicy { max: 2, base_ms: 100, ..RetryPolicy::default() },
            retry_on: vec![RETRYABLE_ERROR.to_owned()],
            ..Task::default()
        }],
        ..Schedule::default()
    };
    let minute = wall_ms.div_euclid(60_000);
    let minute_of_day = minute.rem_euclid(1_440) as u16;
    let window =
        TimeWindow { from_min: minute_of_day, to_min: (minute_of_day + 1) % 1_440, days: 0x7f };
    vec![
        schedule("single", 1_000, 1_500),
        Schedule {
            scope: Some(RunScope::EachNode {
                max_parallel: 2,
                max_parallel_percent: 0,
                halt_after_failures: 0,
            }),
            ..schedule("nodes", 2_500, 1_000)
        },
        Schedule {
            misfire: MisfirePolicy::RunAll(3),
            overlap: OverlapPolicy::Allow(2),
            lost_retries: Some(0),
            ..schedule("all", 800, 2_000)
        },
        Schedule {
            windows: vec![window],
            on_window_close: WindowClosePolicy::Cancel,
            overlap: OverlapPolicy::Buffer(1),
            ..schedule(WINDOWED, 1_300, 1_200)
        },
        Schedule { overlap: OverlapPolicy::Allow(20), ..schedule(MANUAL, 0, 1_500) },
    ]
}

impl Client {
    /// Defines these schedules in the ledger.
    pub async fn define_schedules(&mut self, schedules: Vec<Schedule>) {
        for schedule in schedules {
            let now_ms = self.world.wall_ms();
            self.world.schedule_checker.lock().unwrap().observe_wall_clock(now_ms);
            let op = OrchOp::Define { now_ms, schedule: Box::new(schedule), expected: Some(0) };
            match self.execute_orchestrator_op(op).await {
                Outcome::Component(ComponentOutcome::Schedules(OrchOutcome::Written {
                    ..
                })) => {}
                other => panic!("cannot define the schedule: {other:?}"),
            }
        }
    }
}

/// Registers this process's task handler.
pub fn register(world: &Arc<World>, process: &Arc<NodeProcess>, rng: SeededRng) -> Result<()> {
    let (world, weak, rng): (_, Weak<NodeProcess>, _) =
        (world.clone(), Arc::downgrade(process), Mutex::new(rng));
    let handler = move |context: TaskContext| {
        let Some(process) = weak.upgrade() else { return };
        let rng = SeededRng::new(rng.lock().unwrap().next_u64());
        let machine = process.machine.clone();
        machine.spawn(run_task(world.clone(), process, context, rng));
    };
    process.orchestrator.register(TASK_KIND, Handler::Deferred(Arc::new(handler)))
}

/// Executes one try of a task: writes to a resource that checks fencing tokens, until the task
/// finishes or is cancelled. Some tries ignore cancellation and write without checking their claim.
/// Some tries never report a result.
async fn run_task(
    world: Arc<World>,
    process: Arc<NodeProcess>,
    context: TaskContext,
    mut rng: SeededRng,
) {
    world.schedule_checker.lock().unwrap().on_try_start(&world, &process, &context);
    let duration_ms = if rng.below(10) == 0 { 1_000 + rng.below(3_000) } else { rng.below(500) };
    let (deadline, ignores_cancellation) =
        (world.trace.now() + duration_ms * 1_000_000, rng.below(4) == 0);
    while world.trace.now() < deadline && (ignores_cancellation || context.stop() == Stop::No) {
        sleep(ms(10 + rng.below(80))).await;
        if ignores_cancellation || context.check().is_ok() {
            // The claim can expire while the write is in flight.
            sleep(ms(rng.below(6))).await;
            world.schedule_checker.lock().unwrap().check_write(&world, &process, &context);
        }
    }
    world.schedule_checker.lock().unwrap().on_try_finish(&context);
    match rng.below(16) {
        0 => world.counts.record("task vanished"),
        1 => context.finish(Err("failed".to_owned())),
        2 => context.finish(Err(RETRYABLE_ERROR.to_owned())),
        _ => context.finish(Ok(())),
    }
}

async fn submit(process: &NodeProcess, op: OrchOp) -> Option<OrchOutcome> {
    let (sender, receiver) = oneshot::channel();
    let request = Request { session: SessionId(0), seq: 0, op: Op::from(op) };
    process.consensus.submit_early(
        format!("session-{}", request.session.0).into(),
        None,
        request,
        REQUEST_TIMEOUT,
        Box::new(move |response| drop(sender.send(response))),
    );
    match timeout(REQUEST_TIMEOUT + ms(500), receiver).await {
        Ok(Ok(Ok(Outcome::Component(ComponentOutcome::Schedules(response))))) => Some(response),
        _ => None,
    }
}

/// Host workload: triggers runs concurrently with other hosts, and updates and pauses schedules.
pub async fn run_operator(world: Arc<World>, process: Arc<NodeProcess>, mut rng: SeededRng) {
    while !world.is_stopped() {
        sleep(ms(200 + rng.below(1_200))).await;
        let now_ms = process.wall_ms();
        match rng.below(8) {
            0 => {
                // Change only the priority, so that the tick times stay the same.
                let mut all = schedules(world.started_ms);
                let mut schedule = all.swap_remove(rng.below(4) as usize);
                schedule.priority = rng.below(4) as u8;
                if submit(
                    &process,
                    OrchOp::Define { schedule: Box::new(schedule), expected: None, now_ms },
                )
                .await
                .is_some()
                {
                    world.counts.record("schedule changed");
                }
            }
            1 => {
                let op = OrchOp::Pause {
                    schedule: Some("all".to_owned()),
                    note: String::new(),
                    until_ms: now_ms + 800,
                };
                if submit(&process, op).await.is_some() {
                    world.counts.record("schedule paused");
                }
            }
            _ => {
                let key = format!("k{}", world.trace.now() / TRIGGER_KEY_INTERVAL_NS);
                let (schedule, target) = (MANUAL.to_owned(), String::new());
                let op = OrchOp::Trigger {
                    schedule,
                    target,
                    key: key.clone(),
                    tick_ms: None,
                    force: false,
                    params: None,
                    now_ms,
                };
                if let Some(OrchOutcome::Triggered { run, .. }) = submit(&process, op).await {
                    world.schedule_checker.lock().unwrap().check_trigger(&world, &key, run);
                }
            }
        }
    }
}
