//! Real holders and a real ledger, joined by a network that a test controls message by message.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::super::outbox::{Row, RowState};
use super::super::{
    AcquireId, Effect, Holder, Published, Read, Response, RowId, Settings, Step, Submission,
    Takeover, Visit,
};
use super::promises::{CallId, Held, Promises};
use crate::base::clock::NS_PER_MS;
use crate::base::{Key, Moment, Result, SessionId, Status, Token};
use crate::ledger::{
    Event, Ledger, LogEntry, LogId, Op, Outcome, Params, Query, QueryResult, Request, Stamp,
};
use crate::node::eviction::force_release_op;
use crate::node::session::grants::Grants;
use crate::node::session::holder::LockRequest;

const SESSION_TTL_MS: u32 = 3_000;
/// The keeper's longest sleep. It is long, so that a holder which forgets to wake it is found out.
const KEEPER_SLEEP_NS: u64 = 900 * NS_PER_MS;

/// An index into [`World::processes`].
pub(super) type ProcessId = usize;

pub(super) struct Process {
    pub(super) holder: Holder<CallId>,
    pub(super) grants: Grants,
    published: Published,
    visit_ns: u64,
    last_seq: u64,
    /// Set once the process has crashed. It then receives no input.
    pub(super) is_gone: bool,
}

impl Process {
    pub(super) fn session(&self) -> SessionId {
        SessionId(self.published.id.load(SeqCst))
    }

    /// Returns whether the holder has nothing left to do but to renew its session.
    pub(super) fn is_idle(&self) -> bool {
        let (Holder { queues, timers, outbox, .. }, is_open) =
            (&self.holder, self.session().0 != 0);
        let is_closed = self.published.is_closed.load(SeqCst);
        // A closed session retries nothing.
        let has_ended = |row: &Row<_>| is_closed && row.state == RowState::Failed;
        (is_open || is_closed)
            && queues.is_empty()
            && timers.is_empty()
            && outbox.rows.values().all(has_ended)
    }
}

/// Who awaits the outcome of a request.
#[derive(Clone, Copy)]
pub(super) enum Sender {
    Row {
        row: RowId,
        seq: u64,
        needs_receipt: bool,
    },
    Opener {
        secret: u128,
        sent: Moment,
    },
    /// The sender has given up, or has had its response from another copy.
    Nobody,
}

pub(super) enum Message {
    Request(Sender, Request),
    Response(Sender, Result<Outcome>),
    Receipt(RowId),
    Query(Query, Read),
    Answer(Read, Result<QueryResult>),
    Event(Event),
}

/// What happens to a request or a query on its way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Arrives,
    IsLost,
    /// The sender gives up, but the request stays in the network.
    IsDelayed,
    LosesItsResponse,
    /// The engine has sent the request twice, and one copy stays in the network.
    IsRepeated,
    /// If it is a release, a leader acknowledges it, and fails before the commit.
    IsAcknowledgedOnly,
}

pub(super) struct World {
    pub(super) ledger: Ledger,
    pub(super) processes: Vec<Process>,
    pub(super) network: VecDeque<(ProcessId, Message)>,
    /// The senders of the requests that are waiting in the ledger, by session and request ID.
    pub(super) parked: BTreeMap<(SessionId, u64), (ProcessId, Sender)>,
    pub(super) promises: Promises,
    pub(super) now_ms: u64,
    last_secret: u128,
}

impl World {
    pub(super) fn new(params: Params) -> World {
        World {
            ledger: Ledger::new(Params { max_step_ms: 60_000, ..params }),
            processes: Vec::new(),
            network: VecDeque::new(),
            parked: BTreeMap::new(),
            promises: Promises::default(),
            now_ms: 1_000_000,
            last_secret: 0,
        }
    }

    pub(super) fn now(&self) -> Moment {
        let ns = self.now_ms * NS_PER_MS;
        Moment { boottime_ns: ns, raw_ns: ns }
    }

    pub(super) fn start_process(&mut self, takeover: Option<Takeover>) -> ProcessId {
        let id = self.processes.len();
        let settings = Settings {
            name: format!("p{id}"),
            ttl_ms: SESSION_TTL_MS,
            request_timeout: Duration::from_secs(5),
            outcome_may_be_unknown: true,
            has_per_grant_deadlines: false,
        };
        self.processes.push(Process {
            holder: Holder::new(settings, takeover, (id as u64) << 24),
            grants: Grants::new(u64::from(SESSION_TTL_MS) * NS_PER_MS, Box::new(|| {})),
            published: Published::default(),
            visit_ns: 0,
            last_seq: 0,
            is_gone: false,
        });
        id
    }

    /// Gives a holder one input, and performs the effects.
    pub(super) fn step<R>(
        &mut self,
        id: ProcessId,
        input: impl FnOnce(&mut Holder<CallId>, &mut Step<CallId>) -> R,
    ) -> R {
        let now = self.now();
        let Process { holder, grants, published, .. } = &mut self.processes[id];
        let mut step = Step { now, grants, published, has_orchestrator: false, effects: vec![] };
        let result = input(holder, &mut step);
        holder.finish(&mut step);
        step.effects.into_iter().for_each(|effect| self.perform(id, effect));
        result
    }

    fn perform(&mut self, id: ProcessId, effect: Effect<CallId>) {
        match effect {
            Effect::Open(takeover) => self.open(id, takeover),
            Effect::Submit(Submission { row, mut request, needs_seq, needs_receipt, .. }) => {
                if needs_seq {
                    request.seq = self.next_seq(id);
                }
                let sender = Sender::Row { row, seq: request.seq, needs_receipt };
                self.network.push_back((id, Message::Request(sender, request)));
            }
            Effect::Query(query, read) => self.network.push_back((id, Message::Query(query, read))),
            Effect::Complete(call, result) => self.end_call(id, call, result),
            Effect::TimedOut(call, _) => self.end_call(id, call, Err(Status::Timeout.into())),
            Effect::Unreachable(call, ..) => {
                self.end_call(id, call, Err(Status::Unavailable.into()));
            }
            Effect::Orphan(session, key, token) => {
                self.step(id, |holder, step| holder.release(step, session, key, token, None));
            }
            Effect::WakeKeeper => self.processes[id].visit_ns = 0,
            Effect::Opened(_)
            | Effect::Renewed(..)
            | Effect::Ended(_)
            | Effect::Closed
            | Effect::Abandoned(..)
            | Effect::AtRisk { .. }
            | Effect::Lost(_)
            | Effect::Notice(_) => {}
        }
    }

    fn end_call(&mut self, id: ProcessId, call: CallId, result: Result<Outcome>) {
        self.promises.end(call, result, &self.ledger, &self.processes[id], self.now());
    }

    fn next_seq(&mut self, id: ProcessId) -> u64 {
        self.processes[id].last_seq += 1;
        self.processes[id].last_seq
    }

    fn open(&mut self, id: ProcessId, takeover: Option<Takeover>) {
        self.last_secret += 1;
        let (secret, name, ttl_ms) = (self.last_secret, format!("p{id}"), SESSION_TTL_MS);
        let op = match takeover {
            Some(Takeover { secret: old_secret, keep_locks, predecessor_exited }) => {
                Op::TakeOver { old_secret, secret, name, ttl_ms, keep_locks, predecessor_exited }
            }
            None => Op::OpenSession { secret, name, ttl_ms },
        };
        let request = Request { session: SessionId(0), seq: 0, op };
        let sender = Sender::Opener { secret, sent: self.now() };
        self.network.push_back((id, Message::Request(sender, request)));
    }

    pub(super) fn acquire(&mut self, id: ProcessId, request: LockRequest) -> (CallId, AcquireId) {
        let call = self.promises.begin_wait(id, &request, &self.ledger, self.now());
        (call, self.step(id, |holder, step| holder.acquire(step, request, call)))
    }

    /// Releases the grant at `index` of [`Promises::held`].
    pub(super) fn release(&mut self, index: usize, has_caller: bool) {
        let grant = self.promises.held.remove(index);
        let (id, session) = (grant.process, self.processes[grant.process].session());
        let caller = has_caller.then(|| self.promises.begin_request(id));
        self.processes[id].grants.remove(grant.token);
        self.step(id, |holder, step| holder.release(step, session, grant.key, grant.token, caller));
    }

    /// Gives the grant at `index` of [`Promises::held`] newer metadata than it has ever had.
    pub(super) fn annotate(&mut self, index: usize) {
        let grant = self.promises.held[index].clone();
        let (call, metadata) = self.promises.begin_annotation(&grant);
        let session = self.processes[grant.process].session();
        let op = Op::Annotate { key: grant.key, token: grant.token, metadata };
        self.step(grant.process, |holder, step| holder.overwrite(step, session, op, call));
    }

    /// Gives up the grant at `index` of [`Promises::held`], to be released after `delay_ms`.
    pub(super) fn release_after(&mut self, index: usize, delay_ms: u64) {
        let (grant, delay) = (self.promises.held.remove(index), Duration::from_millis(delay_ms));
        let call = self.promises.begin_delay(&grant, self.now_ms + delay_ms);
        let Held { process, key, token } = grant;
        self.step(process, |holder, step| {
            holder.release_after(step, key, token, delay, Some(call))
        });
    }

    /// Tries to renew a grant whose release is delayed.
    pub(super) fn renew(&mut self, grant: Held, ttl_ms: u32) {
        let (call, session) =
            (self.promises.begin_renewal(&grant), self.processes[grant.process].session());
        let op = Op::Renew { key: grant.key, token: grant.token, ttl_ms };
        self.step(grant.process, |holder, step| holder.overwrite(step, session, op, call));
    }

    /// Sends an operator's request to take a lock from those who hold it now.
    pub(super) fn force_release(&mut self, key: &Key) {
        let holders = self.ledger.lock(key).into_iter().flat_map(|lock| lock.holders);
        self.promises.forced.extend(holders.map(|holder| holder.token));
        let op = force_release_op(key.clone(), Some(self.ledger.last_token()), 0);
        let request = Request { session: SessionId(0), seq: 0, op };
        self.network.push_back((0, Message::Request(Sender::Nobody, request)));
    }

    /// Moves the time on, and lets each keeper visit that is due.
    pub(super) fn advance(&mut self, ms: u64) {
        self.now_ms += ms;
        self.apply(Request { session: SessionId(0), seq: 0, op: Op::Tick });
        self.visit_if_due();
    }

    fn visit_if_due(&mut self) {
        let now_ns = self.now().boottime_ns;
        let visit = Visit {
            is_link_down: false,
            is_watchdog_expired: false,
            return_within_ns: KEEPER_SLEEP_NS,
        };
        for id in 0..self.processes.len() {
            if !self.processes[id].is_gone && self.processes[id].visit_ns <= now_ns {
                self.processes[id].visit_ns = u64::MAX;
                let delay_ns = self.step(id, |holder, step| holder.visit(step, visit));
                let visit_ns = &mut self.processes[id].visit_ns;
                *visit_ns = now_ns.saturating_add(delay_ns).min(*visit_ns);
            }
        }
    }

    /// Delivers all messages, and those that they cause, in order and without a fault.
    pub(super) fn deliver_all(&mut self) {
        self.visit_if_due();
        for delivered in 0.. {
            assert!(delivered < 100_000, "the holders come to rest");
            if self.network.is_empty() {
                return;
            }
            self.deliver(0, Fate::Arrives);
        }
    }

    /// Lets `ms` pass without a fault, in steps of `step_ms`.
    pub(super) fn run_for(&mut self, ms: u64, step_ms: u64) {
        for _ in 0..ms / step_ms {
            self.deliver_all();
            self.advance(step_ms);
        }
        self.deliver_all();
    }

    /// Delivers the message at `index` of the network.
    pub(super) fn deliver(&mut self, index: usize, fate: Fate) {
        let (id, message) = self.network.remove(index).unwrap();
        match message {
            Message::Request(sender, request) => self.execute(id, sender, request, fate),
            Message::Query(query, read) => {
                let result = match fate {
                    Fate::IsLost | Fate::LosesItsResponse => Err(Status::Unavailable.into()),
                    _ => Ok(self.ledger.query(&query)),
                };
                self.network.push_back((id, Message::Answer(read, result)));
            }
            _ if self.processes[id].is_gone => {}
            Message::Response(Sender::Row { row, seq, .. }, result) => {
                let response = Response { row, seq, result, lease: None };
                self.step(id, |holder, step| holder.respond(step, response));
            }
            Message::Response(Sender::Opener { secret, sent }, result) => {
                _ = self.step(id, |holder, step| holder.opened(step, secret, sent, result));
            }
            Message::Response(Sender::Nobody, _) => {}
            Message::Receipt(row) => self.step(id, |holder, step| holder.receipt(step, row)),
            Message::Answer(read, result) => {
                self.step(id, |holder, step| holder.read(step, read, result));
            }
            Message::Event(Event::Lost { token, reason, .. }) => {
                let Process { holder, grants, .. } = &mut self.processes[id];
                holder.record_ledger_loss(grants, token, reason.into());
            }
            Message::Event(Event::SessionEnded { session, reason }) => {
                self.step(id, |holder, step| holder.end(step, session, reason.into()));
            }
            Message::Event(_) => {}
        }
        self.promises.check(&self.ledger, &self.processes, self.now());
    }

    fn execute(&mut self, id: ProcessId, sender: Sender, mut request: Request, fate: Fate) {
        if let Sender::Row { row, needs_receipt: true, .. } = sender {
            self.network.push_back((id, Message::Receipt(row)));
        }
        if fate == Fate::IsRepeated && !matches!(sender, Sender::Nobody) {
            // An engine repeats only what the ledger can recognize as a repetition.
            if !request.is_idempotent() {
                request.seq = self.next_seq(id);
            }
            self.network.push_back((id, Message::Request(Sender::Nobody, request.clone())));
        }
        let outcome = match (fate, &request.op) {
            (Fate::IsLost, _) => None,
            (Fate::IsDelayed, _) => {
                self.network.push_back((id, Message::Request(Sender::Nobody, request)));
                None
            }
            (Fate::LosesItsResponse, _) => {
                self.apply(request);
                None
            }
            (Fate::IsAcknowledgedOnly, Op::Release { .. }) => Some(Outcome::Released),
            (_, Op::Acquire { req, .. } | Op::AcquireAll { req, .. }) => {
                let wait = (request.session, *req);
                match self.apply(request) {
                    Outcome::Queued { .. } if matches!(sender, Sender::Nobody) => return,
                    Outcome::Queued { .. } => {
                        self.parked.insert(wait, (id, sender));
                        return;
                    }
                    outcome => Some(outcome),
                }
            }
            _ => Some(self.apply(request)),
        };
        let result = outcome.ok_or_else(|| Status::Unavailable.into());
        self.network.push_back((id, Message::Response(sender, result)));
    }

    /// Ends the wait at `index` of [`World::parked`] for its sender, but not in the ledger.
    pub(super) fn break_wait(&mut self, index: usize) {
        let wait = *self.parked.keys().nth(index).unwrap();
        self.end_wait(wait, Err(Status::Unavailable.into()));
    }

    fn end_wait(&mut self, wait: (SessionId, u64), result: Result<Outcome>) {
        if let Some((id, sender)) = self.parked.remove(&wait) {
            self.network.push_back((id, Message::Response(sender, result)));
        }
    }

    fn apply(&mut self, request: Request) -> Outcome {
        let at = LogId { term: 1, index: self.ledger.applied().index + 1 };
        let stamp = Stamp { term: 1, instance_id: 1, ticks_ms: self.now_ms };
        let (mut outcomes, mut events) = (Vec::new(), Vec::new());
        let entry = LogEntry { stamp, unix_ms: self.now_ms, ops: vec![request] };
        self.ledger.apply(at, &entry, None, &mut outcomes, &mut events);
        for event in events {
            match event {
                Event::Granted { session, req, token, remaining_ms } => {
                    self.end_wait((session, req), Ok(Outcome::Granted { token, remaining_ms }));
                }
                Event::WaitEnded { session, req, reason } => {
                    self.end_wait((session, req), Ok(Outcome::WaitEnded(reason)));
                }
                Event::Lost { session, .. } | Event::SessionEnded { session, .. } => {
                    let id = self.processes.iter().position(|p| p.session() == session);
                    self.network.extend(id.map(|id| (id, Message::Event(event))));
                }
                _ => {}
            }
        }
        self.promises.observe(&self.ledger, self.now_ms);
        outcomes[0]
    }

    /// Returns the tokens with which `key` is held in the ledger.
    pub(super) fn tokens(&self, key: &Key) -> Vec<Token> {
        let holders = self.ledger.lock(key).into_iter().flat_map(|lock| lock.holders);
        holders.map(|holder| holder.token).collect()
    }
}
