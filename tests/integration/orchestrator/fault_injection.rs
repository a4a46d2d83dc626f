//! Checks the orchestrator's guarantees (G1 to G4 in `docs/reference/orchestrator.md`) under
//! crashes, pauses, partitions, wall clock jumps of up to an hour, leader changes, and concurrent
//! proposers with stale state. On two seeds out of three, the nodes are clients: their reads take
//! time, the ledger checks who they are, and one of them has a new name after each crash.
//!
//! `crate::sweep` describes how to select the seeds.

use std::collections::{BTreeMap, BTreeSet};

use tenure::base::rng::SeededRng;
use tenure::base::{Rng, SessionId, Token};
use tenure::ledger::schedules::calendar::Calendar;
use tenure::ledger::schedules::{
    AttemptOutcome, MAX_SKEW_MS, MisfirePolicy, OrchOp, OrchOutcome, OrchQuery, OrchQueryResult,
    OverlapPolicy, Run, RunScope, RunState, Schedule, ScheduleChanges, Task, WorkerQuery,
    WorkerSpec, WorkerView,
};
use tenure::ledger::{
    Caller, ClientOp, ComponentOp, ComponentOutcome, Ledger, LogEntry, LogId, Op, Outcome, Params,
    Request, Restore, Stamp,
};
use tenure::orchestrator::planner::Planner;

/// 2026-01-01T00:00:00Z.
const START_MS: i64 = 1_767_225_600_000;
const HOUR_MS: i64 = 3_600_000;

/// An attempt that a worker is executing.
struct Job {
    run: u64,
    token: Token,
    ends_at: u64,
    renew_at: u64,
    write_at: u64,
    key: (String, i64),
}

struct Node {
    session: SessionId,
    renew_at: u64,
    up: bool,
    frozen_until: u64,
    /// The node cannot reach the ledger until this time. Its handlers keep running.
    partitioned_until: u64,
    offset_ms: i64,
    /// Offset and time of the last wall clock report.
    last_clock_report: (i64, u64),
    planner: Planner,
    /// Responses that are on their way to a client.
    changes: Option<ScheduleChanges>,
    view: Option<Box<WorkerView>>,
    name: String,
    has_joined: bool,
    jobs: Vec<Job>,
    /// The token of the latest attempt that the node has started.
    adopted: Option<Token>,
}

/// Externally visible effects and fault counts.
#[derive(Default)]
struct Observations {
    /// Runs by target and tick.
    runs: BTreeMap<(String, i64), BTreeSet<u64>>,
    /// Starts by run and attempt.
    starts: BTreeMap<(u64, u32), u32>,
    tokens: BTreeMap<u64, Vec<Token>>,
    /// Attempts whose handler ran to completion.
    finished: BTreeSet<Token>,
    /// A fenced resource: the highest token seen for each target and tick.
    resource: BTreeMap<String, Token>,
    ticks: u64,
    takeovers: u64,
    rejected: u64,
    crashes: u64,
    partitions: u64,
    leader_changes: u64,
}

struct World {
    seed: u64,
    rng: SeededRng,
    now: u64,
    /// How far the members' clocks are ahead.
    members_offset_ms: i64,
    term: u64,
    instance: u64,
    index: u64,
    ledger: Ledger,
    nodes: Vec<Node>,
    schedule: Schedule,
    seen: Observations,
}

fn read_changes(ledger: &Ledger, planner: &Planner) -> ScheduleChanges {
    ledger.with_orchestrator(|state| state.changes_after(planner.cursor(), &[], ledger.clock_ms()))
}

fn schedules_outcome(outcome: Outcome) -> OrchOutcome {
    match outcome {
        Outcome::Component(ComponentOutcome::Schedules(outcome)) => outcome,
        other => panic!("{other:?}"),
    }
}

impl World {
    fn new(seed: u64) -> World {
        let mut rng = SeededRng::new(seed);
        let misfire = [MisfirePolicy::Skip, MisfirePolicy::RunOnce, MisfirePolicy::RunAll(3)]
            [rng.below(3) as usize];
        let overlap = [
            OverlapPolicy::Skip,
            OverlapPolicy::Buffer(2),
            OverlapPolicy::CancelOther,
            OverlapPolicy::Allow(2),
        ][rng.below(4) as usize];
        let scope = if rng.below(4) == 0 {
            RunScope::EachNode {
                max_parallel: rng.below(3) as u32,
                max_parallel_percent: 0,
                halt_after_failures: rng.below(3) as u32,
            }
        } else {
            RunScope::Singleton
        };
        let schedule = Schedule {
            id: "s".to_owned(),
            every_ms: [10_000, 30_000, 60_000][rng.below(3) as usize],
            scope: Some(scope),
            misfire,
            overlap,
            jitter_ms: rng.below(2) * 3_000,
            lease_ms: 5_000,
            lost_retries: Some(rng.below(3) as u32),
            tasks: vec![Task { kind: "work".to_owned(), ..Task::default() }],
            ..Schedule::default()
        };
        let mut world = World {
            seed,
            rng,
            now: 0,
            members_offset_ms: 0,
            term: 1,
            instance: 1,
            index: 0,
            ledger: Ledger::new(Params::for_seed(seed)),
            nodes: Vec::new(),
            schedule,
            seen: Observations::default(),
        };
        for node in 0..3 {
            let node = Node {
                session: SessionId(0),
                renew_at: 0,
                up: true,
                frozen_until: 0,
                partitioned_until: 0,
                offset_ms: 0,
                last_clock_report: (0, 0),
                planner: Planner::new(),
                jobs: Vec::new(),
                changes: None,
                view: None,
                name: format!("n{node}"),
                has_joined: false,
                adopted: None,
            };
            world.nodes.push(node);
        }
        let put = OrchOp::Define {
            schedule: Box::new(world.schedule.clone()),
            expected: Some(0),
            now_ms: START_MS,
        };
        assert!(matches!(world.orch(put), OrchOutcome::Written { .. }));
        world
    }

    fn request(&mut self, session: SessionId, op: Op) -> Outcome {
        self.index += 1;
        let stamp = Stamp { term: self.term, instance_id: self.instance, ticks_ms: self.now };
        let (mut outcomes, mut events) = (Vec::new(), Vec::new());
        let unix_ms = self.cluster_time() as u64;
        let entry = LogEntry { unix_ms, stamp, ops: vec![Request { session, seq: 0, op }] };
        self.ledger.apply(
            LogId { term: self.term, index: self.index },
            &entry,
            None,
            &mut outcomes,
            &mut events,
        );
        outcomes[0]
    }

    fn orch(&mut self, op: OrchOp) -> OrchOutcome {
        schedules_outcome(self.request(SessionId(0), Op::from(op)))
    }

    fn has_clients(&self) -> bool {
        !self.seed.is_multiple_of(3)
    }

    fn has_generated_name(&self, node: usize) -> bool {
        self.has_clients() && node == 0
    }

    /// Applies a node's operation as a member would propose it.
    fn orch_of(&mut self, node: usize, session: SessionId, op: OrchOp) -> Outcome {
        if !self.has_clients() {
            return self.request(session, op.into());
        }
        let name = (!self.has_generated_name(node)).then(|| self.nodes[node].name.clone());
        let caller = Caller { name, quota_percent: 100, ddl_prefixes: Vec::new() };
        let op = ClientOp { caller, op: ComponentOp::Schedules(op) };
        self.request(session, Op::Client(Box::new(op)))
    }

    fn cluster_time(&self) -> i64 {
        START_MS + self.now as i64 + self.members_offset_ms
    }

    fn wall(&self, node: usize) -> i64 {
        START_MS + self.now as i64 + self.nodes[node].offset_ms
    }

    fn inject_fault(&mut self) {
        let node = self.rng.below(3) as usize;
        match self.rng.below(9) {
            // Crash. The node loses its jobs, and restarts with a new session.
            0 => {
                self.nodes[node].up = false;
                self.nodes[node].jobs.clear();
                self.nodes[node].session = SessionId(0);
                self.nodes[node].has_joined = false;
                self.seen.crashes += 1;
                if self.has_generated_name(node) {
                    self.nodes[node].name = format!("generated{}", self.seen.crashes);
                }
            }
            1 | 2 => self.nodes.iter_mut().for_each(|n| n.up = true),
            // Pause. The handlers do not notice that their leases expire.
            3 => self.nodes[node].frozen_until = self.now + 1_000 + self.rng.below(20_000),
            // Partition.
            8 => {
                self.nodes[node].partitioned_until = self.now + 1_000 + self.rng.below(20_000);
                self.seen.partitions += 1;
            }
            4 => {
                let offset_ms = self.rng.below(2 * HOUR_MS as u64) as i64 - HOUR_MS;
                self.set_clock(node, offset_ms);
            }
            5 => self.set_clock(node, 0),
            // Leader change or restart.
            6 => {
                self.seen.leader_changes += 1;
                self.term += self.rng.below(2);
                self.instance += 1;
            }
            // Replace the ledger with its snapshot, as a new member would.
            _ => {
                let mut restore = Restore::new();
                self.ledger.snapshot(&mut |piece| restore.push(piece)).unwrap();
                let copy = restore.finish().unwrap();
                assert_eq!(
                    copy.state_hash().unwrap(),
                    self.ledger.state_hash().unwrap(),
                    "seed {}",
                    self.seed
                );
                self.ledger = copy;
            }
        }
    }

    /// On even seeds, the members' clocks sometimes move too.
    fn set_clock(&mut self, node: usize, offset_ms: i64) {
        self.nodes[node].offset_ms = offset_ms;
        if self.seed.is_multiple_of(2) && self.rng.below(2) == 0 {
            self.members_offset_ms = offset_ms;
        }
    }

    fn maintain_session(&mut self, node: usize) {
        if self.nodes[node].session.0 == 0 {
            let nonce = self.rng.next_u128();
            let name = self.nodes[node].name.clone();
            let open = Op::OpenSession { secret: nonce, name, ttl_ms: 10_000 };
            let Outcome::Session { id, .. } = self.request(SessionId(0), open) else {
                panic!("no session")
            };
            let now_ms = self.wall(node);
            let join = OrchOp::Join {
                spec: WorkerSpec {
                    kinds: vec!["work".to_owned()],
                    has_generated_name: self.has_generated_name(node),
                    has_joined_before: std::mem::replace(&mut self.nodes[node].has_joined, true),
                    ..WorkerSpec::default()
                },
                now_ms,
            };
            self.orch_of(node, id, join);
            let n = &mut self.nodes[node];
            (n.session, n.renew_at, n.last_clock_report, n.planner) =
                (id, self.now + 3_000, (i64::MIN, 0), Planner::new());
            (n.changes, n.view) = (None, None);
        }
        if self.nodes[node].renew_at <= self.now {
            let session = self.nodes[node].session;
            match self.request(session, Op::RenewSession) {
                Outcome::Renewed { .. } => self.nodes[node].renew_at = self.now + 3_000,
                _ => self.nodes[node].session = SessionId(0),
            }
        }
    }

    fn report_time(&mut self, node: usize) {
        let n = &self.nodes[node];
        if n.session.0 == 0
            || (n.last_clock_report.0 == n.offset_ms && self.now < n.last_clock_report.1 + 10_000)
        {
            return;
        }
        let (session, now_ms) = (n.session, self.wall(node));
        self.nodes[node].last_clock_report = (n.offset_ms, self.now);
        self.orch_of(node, session, OrchOp::Time { now_ms });
    }

    fn dispatch(&mut self, node: usize) {
        let (local, has_clients, n) = (self.now, self.has_clients(), &mut self.nodes[node]);
        // Skip some updates, so that the planner works on stale state.
        if self.rng.below(3) != 0 {
            if let Some(changes) = n.changes.take() {
                n.planner.apply(changes, local);
            }
            let changes = read_changes(&self.ledger, &n.planner);
            if has_clients {
                n.changes = Some(changes);
            } else {
                n.planner.apply(changes, local);
            }
        }
        let wall = self.wall(node);
        let plan = self.nodes[node].planner.plan(wall, local);
        let mut ops = plan.ops;
        // Proposals may be reordered or dropped.
        if self.rng.below(4) == 0 {
            ops.reverse();
        }
        while let Some(op) = ops.pop() {
            if self.rng.below(20) == 0 {
                continue;
            }
            let outcome = self.orch(op.clone());
            if let (OrchOutcome::Claimed { run, .. }, OrchOp::Claim(claim)) = (outcome, &op) {
                self.seen.ticks += 1;
                let runs = self.seen.runs.entry((claim.target.clone(), claim.tick_ms)).or_default();
                runs.insert(run);
                assert!(
                    runs.len() == 1,
                    "seed {}: G1: tick {} has runs {runs:?}",
                    self.seed,
                    claim.tick_ms
                );
                let early_ms = claim.tick_ms - self.cluster_time();
                assert!(early_ms <= MAX_SKEW_MS, "seed {}: {early_ms} ms early", self.seed);
                let every = self.schedule.every_ms as i64;
                assert!(
                    claim.tick_ms % every == 0,
                    "seed {}: {} is not a tick",
                    self.seed,
                    claim.tick_ms
                );
            }
            ops.extend(self.nodes[node].planner.on_response(&op, outcome, wall));
        }
    }

    /// Returns the view that arrives now. A client's is from its previous step.
    fn read_view(&mut self, node: usize) -> Option<Box<WorkerView>> {
        let (has_clients, n) = (self.has_clients(), &mut self.nodes[node]);
        if let Some(view) = n.view.take() {
            return Some(view);
        }
        let query = OrchQuery::Worker(WorkerQuery { session: n.session, after: n.adopted });
        let clock = self.ledger.clock_ms();
        match self.ledger.with_orchestrator(|state| state.execute_query(&query, clock)) {
            OrchQueryResult::Worker(view) if has_clients => n.view.replace(view),
            OrchQueryResult::Worker(view) => Some(view),
            other => panic!("{other:?}"),
        }
    }

    fn start_jobs(&mut self, node: usize, view: WorkerView) {
        for attempt in view.attempts {
            if attempt.is_cancelling && self.rng.below(3) == 0 {
                self.finish(node, attempt.token, AttemptOutcome::Cancelled);
            }
        }
        for Run { id: run, token, attempt, lost, target, tick_ms: tick, .. } in view.new_runs {
            self.nodes[node].adopted = token;
            let token = token.unwrap();
            let accept =
                OrchOp::Renew { run, token, progress: 0, has_started: false, report: None };
            let other = (node + 1) % 3;
            if self.has_clients() {
                let outcome = schedules_outcome(self.orch_of(other, SessionId(0), accept.clone()));
                assert!(matches!(outcome, OrchOutcome::StaleToken { .. }), "{outcome:?}");
            }
            let outcome = schedules_outcome(self.orch_of(node, SessionId(0), accept));
            if !matches!(outcome, OrchOutcome::Renewed { .. }) {
                continue;
            }
            let starts = self.seen.starts.entry((run, attempt)).or_default();
            *starts += 1;
            assert_eq!(
                *starts, 1,
                "seed {}: G1: run {run} attempt {attempt} was started twice",
                self.seed
            );
            let earlier = self.seen.tokens.get(&run).map_or(0, Vec::len);
            assert!(earlier <= lost as usize, "seed {}: G3: a restart without a loss", self.seed);
            assert!(
                lost <= self.schedule.lost_retries(),
                "seed {}: G3: more attempts than the policy allows",
                self.seed
            );
            self.seen.takeovers += u64::from(earlier > 0);
            let tokens = self.seen.tokens.entry(run).or_default();
            assert!(
                tokens.last().is_none_or(|last| *last < token),
                "seed {}: G2: tokens {tokens:?} then {token}",
                self.seed
            );
            tokens.push(token);
            let job = Job {
                run,
                token,
                ends_at: self.now + self.rng.below(25_000),
                renew_at: self.now,
                write_at: self.now,
                key: (target, tick),
            };
            self.nodes[node].jobs.push(job);
        }
    }

    fn work(&mut self, node: usize) {
        if let Some(view) = self.read_view(node) {
            self.start_jobs(node, *view);
        }
        let mut at = 0;
        while at < self.nodes[node].jobs.len() {
            let job = &mut self.nodes[node].jobs[at];
            let (run, token, now) = (job.run, job.token, self.now);
            if job.renew_at <= now {
                job.renew_at = now + 1_600;
                let current =
                    self.ledger.with_orchestrator(|state| state.run(run).and_then(|r| r.token));
                let renew =
                    OrchOp::Renew { run, token, progress: 1, has_started: true, report: None };
                let outcome = schedules_outcome(self.orch_of(node, SessionId(0), renew));
                let stale = matches!(outcome, OrchOutcome::StaleToken { .. });
                assert!(
                    stale || current == Some(token),
                    "seed {}: G2: a stale token was renewed",
                    self.seed
                );
                // Some handlers ignore the loss. The ledger and the resource fence them.
                if stale && self.rng.below(2) == 0 {
                    self.nodes[node].jobs.remove(at);
                    continue;
                }
            }
            if self.nodes[node].jobs[at].ends_at <= now {
                let end = if self.rng.below(5) == 0 {
                    AttemptOutcome::Failed
                } else {
                    AttemptOutcome::Succeeded
                };
                self.finish(node, token, end);
                continue;
            }
            at += 1;
        }
    }

    /// Writes to a resource that checks fencing tokens. This works during a partition.
    fn write(&mut self, node: usize) {
        for job in &mut self.nodes[node].jobs {
            if job.write_at > self.now {
                continue;
            }
            job.write_at = self.now + 700;
            let largest =
                self.seen.resource.entry(format!("{}/{}", job.key.0, job.key.1)).or_default();
            if job.token >= *largest {
                *largest = job.token;
            } else {
                self.seen.rejected += 1;
            }
        }
    }

    fn finish(&mut self, node: usize, token: Token, end: AttemptOutcome) {
        let Some(at) = self.nodes[node].jobs.iter().position(|j| j.token == token) else { return };
        let job = self.nodes[node].jobs.remove(at);
        self.seen.finished.insert(token);
        let now_ms = self.wall(node);
        let finish = OrchOp::Finish {
            run: job.run,
            token,
            end,
            message: String::new(),
            now_ms,
            report: None,
        };
        self.orch_of(node, SessionId(0), finish);
    }

    fn check_invariants(&self) {
        let seed = self.seed;
        self.ledger.with_orchestrator(|state| {
            assert!(state.is_small_enough_to_check(), "seed {seed}: the ledger checks nothing");
            let entry = state.schedule("s").unwrap();
            for line in &entry.history {
                let done = matches!(line.state, RunState::Succeeded | RunState::Failed);
                assert!(
                    !done || self.seen.finished.contains(&line.token.unwrap()),
                    "seed {seed}: G4: the attempt named in {line:?} did not complete"
                );
            }
        });
    }

    fn step(&mut self) {
        self.now += 50 + self.rng.below(450);
        self.request(SessionId(0), Op::Tick);
        for node in 0..3 {
            if !self.nodes[node].up || self.nodes[node].frozen_until > self.now {
                continue;
            }
            self.write(node);
            if self.nodes[node].partitioned_until > self.now {
                continue;
            }
            self.maintain_session(node);
            self.report_time(node);
            // Usually one node dispatches, but sometimes several do.
            if node == (self.now / 20_000 % 3) as usize || self.rng.below(6) == 0 {
                self.dispatch(node);
            }
            self.work(node);
        }
        self.check_invariants();
    }

    fn run(mut self) -> Observations {
        while self.now < 300_000 {
            if self.rng.below(25) == 0 {
                self.inject_fault();
            }
            self.step();
        }
        // Clear all faults. No clock is now behind cluster time, so ticks resume.
        for node in &mut self.nodes {
            (node.up, node.frozen_until, node.partitioned_until, node.offset_ms) =
                (true, 0, 0, HOUR_MS);
        }
        self.members_offset_ms = HOUR_MS;
        let healed_at = self.now;
        while self.now < healed_at + 180_000 {
            self.step();
        }
        self.check_tick_accounting();
        self.seen
    }

    /// Every tick up to the watermark was started, or recorded as missed or skipped.
    fn check_tick_accounting(&self) {
        let calendar = Calendar::new(&self.schedule).unwrap();
        let (seed, single) = (self.seed, self.schedule.scope == Some(RunScope::Singleton));
        self.ledger.with_orchestrator(|state| {
            let entry = state.schedule("s").unwrap();
            let counts = state.counts();
            if single {
                let watermark = entry.watermarks[""];
                assert!(
                    watermark >= START_MS + HOUR_MS + 300_000,
                    "seed {seed}: stopped at {watermark}"
                );
                let (mut at, mut ticks) = (entry.created_ms, 0);
                while let Some(tick) = calendar.next(at).filter(|t| *t <= watermark) {
                    (at, ticks) = (tick, ticks + 1);
                }
                let waiting = entry.buffer.len() as u64;
                let buffered = entry.history.iter().filter(|l| l.run.is_some()).count();
                assert!(buffered > 0, "seed {seed}: nothing has run");
                // Buffered ticks become runs without a claim.
                let unclaimed = state.runs_created() - self.seen.ticks;
                // `counts.missed` also has the claimed runs that no worker has accepted in time.
                let by = &counts.reasons;
                let without_run =
                    by.misfire + by.deadline + by.window + by.blackout + by.overlap + by.halted;
                assert_eq!(
                    self.seen.ticks + unclaimed + waiting + without_run,
                    ticks,
                    "seed {seed}: {counts:?}"
                );
            } else {
                let names = BTreeSet::from_iter(self.nodes.iter().map(|node| &node.name));
                assert!(entry.watermarks.keys().eq(names.clone()), "seed {seed}: {entry:?}");
                assert!(entry.targets.keys().all(|name| names.contains(name)), "seed {seed}");
            }
        });
    }
}

#[test]
#[ignore = "slow"]
fn guarantees_hold_under_faults() {
    let (mut ticks, mut takeovers, mut rejected, mut crashes, mut partitions, mut leader_changes) =
        (0, 0, 0, 0, 0, 0);
    let count = crate::sweep::sweep(0..300, |seed| {
        let seen = World::new(seed).run();
        ticks += seen.ticks;
        takeovers += seen.takeovers;
        rejected += seen.rejected;
        crashes += seen.crashes;
        partitions += seen.partitions;
        leader_changes += seen.leader_changes;
    });
    // Check that every kind of fault occurred.
    let totals = [ticks, takeovers, rejected, crashes, partitions, leader_changes];
    let names =
        "ticks started, takeovers, stale writes rejected, crashes, partitions, leader changes";
    println!("{count} seeds: {names}: {totals:?}");
    assert!(!totals.contains(&0) || count == 1, "{names}: {totals:?}");
}

#[test]
fn simulation_is_deterministic() {
    let hash = |seed| {
        let mut world = World::new(seed);
        while world.now < 60_000 {
            if world.rng.below(25) == 0 {
                world.inject_fault();
            }
            world.step();
        }
        world.ledger.state_hash().unwrap()
    };
    assert_eq!(hash(11), hash(11));
    assert_ne!(hash(11), hash(12));
}

#[test]
fn planner_that_has_missed_many_removals_plans_only_the_schedules_that_exist() {
    for is_removed in [false, true] {
        let mut world = World::new(1);
        let mut planner = Planner::new();
        let mut has_work = |world: &World| {
            planner.apply(read_changes(&world.ledger, &planner), 0);
            planner.plan(START_MS, 0).next_ms.is_some()
        };
        assert!(has_work(&world));
        let remove = |id: &str| OrchOp::Remove { schedule: id.to_owned(), expected: None };
        if is_removed {
            world.orch(remove("s"));
        }
        for number in 0..2_000 {
            let id = number.to_string();
            let schedule = Box::new(Schedule { id: id.clone(), ..world.schedule.clone() });
            world.orch(OrchOp::Define { schedule, expected: None, now_ms: START_MS });
            assert_eq!(world.orch(remove(&id)), OrchOutcome::Done);
        }
        assert_eq!(has_work(&world), !is_removed);
    }
}

#[test]
fn pages_give_the_planner_every_schedule_although_the_ledger_changes_between_them() {
    let mut world = World::new(1);
    let define = |world: &mut World, number: u32| {
        let (id, params) = (number.to_string(), "x".repeat(8_000));
        let schedule = Box::new(Schedule { id, params, ..world.schedule.clone() });
        world.orch(OrchOp::Define { schedule, expected: None, now_ms: START_MS });
    };
    let remove = |world: &mut World, id: &str| {
        world.orch(OrchOp::Remove { schedule: id.to_owned(), expected: None });
    };
    (0..100).for_each(|number| define(&mut world, number));
    // The ledger forgets removals from before the last page, which must not restart the pages.
    for _ in 0..1_100 {
        define(&mut world, 100);
        remove(&mut world, "100");
    }
    let (mut planner, mut known, mut pages) = (Planner::new(), BTreeSet::new(), 0);
    while pages == 0 || planner.cursor().has_more() {
        let page = read_changes(&world.ledger, &planner);
        known.retain(|id| page.removed.as_ref().is_some_and(|removed| !removed.contains(id)));
        known.extend(page.schedules.iter().map(|schedule| schedule.definition.id.clone()));
        planner.apply(page, 0);
        pages += 1;
        assert!(pages < 20);
        if pages == 1 {
            ["s", "0", "99"].iter().for_each(|id| remove(&mut world, id));
            define(&mut world, 0);
        }
    }
    assert!(pages > 5);
    assert_eq!(known, BTreeSet::from_iter((0..99).map(|number| number.to_string())));
}
