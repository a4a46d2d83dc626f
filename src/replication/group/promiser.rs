//! [`Promiser`]: a replica's side of failsafe. `promises` describes the protocol.
//!
//! A replica promises only while its table shows its own host, and the requester as the incumbent.
//! A table never goes back, so a replica that has seen an election never promises in that epoch
//! again. Promises are not stored. A host therefore assumes that its predecessor gave one just
//! before this host registered.

use std::time::Duration;

use crate::base::{LocalTime, SessionId, Token};
use crate::ledger::replication::{GroupRow, PositionHistory, PromiseUse};
use crate::replication::context::PollContext;
use crate::replication::exchange::{PrimaryStanding, WantedPromise};

#[derive(Clone, Copy, Debug)]
struct GivenPromise {
    epoch: Token,
    until: LocalTime,
    standing: PrimaryStanding,
}

#[derive(Debug, Default)]
pub(crate) struct Promiser {
    /// The host's session, and since when it has been registered under it without a break. Another
    /// host may have promised before that.
    pub(super) registered: Option<(SessionId, LocalTime)>,
    last: Option<GivenPromise>,
    /// The last promise to a primary that could serve.
    last_serving: Option<GivenPromise>,
    /// The end of the primary's client writes, at the times of its requests.
    written: PositionHistory<LocalTime>,
}

impl Promiser {
    pub(crate) fn track_session(&mut self, context: &PollContext<'_>) {
        if let Some(session) = context.session
            && self.registered.is_none_or(|(last, _)| last != session)
        {
            self.registered = Some((session, context.now));
        }
    }

    pub(crate) fn record(&mut self, wanted: &WantedPromise, ttl: Duration, now: LocalTime) {
        if let Some(written) = wanted.written
            && self.written.last().is_none_or(|(_, last)| last < written)
        {
            self.written.push(now, written);
        }
        self.last =
            Some(GivenPromise { epoch: wanted.epoch, until: now + ttl, standing: wanted.standing });
        if wanted.standing != PrimaryStanding::Unable {
            self.last_serving = self.last;
        }
    }

    /// Returns what the incumbent has said about itself, unless that is older than one TTL.
    pub(crate) fn standing(&self, group: &GroupRow, now: LocalTime) -> Option<PrimaryStanding> {
        let last = self.last?;
        (group.incumbent()?.epoch == last.epoch && now < last.until).then_some(last.standing)
    }

    /// Returns whether the incumbent has said, within one TTL, that it serves on promises.
    pub(crate) fn is_relied_on(&self, group: &GroupRow, context: &mut PollContext<'_>) -> bool {
        self.standing(group, context.now) == Some(PrimaryStanding::Promised)
            && self.last.is_some_and(|last| !context.is_due(last.until))
    }

    /// Returns the history of the incumbent's writes, unless it is older than one TTL.
    pub(crate) fn written(
        &self,
        group: &GroupRow,
        now: LocalTime,
    ) -> Option<&PositionHistory<LocalTime>> {
        self.standing(group, now)?;
        group.is_in_epoch(self.written.last()?.1).then_some(&self.written)
    }

    /// Returns the time until which the incumbent's word shows that it needs no lease.
    pub(crate) fn serving_until(&self, group: &GroupRow) -> Option<LocalTime> {
        let last = self.last_serving?;
        (group.incumbent()?.epoch == last.epoch).then_some(last.until)
    }

    /// Returns whether a promise still keeps the replica from reporting in an election.
    pub(crate) fn is_bound(&self, group: &GroupRow, context: &mut PollContext<'_>) -> bool {
        let is_possible = group.promise_use() == PromiseUse::Possible;
        // A restored table can be behind the epoch of a promise.
        let is_needed = |last: &GivenPromise| {
            Some(last.epoch) > group.epoch() || Some(last.epoch) == group.epoch() && is_possible
        };
        let own = self.last.filter(is_needed);
        let mut until = own.map(|last| last.until);
        if let Some(promotion) = &group.last_promotion
            && let Some((_, registered_at)) = self.registered
            && is_possible
        {
            until = until.max(Some(registered_at + promotion.lease_ttl));
        }
        until.is_some_and(|until| !context.is_due(until))
    }
}
