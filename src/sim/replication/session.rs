//! The session of a simulated process: the real holder and its grants, on the machine's virtual
//! clocks. This module stands in for the engine, the keeper and the campaigns of `node::gate`.
//!
//! A session's requests reach the ledger in order and exactly once, however late. Responses and
//! events can overtake each other.
//!
//! As in a node, only a round of the keeper reports that a grant has expired in the holder's view.
//! That can be after its expiry in the ledger, so a gate must close by its own deadlines.

use std::collections::BTreeMap;
use std::time::Duration;

use super::cluster::Cluster;
use super::gates::LeaseTerms;
use super::process::Pid;
use crate::base::{LocalTime, Moment, Result, SessionId, Status, Token};
use crate::ledger::replication::group_lock_key;
use crate::ledger::{Event, Op, Outcome, Request, TerminationReason};
use crate::node::session::AcquireId;
use crate::node::session::testing::{GateSession, RequestTicket, SessionEffect};

pub const SESSION_TTL_MS: u32 = 6_000;
/// Delay before a campaign requests a lost lease again.
const LOSS_RETRY_US: u64 = 5_000;
/// The same after a transient failure of its request.
const FAILURE_RETRY_US: u64 = 100_000;

/// A process's holder, and what its engine and its keeper remember.
#[derive(Debug)]
pub struct SessionDriver {
    holder: GateSession,
    /// The lock requests that the ledger may end with an event, by request ID.
    waits: BTreeMap<u64, RequestTicket>,
    /// Arrival time of the last request.
    last_request_us: u64,
    /// Time of the keeper's next round.
    round_us: u64,
}

impl SessionDriver {
    pub fn new(name: &str, seed: u64) -> SessionDriver {
        SessionDriver {
            holder: GateSession::new(name, SESSION_TTL_MS, seed),
            waits: BTreeMap::new(),
            last_request_us: 0,
            round_us: u64::MAX,
        }
    }
}

/// A campaign for a group's lease, and the resulting grant.
#[derive(Debug, Default)]
pub struct GroupLease {
    ttl: Duration,
    /// When the next request is due, if there is neither a request nor a grant.
    retry_us: u64,
    request: Option<AcquireId>,
    pub token: Option<Token>,
    /// The epoch under which the grant has opened the gate.
    epoch: Option<Token>,
    /// The last promises. They outlast the grant, but not the campaign.
    pub promised: Option<LeaseTerms>,
}

impl GroupLease {
    /// Returns whether the replicas still keep their promises, even if their clocks are 1% fast.
    pub fn is_promised(&self, now_us: u64) -> bool {
        self.promised.is_some_and(|terms| now_us < terms.sent_us + terms.ttl_us * 100 / 101)
    }

    fn is_idle(&self) -> bool {
        self.request.is_none() && self.token.is_none()
    }
}

impl Cluster {
    fn session_driver(&mut self, pid: Pid) -> &mut SessionDriver {
        &mut self.process_mut(pid).unwrap().session_driver
    }

    fn lease_mut(&mut self, pid: Pid, group: &str) -> Option<&mut GroupLease> {
        self.process_mut(pid)?.leases.get_mut(group)
    }

    /// Gives the holder one input, and performs the effects.
    fn step_session<R>(
        &mut self,
        pid: Pid,
        input: impl FnOnce(&mut GateSession, Moment) -> R,
    ) -> R {
        let now = self.machines[pid.machine].clock.moment(self.now_us);
        let holder = &mut self.session_driver(pid).holder;
        let result = input(holder, now);
        // The shard driver is polled last, so that no campaign changes between two effects.
        let mut needs_poll = false;
        for effect in holder.take_effects() {
            needs_poll |= self.perform(pid, effect);
        }
        if needs_poll {
            self.poll(pid);
        }
        result
    }

    /// Returns whether the shard driver must be polled.
    fn perform(&mut self, pid: Pid, effect: SessionEffect) -> bool {
        match effect {
            SessionEffect::Submit(request, ticket) => self.send_request(pid, request, ticket),
            SessionEffect::Query(query, ticket) => self.read(
                pid,
                move |c| c.ledger.query(&query),
                move |c, result| {
                    c.step_session(pid, |holder, now| holder.read(now, ticket, result))
                },
            ),
            SessionEffect::Renewed => self.on_renewed(pid),
            SessionEffect::WakeKeeper => self.wake_keeper(pid, 0),
            SessionEffect::Complete(group, result) => return self.on_result(pid, &group, result),
            SessionEffect::Lost(token) => return self.on_lease_lost(pid, token).is_some(),
            SessionEffect::Opened(id) => {
                self.set_session(pid, Some(id));
                self.on_renewed(pid);
                return true;
            }
            SessionEffect::Ended => {
                self.set_session(pid, None);
                return true;
            }
        }
        false
    }

    fn set_session(&mut self, pid: Pid, id: Option<SessionId>) {
        let process = self.process_mut(pid).unwrap();
        process.session = id.unwrap_or_default();
        process.driver.set_session(id);
        process.session_driver.waits.clear();
        self.wake_keeper(pid, 0);
    }

    // ---- engine --------------------------------------------------------------------------------

    fn send_request(&mut self, pid: Pid, request: Request, ticket: RequestTicket) {
        let (now_us, delay_us) = (self.now_us, self.ledger_delay_us(pid));
        let driver = self.session_driver(pid);
        let req = if let Op::Acquire { req, .. } = request.op { Some(req) } else { None };
        driver.waits.extend(req.map(|req| (req, ticket)));
        driver.last_request_us = driver.last_request_us.max(now_us + delay_us);
        let delay_us = driver.last_request_us - now_us;
        self.schedule(delay_us, move |c| {
            let outcome = c.apply(request.session, request.op);
            let delay_us = c.ledger_delay_us(pid);
            c.schedule_on(pid, delay_us, move |c| match req {
                Some(req) if !matches!(outcome, Outcome::Queued { .. }) => {
                    c.end_wait(pid, req, outcome)
                }
                _ => c.step_session(pid, |holder, now| holder.respond(now, ticket, outcome)),
            });
        });
    }

    fn end_wait(&mut self, pid: Pid, req: u64, outcome: Outcome) {
        if let Some(ticket) = self.session_driver(pid).waits.remove(&req) {
            self.step_session(pid, |holder, now| holder.respond(now, ticket, outcome));
        }
    }

    /// Sends an event of the ledger to the session that it concerns.
    pub fn send_event(&mut self, event: Event) {
        match event {
            Event::Granted { session, req, token, remaining_ms } => {
                let outcome = Outcome::Granted { token, remaining_ms };
                self.notify(session, move |c, pid| c.end_wait(pid, req, outcome));
            }
            Event::WaitEnded { session, req, reason } => {
                self.notify(session, move |c, pid| {
                    c.end_wait(pid, req, Outcome::WaitEnded(reason))
                });
            }
            Event::Lost { session, token, reason, .. } => {
                self.notify(session, move |c, pid| c.on_ledger_loss(pid, token, reason));
            }
            Event::SessionEnded { session, reason } => self.notify(session, move |c, pid| {
                c.step_session(pid, |holder, now| holder.end(now, session, reason));
            }),
            _ => {}
        }
    }

    /// Runs an action on the process that owns `session`, after a network delay.
    fn notify(&mut self, session: SessionId, action: impl FnOnce(&mut Cluster, Pid) + 'static) {
        let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        let pid = processes.filter(|process| process.session == session).map(|p| p.pid).next();
        if let Some(pid) = pid {
            let delay_us = self.ledger_delay_us(pid);
            self.schedule_on(pid, delay_us, move |c| action(c, pid));
        }
    }

    // ---- keeper --------------------------------------------------------------------------------

    /// Makes the keeper run a round within `delay_us`.
    pub fn wake_keeper(&mut self, pid: Pid, delay_us: u64) {
        let at_us = self.now_us + delay_us;
        let driver = self.session_driver(pid);
        if at_us < driver.round_us {
            driver.round_us = at_us;
            self.schedule_on(pid, delay_us, move |c| {
                if c.session_driver(pid).round_us == at_us {
                    c.keep_session(pid);
                }
            });
        }
    }

    /// Sends the requests of the campaigns that are due, and visits the holder.
    fn keep_session(&mut self, pid: Pid) {
        let (now_us, clock) = (self.now_us, self.machines[pid.machine].clock);
        let process = self.process_mut(pid).unwrap();
        process.session_driver.round_us = u64::MAX;
        let idle = process.leases.iter().filter(|(_, l)| l.is_idle() && process.session.0 != 0);
        let idle = Vec::from_iter(idle.map(|(group, l)| (group.clone(), l.ttl, l.retry_us)));
        for (group, ttl, retry_us) in idle {
            if retry_us > now_us {
                self.wake_keeper(pid, retry_us - now_us);
                continue;
            }
            let key = group_lock_key(&group).unwrap();
            let id = self.step_session(pid, |holder, now| holder.acquire(now, &group, key, ttl));
            self.lease_mut(pid, &group).unwrap().request = Some(id);
        }
        let delay_ns = self.step_session(pid, GateSession::visit);
        self.wake_keeper(pid, clock.delay_us(delay_ns));
    }

    // ---- campaigns -----------------------------------------------------------------------------

    pub fn campaign(&mut self, pid: Pid, group: String, ttl: Duration) {
        let Some(process) = self.process_mut(pid) else { return };
        let replaced = process.leases.insert(group, GroupLease { ttl, ..GroupLease::default() });
        assert!(replaced.is_none(), "a gate has one campaign at a time");
        self.wake_keeper(pid, 0);
    }

    /// Forgets a campaign's request or grant, and makes its next request due after `delay_us`.
    fn campaign_again(&mut self, pid: Pid, group: &str, delay_us: u64) {
        let retry_us = self.now_us + delay_us;
        let lease = self.lease_mut(pid, group).unwrap();
        (lease.request, lease.token, lease.epoch, lease.retry_us) = (None, None, None, retry_us);
        self.wake_keeper(pid, delay_us);
    }

    /// Handles the end of a campaign's request. Returns whether the lease was granted.
    fn on_result(&mut self, pid: Pid, group: &str, result: Result<Token>) -> bool {
        let now = LocalTime::from_micros(self.local_us(pid));
        let Some(lease) = self.lease_mut(pid, group) else {
            assert!(result.is_err(), "a withdrawn campaign gets no grant");
            return false;
        };
        match &result {
            Ok(token) => {
                (lease.request, lease.token) = (None, Some(*token));
                self.process_mut(pid).unwrap().driver.on_elected(group, *token, now);
            }
            Err(error) => {
                let delay_us = match error.status() {
                    Status::Unavailable | Status::Expired => FAILURE_RETRY_US,
                    _ => lease.ttl.as_micros() as u64 / 3,
                };
                self.campaign_again(pid, group, delay_us);
            }
        }
        result.is_ok()
    }

    /// Returns what the grant `token` allows a gate, unless it has expired in the holder's view.
    fn terms(&self, pid: Pid, token: Token, epoch: Token) -> Option<LeaseTerms> {
        let clock = self.machines[pid.machine].clock;
        let holder = &self.process(pid)?.session_driver.holder;
        let (ttl_ns, sent) = holder.lease(token, clock.moment(self.now_us))?;
        Some(LeaseTerms { epoch, ttl_us: ttl_ns / 1_000, sent_us: clock.virtual_us(sent) })
    }

    /// Opens a group's gate in `epoch`, if the process still holds the grant `token`.
    pub fn open_gate(&mut self, pid: Pid, group: &str, token: Token, epoch: Token) -> Result<()> {
        let is_held = self.lease_mut(pid, group).is_some_and(|lease| lease.token == Some(token));
        let terms = self.terms(pid, token, epoch).filter(|_| is_held).ok_or(Status::NotHolder)?;
        self.grant(pid, group, terms)?;
        self.lease_mut(pid, group).unwrap().epoch = Some(epoch);
        Ok(())
    }

    fn on_renewed(&mut self, pid: Pid) {
        let clock = self.machines[pid.machine].clock;
        let process = self.process_mut(pid).unwrap();
        let (sent, latency) = process.session_driver.holder.last_renewal();
        process.renewed_us = clock.virtual_us(sent);
        process.driver.set_renewal_latency(latency);
        let open = process.leases.iter().filter_map(|(g, l)| Some((l.token?, l.epoch?, g.clone())));
        for (token, epoch, group) in Vec::from_iter(open) {
            if let Some(terms) = self.terms(pid, token, epoch) {
                // The gate rejects an epoch that it has seen superseded.
                _ = self.grant(pid, &group, terms);
            }
        }
    }

    fn on_ledger_loss(&mut self, pid: Pid, token: Token, reason: TerminationReason) {
        self.session_driver(pid).holder.record_loss(token, reason);
        let Some(group) = self.on_lease_lost(pid, token) else { return };
        if let TerminationReason::Forced | TerminationReason::Revoked = reason {
            // The release confirms the revocation.
            self.release(pid, &group, token);
        }
        self.poll(pid);
    }

    /// Closes the gate whose lease was `token`, if any, and campaigns again. Returns its group.
    fn on_lease_lost(&mut self, pid: Pid, token: Token) -> Option<String> {
        let process = self.process_mut(pid)?;
        let (group, lease) = process.leases.iter().find(|(_, lease)| lease.token == Some(token))?;
        let (group, promised) = (group.clone(), lease.promised);
        process.driver.on_lease_lost(&group, token);
        self.end_lock_lease(pid, &group, promised);
        self.campaign_again(pid, &group, LOSS_RETRY_US);
        Some(group)
    }

    fn release(&mut self, pid: Pid, group: &str, token: Token) {
        let key = group_lock_key(group).unwrap();
        self.step_session(pid, |holder, now| holder.release(now, key, token));
    }

    /// Releases the lease of a gate that has drained, and campaigns again.
    pub fn release_drained(&mut self, pid: Pid, group: &str) {
        if let Some(token) = self.lease_mut(pid, group).and_then(|lease| lease.token) {
            self.release(pid, group, token);
            self.campaign_again(pid, group, 0);
        }
    }

    /// Closes a group's gate, and releases its lease after the last in-flight write.
    pub fn withdraw(&mut self, pid: Pid, group: &str, is_deposed: bool) {
        let Some(process) = self.process_mut(pid) else { return };
        let Some(lease) = process.leases.remove(group) else { return };
        if process.gates.contains_key(group) {
            self.step_gate(pid, group, |gate, _, events| gate.reset(events)).unwrap();
        }
        if let Some(id) = lease.request {
            self.step_session(pid, |holder, now| holder.cancel(now, id));
        }
        if let Some(token) = lease.token {
            let terms = self.terms(pid, token, token).filter(|_| !is_deposed);
            let deadline_us = terms.map_or(0, |terms| terms.sent_us + terms.ttl_us);
            self.release_when_drained(pid, group.to_owned(), token, deadline_us);
        }
    }

    fn release_when_drained(&mut self, pid: Pid, group: String, token: Token, deadline_us: u64) {
        let gate = self.process(pid).and_then(|process| process.gates.get(&group));
        if gate.is_none_or(|gate| gate.in_flight.is_empty()) || self.now_us >= deadline_us {
            return self.release(pid, &group, token);
        }
        self.schedule_on(pid, 5_000, move |c| {
            c.release_when_drained(pid, group, token, deadline_us)
        });
    }
}
