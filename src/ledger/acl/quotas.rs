//! Per-client quotas for sessions, locks and wait queues, enforced by the member that receives a
//! request, and again by the leader, which sees the requests of all members. [`super::charges`]
//! covers the ledger's other tables.

use std::fmt::Display;

use crate::base::{Error, Key, Result, Status};

use super::super::catalog::CatalogOp;
use super::super::command::{Op, Request};
use super::super::components::ComponentOp;
use super::super::locks::{LOCK_BYTES, request_bytes};
use super::super::params::Params;
use super::super::replication::ReplicationOp;
use super::super::schedules::OrchOp;
use super::super::state::Ledger;
use super::charges::Resource;
use super::op::Caller;
use super::table::{AclTable, Permission};

/// 1/32 of `max_sessions` and of `max_locks` is reserved for the cluster members' own sessions and
/// locks. Clients cannot use that reserve.
const MEMBER_RESERVE_DIVISOR: u64 = 32;
/// The limit on the bytes of locks follows `max_locks`, but is at least this high.
const LOCK_BYTES_FLOOR: u64 = 64 << 20;

/// Returns how much of `limit` a client with a quota of `percent` may use; at least 1.
pub(crate) fn quota_of(limit: u64, percent: u32) -> u64 {
    (limit.saturating_mul(percent.into()) / 100).max(1)
}

/// Checks that `used + requested` fits within the client's quota, which is `percent` percent of
/// `limit`.
///
/// # Errors
/// [`Status::Limit`], identifying the resource, the quota and the client.
pub(crate) fn check_quota_of(
    (resource, limit): (impl Display, u64),
    (client, percent): (&str, u32),
    used: u64,
    requested: u64,
) -> Result<()> {
    if requested == 0 || used + requested <= quota_of(limit, percent) {
        return Ok(());
    }
    Err(quota_error((resource, limit), (client, percent), used))
}

fn quota_error(
    (resource, limit): (impl Display, u64),
    (client, percent): (&str, u32),
    used: u64,
) -> Error {
    let quota = quota_of(limit, percent);
    let message = format!(
        "{resource}: client {client} is using {used} of its quota of {quota}; the quota is \
         {percent}% of the limit of {limit}; raise it with the ACL rule `{client} quota N%`"
    );
    Error::new(Status::Limit, message)
}

impl Caller {
    /// Returns the error for this client's [`super::super::Rejection::Quota`].
    pub(crate) fn quota_error(&self, resource: Resource, used: u64) -> Error {
        let client = (self.name.as_deref().unwrap_or_default(), self.quota_percent);
        quota_error((resource.as_str(), resource.limit()), client, used)
    }
}

/// The sessions and locks that a request may add.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Demand {
    pub(crate) sessions: u64,
    pub(crate) locks: u64,
    pub(crate) lock_bytes: u64,
}

impl Demand {
    fn of(request: &Request) -> Demand {
        let (keys, spec, wait_ms) = match &request.op {
            Op::OpenSession { .. } => return Demand { sessions: 1, ..Demand::default() },
            Op::Annotate { metadata, .. } => {
                return Demand { lock_bytes: metadata.len() as u64, ..Demand::default() };
            }
            Op::Acquire { key, spec, wait_ms, .. } => (std::slice::from_ref(key), spec, wait_ms),
            Op::AcquireAll { keys, spec, wait_ms, .. } => (keys.as_slice(), spec, wait_ms),
            _ => return Demand::default(),
        };
        let bytes = |key| request_bytes(key, &spec.metadata, matches!(wait_ms, Some(1..)));
        Demand { sessions: 0, locks: keys.len() as u64, lock_bytes: keys.iter().map(bytes).sum() }
    }

    /// Returns what exists, given the number of grants, waiters and lock-delays.
    fn existing(sessions: u64, locks: u64, extra_bytes: u64) -> Demand {
        Demand { sessions, locks, lock_bytes: locks * LOCK_BYTES + extra_bytes }
    }

    fn amounts(self) -> [u64; 3] {
        [self.sessions, self.locks, self.lock_bytes]
    }

    pub(crate) fn is_none(self) -> bool {
        self == Demand::default()
    }
}

impl AclTable {
    /// Returns the limits that the ledger must enforce when it applies a client's operation, or
    /// `None` if there are none.
    pub(crate) fn caller(&self, client: Option<&str>, op: &Op) -> Option<Caller> {
        let Op::Component(op) = op else { return None };
        // A later ACL must be able to tell an anonymous server or worker from a member.
        let is_join = matches!(
            op,
            ComponentOp::Replication(ReplicationOp::Join { .. })
                | ComponentOp::Schedules(OrchOp::Join { .. } | OrchOp::Time { .. })
        );
        if client.is_none() && self.allows_all() && !is_join {
            return None;
        }
        let is_commit = matches!(op, ComponentOp::Catalog(CatalogOp::Commit { .. }));
        let ddl_prefixes = is_commit.then(|| self.prefixes(client, Permission::Ddl));
        Some(Caller {
            name: client.map(str::to_owned),
            quota_percent: client.map_or(100, |client| self.quota(client)),
            ddl_prefixes: ddl_prefixes.into_iter().flatten().map(str::to_owned).collect(),
        })
    }

    /// Checks that the client's quota allows one more waiter in the wait queue of `key`. `pending`
    /// is the number of the client's requests in flight that may join that queue.
    ///
    /// # Errors
    /// [`Status::Limit`], identifying the lock, the quota and the client.
    pub(crate) fn check_wait_quota(
        &self,
        ledger: &Ledger,
        client: &str,
        key: &Key,
        pending: u64,
    ) -> Result<()> {
        let (limit, percent) = (u64::from(ledger.params().max_waiters_per_key), self.quota(client));
        // If the whole queue is shorter than the quota, the client cannot exceed the quota. In that
        // usual case, there is no need to count the client's own waiters.
        if ledger.queue_length(key) + pending < quota_of(limit, percent) {
            return Ok(());
        }
        let used = ledger.waiters_named(key, client) + pending;
        let resource = format_args!("max_waiters_per_key of lock {key}");
        check_quota_of((resource, limit), (client, percent), used, 1)
    }

    /// Checks that a request fits within the client's quota and leaves the members' reserve
    /// intact. Returns the demand that the caller must count as pending.
    ///
    /// `all` is the demand of all clients' requests that are in flight (not yet applied), and `own`
    /// is this client's part of `all`. A client without a certificate is anonymous and has no
    /// individual quota.
    ///
    /// # Errors
    /// [`Status::Limit`], identifying the limit, its value and the client.
    pub(crate) fn check_quota(
        &self,
        ledger: &Ledger,
        client: Option<&str>,
        (all, own): (Demand, Demand),
        request: &Request,
    ) -> Result<Demand> {
        let demand = Demand::of(request);
        let is_retry = !demand.is_none() && ledger.is_retry(request);
        // A repeated sequence number is never applied. A repeated secret does open a session if a
        // queued operation ends the old one first, so that request stays pending as a new session.
        if demand.is_none() || is_retry && demand.sessions == 0 {
            return Ok(Demand::default());
        }
        let replaced = u64::from(is_retry);
        let Params { max_sessions, max_locks, .. } = *ledger.params();
        let max_bytes = max_locks.saturating_mul(LOCK_BYTES).max(LOCK_BYTES_FLOOR);
        let limits = [
            ("max_sessions", max_sessions),
            ("max_locks", max_locks),
            ("bytes in locks, which follow max_locks", max_bytes),
        ];
        let rows = |existing: Demand, pending: Demand| {
            let (existing, pending) = (existing.amounts(), pending.amounts());
            (0..limits.len())
                .map(move |n| (limits[n], existing[n] + pending[n], demand.amounts()[n]))
        };
        let (counts, names) = (ledger.counts(), &ledger.sessions.names);
        let locks = counts.locks + names.delays;
        let existing = Demand::existing(counts.sessions - replaced, locks, names.extra_bytes);
        for ((setting, max), used, requested) in rows(existing, all) {
            let client_limit = max - max / MEMBER_RESERVE_DIVISOR;
            if requested != 0 && used + requested > client_limit {
                return Err(Error::new(
                    Status::Limit,
                    format!(
                        "{setting}: limit of {client_limit} reached for all clients together; the \
                         remaining capacity is reserved for cluster members"
                    ),
                ));
            }
        }
        let Some(client) = client else { return Ok(demand) };
        let (counts, client) = (names.counts(client), (client, self.quota(client)));
        let (sessions, locks) =
            (counts.sessions.saturating_sub(replaced), counts.records + counts.delays);
        rows(Demand::existing(sessions, locks, counts.extra_bytes), own).try_for_each(
            |(limit, used, requested)| check_quota_of(limit, client, used, requested),
        )?;
        Ok(demand)
    }
}
