//! *Failsafe*: replicas extend their primary's lease. [`PromiseCollector`] is the primary's side,
//! and `promiser` the replica's.
//!
//! # Problem
//!
//! A primary that cannot renew its lease must assume that it is being replaced. An outage of the
//! ledger would therefore stop every group, although no database server has failed.
//!
//! # Algorithm
//!
//! Several times per TTL, the primary asks every other replica for a *promise* to report in no
//! election for one TTL. The gate is open while the ledger's lease is valid, or while all of these
//! promises are. The idea is that of Patroni's failsafe mode and CockroachDB's leader leases.
//!
//! # Why it is safe
//! - Every election needs a report, and any one report may suffice. So the primary needs the
//!   promise of every replica, not of a majority.
//! - The primary counts a promise from when it sent the request, and the replica from its receipt.
//!   The gate applies the same drift margins as to the ledger's lease.
//! - The primary uses promises only after the ledger has recorded that it may. A replica that is
//!   added later is *joining*: no election ends on its report alone, until the primary has recorded
//!   that no extension without its promise is left.
//! - A handover needs no report. The gate is drained before the handover is proposed, and no
//!   promise reopens a drained gate.
//! - In `async` mode, promises extend nothing while an in-sync replica exceeds the lag limit.

use std::time::Duration;

use crate::base::{Error, LocalTime, Token};
use crate::ledger::replication::{
    GroupReplica, GroupRow, LogPosition, PrimaryOp, PromiseUse, Promotion, ReplicationMode,
};
use crate::replication::calls::CallPacer;
use crate::replication::command::DriverCommand;
use crate::replication::context::PollContext;
use crate::replication::exchange::{
    PrimaryStanding, PromiseExchange, ReceivedPromise, WantedPromise,
};

/// Number of requests per lease TTL. Two in a row can be lost before the gate closes.
const REQUESTS_PER_TTL: u32 = 4;
/// First interval between the requests of a new primary, whose replicas may not know of it yet.
const FIRST_INTERVAL: Duration = Duration::from_millis(10);

/// How the primary treats the group's joining replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Joiner {
    /// Its promise has not been required since this time. An outage may have kept it from learning
    /// that it has joined.
    Ignored(LocalTime),
    Required,
}

#[derive(Debug)]
pub(crate) struct PromiseCollector {
    epoch: Token,
    pub(crate) pacer: CallPacer<()>,
    promoted_at: LocalTime,
    pub(super) next_request: LocalTime,
    /// The time from which the last extension of the lease counts.
    extended_from: Option<LocalTime>,
    joiner: Option<Joiner>,
    /// The replicas whose missing promise has been logged.
    missing: Vec<String>,
}

impl PromiseCollector {
    pub(crate) fn new(epoch: Token, now: LocalTime) -> PromiseCollector {
        PromiseCollector {
            epoch,
            pacer: CallPacer::default(),
            promoted_at: now,
            next_request: now,
            extended_from: None,
            joiner: None,
            missing: Vec::new(),
        }
    }

    /// Requests promises, extends the lease unless `is_lagging`, and keeps the ledger informed.
    pub(crate) fn step(
        &mut self,
        group: &GroupRow,
        standing: PrimaryStanding,
        written: Option<LogPosition>,
        is_lagging: bool,
        context: &mut PollContext<'_>,
    ) {
        let Some(promotion) = group.serving() else { return };
        let ttl = promotion.lease_ttl;
        self.request(group, promotion, standing, written, context);
        self.track_joiner(group, ttl, standing, context);
        if promotion.promises == PromiseUse::Possible && !is_lagging {
            self.extend(group, ttl, context);
        }
        self.record(group, ttl, context);
    }

    /// Renews a steady primary's promises if failsafe is armed. Returns false if a step is needed.
    pub(crate) fn look(
        &mut self,
        group: &GroupRow,
        written: Option<LogPosition>,
        context: &mut PollContext<'_>,
    ) -> bool {
        let Some(promotion) = group.serving() else { return false };
        if !group.is_armed() {
            let has_failsafe = context.table.has_failsafe(group);
            if has_failsafe {
                context.look_at(self.next_request);
            }
            return !has_failsafe || context.now < self.next_request;
        }
        if self.joiner.is_some() || !group.others().all(|r| context.has_promised(group, r)) {
            return false;
        }
        self.request(group, promotion, PrimaryStanding::Leased, written, context);
        self.extend(group, promotion.lease_ttl, context);
        true
    }

    /// Requests promises, if that is due.
    fn request(
        &mut self,
        group: &GroupRow,
        promotion: &Promotion,
        standing: PrimaryStanding,
        written: Option<LogPosition>,
        context: &mut PollContext<'_>,
    ) {
        if !context.table.has_failsafe(group) {
            return;
        }
        if context.now < self.next_request {
            return context.look_at(self.next_request);
        }
        let wanted = WantedPromise { group: group.id, epoch: self.epoch, standing, written };
        let mut interval = promotion.lease_ttl / REQUESTS_PER_TTL;
        if group.settings.mode == ReplicationMode::Async {
            // In an outage, the promises are the only source of the replicas' positions.
            interval = interval.min(group.settings.routine_interval());
        }
        self.next_request = context.now.next_multiple(interval);
        let is_awaited =
            |replica: &GroupReplica| replica.in_sync && !context.has_promised(group, replica);
        if group.others().any(is_awaited) {
            let backoff = (context.now - self.promoted_at).max(FIRST_INTERVAL);
            self.next_request = self.next_request.min(context.now + backoff);
        }
        context.look_at(self.next_request);
        for replica in group.others() {
            let batch = context.promise_requests.entry(replica.node.clone()).or_default();
            batch.wanted.push(wanted);
            batch.timeout = batch.timeout.max(promotion.lease_ttl);
        }
    }

    fn track_joiner(
        &mut self,
        group: &GroupRow,
        ttl: Duration,
        standing: PrimaryStanding,
        context: &PollContext<'_>,
    ) {
        let Some(replica) = group.others().find(|replica| replica.is_joining) else {
            self.joiner = None;
            return;
        };
        if let Joiner::Ignored(since) = *self.joiner.get_or_insert(Joiner::Ignored(context.now)) {
            // A replica that cannot promise must still become able to take over.
            let is_overdue = context.now - since >= ttl && standing != PrimaryStanding::Promised;
            if is_overdue || context.has_promised(group, replica) {
                self.joiner = Some(Joiner::Required);
            }
        }
    }

    fn extend(&mut self, group: &GroupRow, ttl: Duration, context: &mut PollContext<'_>) {
        let required = group
            .others()
            .filter(|replica| !replica.is_joining || self.joiner == Some(Joiner::Required));
        let promises = required.map(|replica| context.promise(group, replica));
        let oldest = promises.min_by_key(|promise| promise.map(ReceivedPromise::sent_at));
        if let Some(oldest) = oldest.flatten()
            && Some(oldest.sent_at()) > self.extended_from
        {
            self.extended_from = Some(oldest.sent_at());
            context.commands.push(DriverCommand::Extend {
                group: group.name.clone(),
                epoch: self.epoch,
                ttl,
                sent: oldest.sent,
            });
        }
    }

    /// Returns whether the next extension still needs a newer promise from some replica.
    pub(in crate::replication) fn lacks_promise(
        &self,
        group: &GroupRow,
        exchange: &PromiseExchange,
    ) -> bool {
        let mut latest = group.others().map(|replica| exchange.latest(group.id, &replica.node));
        latest.any(|promise| promise.map(ReceivedPromise::sent_at) <= self.extended_from)
    }

    /// Returns whether the gate is certain to close before `joiner` could report.
    fn depends_on(
        &self,
        group: &GroupRow,
        joiner: &GroupReplica,
        ttl: Duration,
        context: &PollContext<'_>,
    ) -> bool {
        let promised_from = context.promise(group, joiner).map(ReceivedPromise::sent_at);
        self.joiner == Some(Joiner::Required)
            && self
                .extended_from
                .is_none_or(|from| promised_from >= Some(from) || context.now >= from + ttl)
    }

    /// Records in the ledger which replicas promise.
    fn record(&mut self, group: &GroupRow, ttl: Duration, context: &mut PollContext<'_>) {
        let (promising, missing): (Vec<_>, Vec<_>) =
            group.others().partition(|replica| context.has_promised(group, replica));
        if !missing.is_empty() && context.now - self.promoted_at < ttl {
            return;
        }
        if context.table.has_failsafe(group) {
            self.log_missing(group, &missing, context);
        }
        let is_recorded = self.joiner.is_none()
            && promising.iter().all(|replica| replica.is_promising)
            && missing.iter().all(|replica| !replica.is_promising);
        // The removal of a silent replica completes the set without changing any other.
        let can_arm = missing.is_empty() && !promising.is_empty() && !group.is_armed();
        let is_safe =
            group.others().all(|r| !r.is_joining || self.depends_on(group, r, ttl, context));
        if (can_arm || !is_recorded) && is_safe && context.can_call(&self.pacer) {
            let promisers = promising.iter().map(|replica| replica.node.clone()).collect();
            let op = PrimaryOp::SetPromisers { promisers, rev: group.rev };
            context.propose(&mut self.pacer, (), &group.name, self.epoch, op);
        }
    }

    fn log_missing(
        &mut self,
        group: &GroupRow,
        missing: &[&GroupReplica],
        context: &PollContext<'_>,
    ) {
        self.missing.retain(|node| missing.iter().any(|replica| replica.node == *node));
        for replica in missing.iter().filter(|replica| !replica.is_joining) {
            let node = &replica.node;
            if !self.missing.contains(node) {
                let error = context.exchange.error(node).map(Error::message);
                tracing::warn!(
                    group = group.name,
                    node,
                    error,
                    "failsafe is not armed: a replica sends no promise"
                );
                self.missing.push(node.clone());
            }
        }
    }
}
