//! Per-client quotas, which stop one client from exhausting the ledger's limits.

use std::ops::{AddAssign, SubAssign};

use crate::base::mutant::mutant;
use crate::base::{Error, Result, Status};

use super::super::command::{Op, Request};
use super::super::params::Params;
use super::super::state::Ledger;
use super::table::AclTable;

/// `max_sessions` and `max_locks` are divided by this to give the amount that is reserved for the
/// cluster members' own sessions and locks. Clients cannot use that reserve.
const MEMBER_RESERVE_DIVISOR: u64 = 32;

/// The number of new sessions and locks that a request needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Demand {
    pub(crate) sessions: u64,
    pub(crate) locks: u64,
}

impl Demand {
    pub(crate) fn of(request: &Request) -> Demand {
        match &request.op {
            Op::OpenSession { .. } => Demand { sessions: 1, locks: 0 },
            Op::Acquire { .. } => Demand { sessions: 0, locks: 1 },
            Op::AcquireAll { keys, .. } => Demand { sessions: 0, locks: keys.len() as u64 },
            _ => Demand::default(),
        }
    }

    pub(crate) fn is_none(self) -> bool {
        self == Demand::default()
    }
}

impl AddAssign for Demand {
    fn add_assign(&mut self, other: Demand) {
        self.sessions += other.sessions;
        self.locks += other.locks;
    }
}

impl SubAssign for Demand {
    fn sub_assign(&mut self, other: Demand) {
        self.sessions -= other.sessions;
        self.locks -= other.locks;
    }
}

impl AclTable {
    /// Checks that `demand` fits within the client's quota and leaves the members' reserve intact.
    ///
    /// `all` is the demand of all clients' requests that are in flight (not yet applied), and `own`
    /// is this client's part of it. A client without a certificate is anonymous and has no
    /// individual quota.
    ///
    /// # Errors
    /// [`Status::Limit`], identifying the limit, its value and the client.
    pub(crate) fn check_quota(
        &self,
        ledger: &Ledger,
        client: Option<&str>,
        (all, own): (Demand, Demand),
        demand: Demand,
    ) -> Result<()> {
        let Params { max_sessions, max_locks, .. } = *ledger.params();
        let counts = ledger.counts();
        for (setting, used, requested, max) in [
            ("max_sessions", counts.sessions + all.sessions, demand.sessions, max_sessions),
            ("max_locks", counts.locks + all.locks, demand.locks, max_locks),
        ] {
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
        let Some(client) = client else { return Ok(()) };
        let (percent, usage) = (u64::from(self.quota(client)), ledger.usage(client));
        for (setting, used, requested, max) in [
            ("max_sessions", usage.sessions + own.sessions, demand.sessions, max_sessions),
            ("max_locks", usage.locks + own.locks, demand.locks, max_locks),
        ] {
            let quota = (max * percent / 100).max(1);
            if requested != 0 && used + requested > quota && !mutant!("quota-not-enforced") {
                return Err(Error::new(
                    Status::Limit,
                    format!(
                        "{setting}: client {client} is using {used} of its quota of {quota} \
                         ({percent}%); raise it with the ACL rule `{client} quota N%`"
                    ),
                ));
            }
        }
        Ok(())
    }
}
