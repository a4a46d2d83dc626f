//! [`VacancyWatch`]: decides when a replica opens an election.
//!
//! A free lock can mean that the primary or the winner has failed, or that the ledger has. The
//! replica tells the two apart by the primary's requests for promises, and by its own latency.

use std::time::Duration;

use crate::base::LocalTime;
use crate::ledger::replication::{GroupPhase, GroupRow, ReplicationOp};
use crate::replication::calls::CallPacer;
use crate::replication::context::{PollContext, SharedInput};
use crate::replication::latency::is_too_slow;

/// How long the replicas wait for the winner of an election to acquire the lease, in addition to
/// the round trips that this takes.
const ACQUIRE_TIMEOUT: Duration = Duration::from_millis(500);
const ACQUIRE_ROUND_TRIPS: u32 = 3;
/// Number of pings per lease TTL. A stall that ends a lease then delays one by an interval or more.
const PINGS_PER_TTL: u32 = 4;

#[derive(Debug, Default)]
pub(crate) struct VacancyWatch {
    pub(crate) pacer: CallPacer<()>,
    /// The round in which the lock is free, and since when this node has known that.
    free_since: Option<(u64, LocalTime)>,
}

fn lease_ttl(group: &GroupRow) -> Duration {
    group.serving().map_or(group.settings.lease_ttl, |promotion| promotion.lease_ttl)
}

/// Returns when the primary counts as silent, unless another of its requests arrives. Until then,
/// it does not depend on the ledger.
pub(super) fn silent_at(group: &GroupRow, serving_until: Option<LocalTime>) -> Option<LocalTime> {
    serving_until.map(|until| LocalTime(until.0.saturating_sub(lease_ttl(group) / 2)))
}

impl VacancyWatch {
    /// Runs on a node that is neither primary nor winner. `serving_until` is from the primary's
    /// last request. `has_given_up` is true if the round's primary or winner was this node.
    pub(crate) fn step(
        &mut self,
        group: &GroupRow,
        serving_until: Option<LocalTime>,
        has_given_up: bool,
        context: &mut PollContext<'_>,
    ) {
        let ttl = lease_ttl(group);
        let interval = ttl / PINGS_PER_TTL;
        if group.incumbent().is_some() {
            match silent_at(group, serving_until).filter(|at| *at > context.now) {
                Some(at) => context.look_at(at),
                None => context.ping_interval = Some(interval),
            }
        }
        // A winner gains no time by acquiring leases that it cannot keep.
        let has_resumed = group.phase == GroupPhase::Serving && group.lease.is_some();
        self.free_since.take_if(|(round, _)| *round != group.round || has_resumed);
        if group.lease.is_some() {
            return;
        }
        let (_, free_since) = *self.free_since.get_or_insert((group.round, context.now));
        let latency = context.latency.longest(ttl, context.now);
        let open_at = match &group.phase {
            GroupPhase::Electing => return,
            _ if has_given_up => free_since,
            GroupPhase::Elected(elect) if elect.session.is_none() => free_since,
            GroupPhase::Elected(_) => {
                free_since + ACQUIRE_TIMEOUT + ACQUIRE_ROUND_TRIPS * latency.min(ttl)
            }
            GroupPhase::Serving if group.incumbent().is_none() => free_since,
            // The primary may be serving without knowing of this replica.
            GroupPhase::Serving
                if group.replica(context.name).is_some_and(|own| own.is_joining) =>
            {
                return;
            }
            GroupPhase::Serving => {
                // After a stall, the incumbent gets as long to reconnect as the stall may have
                // lasted. A brief or early one thus adds little to a real failover.
                let stalls = context.latency.waits(ttl, context.now);
                let reconnected_at = stalls
                    .filter(|(_, length)| *length >= interval)
                    .map(|(end, length)| end.min(free_since) + ttl.min(length + interval))
                    .fold(free_since, LocalTime::max);
                // Clients are routed to a primary without a lease only if the ledger knows that
                // it has promises, and the primary cannot record that until it has a lease again.
                let serving_until = serving_until.filter(|_| group.is_served_on_promises());
                reconnected_at.max(serving_until.unwrap_or_default())
            }
        };
        if context.now < open_at {
            // The wait ends sooner if the ledger turns out to be quick again.
            context.awaited.push(SharedInput::Latency);
            if let Some(at) = context.latency.next_expiry(ttl, context.now) {
                context.wake_at(at);
            }
        }
        if context.session.is_some() && context.is_due(open_at) && context.can_call(&self.pacer) {
            let op = ReplicationOp::OpenElection {
                group: group.id,
                round: group.round,
                is_ledger_slow: is_too_slow(latency, ttl),
            };
            context.submit(&mut self.pacer, (), op);
        }
    }
}
