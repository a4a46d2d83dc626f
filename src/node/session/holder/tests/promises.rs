//! What the callers of a holder may rely on. It is judged by their results and by the ledger.

use std::collections::{BTreeMap, BTreeSet};

use super::super::{LockRequest, nanos};
use super::world::{Process, ProcessId};
use crate::base::{Key, Moment, Result, SessionId, Status, Token};
use crate::ledger::{HolderView, Ledger, Outcome};
use crate::node::options::LockOptions;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CallId(u64);

enum Call {
    Wait {
        keys: Vec<Key>,
        options: LockOptions,
        deadline_ns: u64,
        was_busy: bool,
    },
    Annotation(Held, Vec<u8>),
    /// A delayed release, with its time in ms.
    Delay(Held, u64),
    /// A renewal of a grant whose release is delayed.
    LateRenewal,
    Request,
}

/// A grant that a caller has received, and has not released.
#[derive(Clone)]
pub(super) struct Held {
    pub(super) process: ProcessId,
    pub(super) key: Key,
    pub(super) token: Token,
}

#[derive(Default)]
pub(super) struct Promises {
    calls: BTreeMap<CallId, (ProcessId, Call)>,
    last_call: u64,
    pub(super) results: BTreeMap<CallId, Result<Outcome>>,
    pub(super) held: Vec<Held>,
    /// The grants that an operator has ended. Their holders learn of that only later.
    pub(super) forced: BTreeSet<Token>,
    /// The grants whose delayed release was acknowledged, with their sessions and times in ms.
    pub(super) delayed: Vec<(Held, SessionId, u64)>,
    delivered: BTreeSet<Token>,
    /// The latest metadata of each annotated grant. Later annotations sort higher.
    annotations: BTreeMap<(Key, Token), Vec<u8>>,
}

fn holder_of(ledger: &Ledger, key: &Key, token: Token) -> Option<HolderView> {
    ledger.lock(key)?.holders.into_iter().find(|holder| holder.token == token)
}

impl Promises {
    fn begin(&mut self, process: ProcessId, call: Call) -> CallId {
        self.last_call += 1;
        self.calls.insert(CallId(self.last_call), (process, call));
        CallId(self.last_call)
    }

    pub(super) fn begin_wait(
        &mut self,
        process: ProcessId,
        request: &LockRequest,
        ledger: &Ledger,
        now: Moment,
    ) -> CallId {
        let (keys, options) = (request.keys.clone(), request.options.clone());
        let deadline_ns = request.timeout.map_or(u64::MAX, |time| now.boottime_ns + nanos(time));
        let was_busy = keys.iter().any(|key| ledger.oldest_holder(key).is_some());
        self.begin(process, Call::Wait { keys, options, deadline_ns, was_busy })
    }

    pub(super) fn begin_annotation(&mut self, grant: &Held) -> (CallId, Vec<u8>) {
        let metadata = format!("~{:09}", self.last_call).into_bytes();
        self.annotations.entry((grant.key.clone(), grant.token)).or_default();
        (self.begin(grant.process, Call::Annotation(grant.clone(), metadata.clone())), metadata)
    }

    pub(super) fn begin_delay(&mut self, grant: &Held, due_ms: u64) -> CallId {
        self.begin(grant.process, Call::Delay(grant.clone(), due_ms))
    }

    pub(super) fn begin_renewal(&mut self, grant: &Held) -> CallId {
        self.begin(grant.process, Call::LateRenewal)
    }

    pub(super) fn begin_request(&mut self, process: ProcessId) -> CallId {
        self.begin(process, Call::Request)
    }

    pub(super) fn has_open_calls(&self) -> bool {
        !self.calls.is_empty()
    }

    /// Forgets the calls and the grants of a process that has crashed.
    pub(super) fn forget(&mut self, process: ProcessId) {
        self.calls.retain(|_, (caller, _)| *caller != process);
        self.held.retain(|grant| grant.process != process);
    }

    pub(super) fn end(
        &mut self,
        id: CallId,
        result: Result<Outcome>,
        ledger: &Ledger,
        state: &Process,
        now: Moment,
    ) {
        let (process, call) = self.calls.remove(&id).expect("a call ends only once");
        match (call, &result) {
            (Call::Wait { keys, options, .. }, Ok(Outcome::Granted { token: first, .. })) => {
                for (key, token) in keys.into_iter().zip((first.0..).map(Token)) {
                    assert!(self.delivered.insert(token), "a grant goes to one caller");
                    assert!(state.grants.remaining_ns(token, now) > Some(0), "it has time left");
                    assert_eq!(state.grants.any_ttl_ns(token), Some(nanos(options.ttl)));
                    if let Some(holder) = holder_of(ledger, &key, token) {
                        assert_eq!(
                            (holder.mode, &holder.metadata),
                            (options.mode, &options.metadata)
                        );
                    }
                    self.held.push(Held { process, key, token });
                }
            }
            (Call::Wait { .. }, Ok(other)) => panic!("a wait has ended with {other:?}"),
            (Call::Wait { deadline_ns, was_busy, .. }, Err(error)) => match error.status() {
                Status::Timeout => {
                    assert!(was_busy, "a timeout means that the lock was busy");
                    assert!(now.boottime_ns >= deadline_ns, "no wait times out early");
                }
                Status::Busy | Status::LockDelay => assert!(was_busy),
                Status::Unavailable | Status::Expired | Status::Cancelled | Status::Closed => {}
                _ => panic!("a wait has failed: {error}"),
            },
            (Call::Annotation(Held { key, token, .. }, metadata), Ok(Outcome::Annotated)) => {
                let holder = holder_of(ledger, &key, token);
                assert!(holder.is_none_or(|holder| holder.metadata >= metadata));
            }
            (Call::Delay(grant, due_ms), Ok(Outcome::Renewed { .. })) => {
                self.delayed.push((grant, state.session(), due_ms));
            }
            (Call::LateRenewal, Ok(Outcome::Renewed { .. })) => {
                panic!("a grant that was given up is not renewed");
            }
            (Call::Annotation(..) | Call::Delay(..) | Call::LateRenewal | Call::Request, _) => {}
        }
        self.results.insert(id, result);
    }

    /// Looks at the ledger after it has changed.
    pub(super) fn observe(&mut self, ledger: &Ledger, now_ms: u64) {
        self.delayed.retain(|(Held { key, token, .. }, session, due_ms)| {
            let is_alive = || ledger.sessions().iter().any(|info| info.id == *session);
            let may_end = now_ms >= *due_ms || self.forced.contains(token);
            let is_held = ledger.owns_grant(key, *session, *token);
            assert!(is_held || may_end || !is_alive(), "a delayed release is not early");
            is_held && !may_end
        });
        for (_, call) in self.calls.values_mut() {
            if let Call::Wait { keys, was_busy: was_busy @ false, .. } = call {
                *was_busy = keys.iter().any(|key| ledger.lock(key).is_some());
            }
        }
        self.annotations.retain(|(key, token), latest| {
            let Some(holder) = holder_of(ledger, key, *token) else { return false };
            assert!(holder.metadata >= *latest, "no write undoes a later one");
            *latest = holder.metadata;
            true
        });
    }

    /// Checks that the ledger records every grant on which a caller may rely.
    pub(super) fn check(&self, ledger: &Ledger, processes: &[Process], now: Moment) {
        for Held { process, key, token } in &self.held {
            let process = &processes[*process];
            if process.grants.remaining_ns(*token, now) > Some(0) && !self.forced.contains(token) {
                assert!(ledger.owns_grant(key, process.session(), *token), "{key} is still held");
            }
        }
    }
}
