//! [`Member`]: a ledger that is driven as a member drives it, and that measures every step.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::base::codec::{self, EnvelopeKind};
use crate::base::text::variant_names;
use crate::base::{Result, SessionId};
use crate::counter;
use crate::ledger::{
    ENTRY_BUDGET, ENTRY_MAX, Event, Ledger, LogEntry, LogId, Op, Outcome, Params, Query,
    QueryResult, Request, Stamp, WatchRegistry,
};
use crate::load::Client;

/// The budget of one step.
const STEP_MAX: Duration = Duration::from_millis(20);
/// What an entry may cost beyond the estimates of its operations: expiry, and growing a table. With
/// a full entry, that still fits into a step.
const UNESTIMATED_MAX: Duration = Duration::from_millis(8);
/// The other limits of an entry, and that of a response.
pub const ENTRY_OPERATIONS: usize = 1024;
const ENTRY_BYTES: usize = 256 << 10;
const RESPONSE_BYTES: usize = 8 << 20;
/// The wall time at which the ledger starts.
const START_UNIX_MS: u64 = 1_800_000_000_000;

#[derive(Clone, Copy, Default)]
struct Step {
    cost: Duration,
    /// For information only. The instrumentation lengthens it.
    elapsed: Duration,
}

pub struct Member {
    pub ledger: Ledger,
    pub watches: WatchRegistry,
    /// The events of the last entry.
    pub events: Vec<Event>,
    /// The costliest step of each kind.
    steps: BTreeMap<String, Step>,
    failures: BTreeMap<String, String>,
}

impl Member {
    pub fn new() -> Member {
        let ledger = Ledger::new(Params::default());
        Member {
            ledger,
            watches: WatchRegistry::default(),
            events: Vec::new(),
            steps: BTreeMap::new(),
            failures: BTreeMap::new(),
        }
    }

    /// Runs `body` as one step, which must stay within the budget. Returns its result and its cost.
    pub fn step<R>(&mut self, name: &str, body: impl FnOnce(&mut Ledger) -> R) -> (R, Duration) {
        let start = Instant::now();
        let (result, cost) = counter::measure(|| body(&mut self.ledger));
        let elapsed = start.elapsed();
        let costliest = self.steps.entry(name.to_owned()).or_default();
        if cost > costliest.cost {
            *costliest = Step { cost, elapsed };
            self.check(name, cost <= STEP_MAX, || format!("costs {cost:.1?}"));
        }
        (result, cost)
    }

    /// Fails the case unless `holds` is true.
    pub fn check(&mut self, name: &str, holds: bool, failure: impl FnOnce() -> String) {
        if !holds {
            self.failures.insert(name.to_owned(), failure());
        }
    }

    fn apply_entry(&mut self, ops: Vec<Request>, estimate: Duration, step_ms: u64) -> Vec<Outcome> {
        let kind = ops[0].op.kind();
        let ticks_ms = self.ledger.clock_ms() + step_ms;
        let stamp = Stamp { term: 1, instance_id: 1, ticks_ms };
        let entry = LogEntry { stamp, unix_ms: START_UNIX_MS + ticks_ms, ops };
        let mut bytes = Vec::new();
        self.step(&format!("propose {kind}"), |_| entry.encode_into(&mut bytes)).0.unwrap();
        let at = LogId { term: 1, index: self.ledger.applied().index + 1 };
        let (mut outcomes, mut events) = (Vec::new(), Vec::new());
        let mut watches = std::mem::take(&mut self.watches);
        let (applying, _) = self.step(&format!("apply {kind}"), |ledger| {
            let entry: LogEntry = codec::decode(EnvelopeKind::Entry, &bytes, ENTRY_MAX).unwrap();
            counter::measure(|| {
                ledger.apply(at, &entry, Some(&mut watches), &mut outcomes, &mut events)
            })
            .1
        });
        (self.events, self.watches) = (events, watches);
        self.check(&format!("estimate of {kind}"), applying <= estimate + UNESTIMATED_MAX, || {
            format!("{} operations cost {applying:.1?}, not {estimate:.1?}", outcomes.len())
        });
        outcomes
    }

    /// Advances the ledger clock, and applies entries until nothing is overdue.
    pub fn advance(&mut self, duration: Duration) {
        let tick = || vec![Request { session: SessionId(0), seq: 0, op: Op::Tick }];
        self.apply_entry(tick(), Duration::ZERO, 0);
        let end = self.ledger.clock_ms() + duration.as_millis() as u64;
        while self.ledger.clock_ms() < end {
            let step_ms = (end - self.ledger.clock_ms()).min(self.ledger.params().max_step_ms);
            self.apply_entry(tick(), Duration::ZERO, step_ms);
        }
        for _ in 0..1_000_000 {
            if self.ledger.next_deadline().is_none_or(|at| at > end) {
                return;
            }
            self.apply_entry(tick(), Duration::ZERO, 0);
        }
        panic!("expiry does not end");
    }

    /// Answers the query of a client, under the ledger's ACL.
    pub fn query_as(&mut self, client: Option<&str>, query: &Query) -> Result<QueryResult> {
        let name = format!("query {}", variant_names(query));
        let (answer, _) = self.step(&name, |ledger| -> Result<_> {
            query.check_page_size()?;
            let acl = ledger.acl();
            acl.check_query(client, query)?;
            let result = ledger.query_as(&acl, client, query);
            let bytes = codec::encode(EnvelopeKind::Client, &result).map(|bytes| bytes.len());
            Ok((result, bytes))
        });
        let (result, bytes) = answer?;
        let fits = bytes.as_ref().is_ok_and(|bytes| *bytes <= RESPONSE_BYTES);
        self.check(&format!("size of {name}"), fits, || format!("{bytes:?} bytes"));
        Ok(result)
    }

    /// Prints the costliest steps and the failures. Returns whether the case has passed.
    pub fn report(self, case: &str) -> bool {
        let mut steps = Vec::from_iter(self.steps);
        steps.sort_by_key(|(_, step)| std::cmp::Reverse(step.cost));
        for (name, step) in steps.iter().take(8) {
            println!("  {:>9.2?} (took {:>9.2?})  {name}", step.cost, step.elapsed);
        }
        for (name, failure) in &self.failures {
            println!("  FAILED {name}: {failure}");
        }
        let result = if self.failures.is_empty() { "passed" } else { "failed" };
        let longest = steps.first().map_or(Duration::ZERO, |(_, step)| step.cost);
        println!("RESULT {result} cost {case}: the costliest step is {longest:.1?}");
        self.failures.is_empty()
    }
}

impl Client for Member {
    /// Fills each entry as the leader does.
    fn run(&mut self, requests: Vec<Request>) -> Vec<Result<Outcome>> {
        let mut results: Vec<Option<Result<Outcome>>> = Vec::new();
        let mut outcomes = Vec::new();
        let (mut ops, mut estimate, mut bytes) = (Vec::new(), Duration::ZERO, 0);
        for request in requests {
            let name = format!("admit {}", request.op.kind());
            let size = match self.step(&name, |_| request.admit()).0 {
                Ok(size) => size,
                Err(error) => {
                    results.push(Some(Err(error)));
                    continue;
                }
            };
            let mut cost = self.step("estimate", |ledger| ledger.cost(&request)).0;
            let is_full = estimate + cost > ENTRY_BUDGET
                || ops.len() == ENTRY_OPERATIONS
                || bytes + size > ENTRY_BYTES;
            if is_full && !ops.is_empty() {
                outcomes.extend(self.apply_entry(std::mem::take(&mut ops), estimate, 0));
                (estimate, bytes, cost) = (Duration::ZERO, 0, self.ledger.cost(&request));
            }
            (estimate, bytes) = (estimate + cost, bytes + size);
            ops.push(request);
            results.push(None);
        }
        if !ops.is_empty() {
            outcomes.extend(self.apply_entry(ops, estimate, 0));
        }
        let mut outcomes = outcomes.into_iter();
        results.into_iter().map(|r| r.unwrap_or_else(|| Ok(outcomes.next().unwrap()))).collect()
    }

    fn query(&mut self, query: &Query) -> Result<QueryResult> {
        self.query_as(None, query)
    }
}
