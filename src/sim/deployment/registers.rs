//! Requests on a few shared keys, and the check that a `sync` group's replies are linearizable.
//!
//! Unique keys cannot show a reply that depends on a write which a failover then discards.

use std::collections::{BTreeMap, BTreeSet};

use porcupine_rs::{Model, Operation, check_operations};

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

#[derive(Clone, Debug)]
struct Register;

impl Model for Register {
    /// The values that the key may have.
    type State = BTreeSet<Value>;
    /// A request and its reply. Without a reply, it may or may not have taken effect.
    type Op = (Request, Option<Value>);
    type Metadata = ();

    fn init() -> BTreeSet<Value> {
        (0..VALUES as u8).map(Some).chain([None]).collect()
    }

    fn step(values: &BTreeSet<Value>, (request, reply): &Self::Op) -> (bool, BTreeSet<Value>) {
        match reply {
            Some(old) => (values.contains(old), [request.apply(*old)].into()),
            None => (true, values.iter().flat_map(|old| [*old, request.apply(*old)]).collect()),
        }
    }
}

struct RecordedRequest {
    key: usize,
    epoch: u64,
    operation: Operation<Register>,
}

#[derive(Default)]
pub struct RegisterHistory {
    requests: Vec<RecordedRequest>,
    clock: i64,
    /// The epochs whose election has reported a possible loss.
    lossy_epochs: BTreeSet<u64>,
}

impl RegisterHistory {
    /// Records a request that a server is executing. It takes effect now or never.
    pub fn invoke(&mut self, key: usize, epoch: u64, request: Request) -> usize {
        self.clock += 2;
        let operation = Operation {
            client_id: None,
            call_time: self.clock - 1,
            return_time: self.clock,
            op: (request, None),
            metadata: None,
        };
        self.requests.push(RecordedRequest { key, epoch, operation });
        self.requests.len() - 1
    }

    pub fn reply(&mut self, invocation: usize, value: Value) {
        self.clock += 1;
        let operation = &mut self.requests[invocation].operation;
        operation.return_time = self.clock;
        operation.op.1 = Some(value);
    }

    /// Checks each key between the elections that have reported a possible loss.
    pub fn check(&mut self, lossy_epochs: impl Iterator<Item = u64>) {
        self.lossy_epochs.extend(lossy_epochs);
        let mut parts = BTreeMap::<_, Vec<_>>::new();
        for RecordedRequest { key, epoch, operation } in &self.requests {
            let last_loss = self.lossy_epochs.range(..=epoch).next_back();
            parts.entry((key, last_loss)).or_default().push(operation.clone());
        }
        for ((key, _), part) in parts {
            let replies = || Vec::from_iter(part.iter().map(|operation| operation.op));
            assert!(check_operations(&part), "key {key} is not linearizable: {:?}", replies());
        }
    }
}
