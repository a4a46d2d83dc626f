//! Requests on a few shared keys, and the check that a `sync` group's replies are linearizable.
//!
//! Unique keys cannot show a reply that depends on a write which a failover then discards.

use std::collections::{BTreeMap, BTreeSet};

use super::Deployment;

pub const KEYS: usize = 3;
const VALUES: u64 = 4;

pub type Value = Option<u8>;

#[derive(Clone, Copy, Debug)]
pub enum Request {
    Get,
    Set(u8),
    Delete,
    CompareAndSet(Value, u8),
}

impl Request {
    pub fn random(deployment: &Deployment) -> Request {
        let value = || deployment.below(VALUES) as u8;
        match deployment.below(5) {
            0 => Request::Get,
            1 => Request::Set(value()),
            2 => Request::Delete,
            3 => Request::CompareAndSet(None, value()),
            _ => Request::CompareAndSet(Some(value()), value()),
        }
    }

    /// Returns the key's new value. Every request replies with the old one.
    pub fn apply(self, old: Value) -> Value {
        match self {
            Request::Set(new) => Some(new),
            Request::Delete => None,
            Request::CompareAndSet(expected, new) if expected == old => Some(new),
            Request::Get | Request::CompareAndSet(..) => old,
        }
    }
}

/// A request on one key, and the interval in which it has taken effect.
#[derive(Clone, Copy, Debug)]
struct Operation {
    request: Request,
    /// Without a reply, the request may or may not have taken effect.
    reply: Option<Value>,
    start: u64,
    end: u64,
}

impl Operation {
    /// Maps the values that the key may have before the operation to those that it may have
    /// afterwards. Returns `None` if none of them explains the reply.
    fn apply(&self, values: &BTreeSet<Value>) -> Option<BTreeSet<Value>> {
        match self.reply {
            Some(old) => values.contains(&old).then(|| [self.request.apply(old)].into()),
            None => Some(values.iter().flat_map(|old| [*old, self.request.apply(*old)]).collect()),
        }
    }
}

/// A valid order of some of the operations.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct OrderPrefix {
    /// The first operation that the order lacks.
    next: usize,
    /// The later operations that it already has.
    early: BTreeSet<usize>,
    /// The values that the key may have after it.
    values: BTreeSet<Value>,
}

/// Searches for a valid order of `operations`, which are sorted by their start. The algorithm is
/// that of [`crate::sim::linear`].
fn is_linearizable(operations: &[Operation]) -> bool {
    let values = (0..VALUES as u8).map(Some).chain([None]).collect();
    let mut stack = vec![OrderPrefix { next: 0, early: BTreeSet::new(), values }];
    let mut visited = BTreeSet::new();
    while let Some(order) = stack.pop() {
        if order.next == operations.len() {
            return true;
        }
        let mut extensions = Vec::new();
        let mut earliest_end = u64::MAX;
        for (index, operation) in operations.iter().enumerate().skip(order.next) {
            if operation.start > earliest_end {
                break;
            }
            if order.early.contains(&index) {
                continue;
            }
            earliest_end = earliest_end.min(operation.end);
            let Some(values) = operation.apply(&order.values) else { continue };
            let mut longer = OrderPrefix { values, ..order.clone() };
            longer.early.insert(index);
            while longer.early.remove(&longer.next) {
                longer.next += 1;
            }
            if visited.insert(longer.clone()) {
                extensions.push(longer);
            }
        }
        // The order of the starts is usually valid, so it is tried first.
        stack.extend(extensions.into_iter().rev());
    }
    false
}

struct RecordedRequest {
    key: usize,
    epoch: u64,
    operation: Operation,
}

#[derive(Default)]
pub struct RegisterHistory {
    requests: Vec<RecordedRequest>,
    clock: u64,
    /// The epochs whose election has reported a possible loss.
    lossy_epochs: BTreeSet<u64>,
}

impl RegisterHistory {
    /// Records a request that a server is executing. It takes effect now or never.
    pub fn invoke(&mut self, key: usize, epoch: u64, request: Request) -> usize {
        self.clock += 2;
        let operation = Operation { request, reply: None, start: self.clock - 1, end: self.clock };
        self.requests.push(RecordedRequest { key, epoch, operation });
        self.requests.len() - 1
    }

    pub fn reply(&mut self, invocation: usize, value: Value) {
        self.clock += 1;
        let operation = &mut self.requests[invocation].operation;
        operation.end = self.clock;
        operation.reply = Some(value);
    }

    /// Checks each key between the elections that have reported a possible loss.
    pub fn check(&mut self, lossy_epochs: impl Iterator<Item = u64>) {
        self.lossy_epochs.extend(lossy_epochs);
        let mut parts = BTreeMap::<_, Vec<_>>::new();
        for RecordedRequest { key, epoch, operation } in &self.requests {
            let last_loss = self.lossy_epochs.range(..=epoch).next_back();
            parts.entry((key, last_loss)).or_default().push(*operation);
        }
        for ((key, _), part) in parts {
            assert!(is_linearizable(&part), "key {key} is not linearizable: {part:?}");
        }
    }
}

#[test]
fn checker_reorders_only_concurrent_requests() {
    let answered = |request, old, start, end| Operation { request, reply: Some(old), start, end };
    let set = answered(Request::Set(1), None, 1, 4);
    assert!(is_linearizable(&[set, answered(Request::Get, Some(1), 2, 3)]));
    assert!(is_linearizable(&[set, answered(Request::Get, None, 2, 3)]));
    assert!(!is_linearizable(&[set, answered(Request::Get, None, 5, 6)]));
    assert!(!is_linearizable(&[set, answered(Request::Set(2), None, 2, 3)]));
}

#[test]
fn checker_rejects_a_reply_that_depends_on_a_discarded_write() {
    let get = |value, start| Operation {
        request: Request::Get,
        reply: Some(value),
        start,
        end: start + 1,
    };
    let unanswered = Operation { request: Request::Set(1), reply: None, start: 3, end: 4 };
    let history = |first, second| [get(None, 1), unanswered, get(first, 5), get(second, 7)];
    assert!(is_linearizable(&history(None, None)));
    assert!(is_linearizable(&history(Some(1), Some(1))));
    assert!(!is_linearizable(&history(Some(1), None)));
    assert!(!is_linearizable(&history(None, Some(1))));
}
