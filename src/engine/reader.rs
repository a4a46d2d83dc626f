//! Typed ledger queries, shared by all engines.

use crate::base::suggestions::did_you_mean;
use crate::base::{Key, Result, SessionId};
use crate::ledger::queries::{GateLeases, TypedQuery, unexpected};
use crate::ledger::schedules::{
    HistoryRecord, OrchQuery, OrchQueryResult, OrchestratorStatus, RunInfo, ScheduleInfo,
    StatusCursor,
};
use crate::ledger::{
    CampaignedLease, ClaimInfo, ClaimQuery, IssuedLeaseInfo, IssuedLeaseQuery, LedgerCounts,
    LockView, OldestHolder, PAGE_MAX, Query, QueryResult, SessionGrant, SessionInfo,
};

/// Read access to a ledger. An engine implements [`LedgerReader::query`], and the other methods
/// wrap `query`.
pub trait LedgerReader {
    /// Executes a query. In a cluster, reads are linearizable unless a method states otherwise.
    ///
    /// # Errors
    /// [`crate::base::Status::Closed`] or [`crate::base::Status::Poisoned`] if the engine has
    /// stopped, and [`crate::base::Status::Unavailable`] if a cluster has no reachable quorum.
    fn query(&self, query: Query) -> Result<QueryResult>;

    /// Executes a query that knows its result type.
    ///
    /// # Errors
    /// Same as [`LedgerReader::query`].
    fn read<Q: TypedQuery>(&self, query: Q) -> Result<Q::Output>
    where
        Self: Sized,
    {
        query.execute(|query| self.query(query))
    }

    /// Returns a lock with its holders and waiters, or `None` if it has no holder, waiter or
    /// lock-delay.
    ///
    /// # Errors
    /// Same as [`LedgerReader::query`].
    fn lock(&self, key: &Key) -> Result<Option<LockView>> {
        match self.query(Query::Lock(key.clone()))? {
            QueryResult::Lock(lock) => Ok(lock),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns a lock's oldest holder, or `None` if it is not held.
    ///
    /// # Errors
    /// Same as [`LedgerReader::query`].
    fn oldest_holder(&self, key: &Key) -> Result<Option<OldestHolder>> {
        match self.query(Query::Holder(key.clone()))? {
            QueryResult::Holder(holder) => Ok(holder),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns up to `limit` locks whose names start with `prefix` and sort after `after`, in byte
    /// order. Fewer than `limit` results means that there are no more. Like the other lists, the
    /// result is read in pages, and so is not a consistent snapshot.
    ///
    /// # Errors
    /// Same as [`LedgerReader::query`].
    fn locks(&self, prefix: &[u8], after: Option<&Key>, limit: usize) -> Result<Vec<LockView>> {
        let (mut locks, mut after) = (Vec::new(), after.cloned());
        while locks.len() < limit {
            let limit = PAGE_MAX.min((limit - locks.len()) as u64);
            match self.query(Query::Locks { prefix: prefix.to_vec(), after, limit })? {
                QueryResult::Locks(page, next) => {
                    locks.extend(page);
                    after = next;
                }
                other => return Err(unexpected(&other)),
            }
            if after.is_none() {
                break;
            }
        }
        Ok(locks)
    }

    /// Returns up to `limit` issued leases whose lease keys start with `prefix`, ordered by key.
    ///
    /// # Errors
    /// Same as [`LedgerReader::query`].
    fn issued_leases(&self, prefix: &[u8], limit: usize) -> Result<Vec<IssuedLeaseInfo>> {
        read_pages(
            u32::try_from(limit).unwrap_or(u32::MAX),
            |last: Option<&IssuedLeaseInfo>, limit| {
                let after = last.map(|lease| lease.lease_key.clone());
                let query =
                    IssuedLeaseQuery { prefix: prefix.to_vec(), limit: limit.into(), after };
                Ok(query.execute(|query| self.query(query))?.leases)
            },
        )
    }

    /// Returns the latest claim of each job whose name starts with `prefix`. The result has at most
    /// `limit` claims, ordered by job name.
    ///
    /// # Errors
    /// Same as [`LedgerReader::query`].
    fn claims(&self, prefix: &[u8], limit: usize) -> Result<Vec<ClaimInfo>> {
        read_pages(u32::try_from(limit).unwrap_or(u32::MAX), |last: Option<&ClaimInfo>, limit| {
            let after = last.map(|claim| claim.job.clone());
            let query = ClaimQuery { prefix: prefix.to_vec(), limit: limit.into(), after };
            Ok(query.execute(|query| self.query(query))?.claims)
        })
    }

    /// Returns up to `limit` leases for which gates campaign, ordered by key.
    ///
    /// # Errors
    /// Same as [`LedgerReader::query`].
    fn campaigned_leases(&self, limit: usize) -> Result<Vec<CampaignedLease>> {
        read_pages(
            u32::try_from(limit).unwrap_or(u32::MAX),
            |last: Option<&CampaignedLease>, limit| {
                let after = last.map(|lease| lease.lease_key.clone());
                GateLeases { after, limit: limit.into() }.execute(|query| self.query(query))
            },
        )
    }

    /// Returns a session's oldest [`PAGE_MAX`] grants, ordered by token.
    ///
    /// # Errors
    /// Same as [`LedgerReader::query`].
    fn held_by(&self, session: SessionId) -> Result<Vec<SessionGrant>> {
        match self.query(Query::Held { session, limit: PAGE_MAX })? {
            QueryResult::Held(held) => Ok(held),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the live sessions, ordered by ID.
    ///
    /// # Errors
    /// Same as [`LedgerReader::query`].
    fn sessions(&self) -> Result<Vec<SessionInfo>> {
        let (mut sessions, mut next) = (Vec::new(), Some(0));
        while let Some(start) = next {
            match self.query(Query::Sessions { start })? {
                QueryResult::Sessions(page, cursor) => {
                    sessions.extend(page);
                    next = cursor;
                }
                other => return Err(unexpected(&other)),
            }
        }
        sessions.sort_unstable_by_key(|session| session.id);
        Ok(sessions)
    }

    /// Returns the ledger's counters, such as the numbers of sessions and locks. A cluster member
    /// reads its local copy of the ledger, which may be stale.
    ///
    /// # Errors
    /// Same as [`LedgerReader::query`].
    fn counts(&self) -> Result<LedgerCounts> {
        match self.query(Query::Counts)? {
            QueryResult::Counts(counts) => Ok(counts),
            other => Err(unexpected(&other)),
        }
    }

    /// Executes an orchestrator query.
    ///
    /// # Errors
    /// Same as [`LedgerReader::query`].
    fn query_orchestrator(&self, query: OrchQuery) -> Result<OrchQueryResult> {
        query.execute(|query| self.query(query))
    }

    /// Returns up to `limit` schedules whose IDs sort after `after`, ordered by ID.
    ///
    /// # Errors
    /// Same as [`LedgerReader::query`].
    fn list_schedules(&self, after: &str, limit: u32) -> Result<Vec<ScheduleInfo>> {
        read_pages(limit, |last: Option<&ScheduleInfo>, limit| {
            let after = last.map_or(after, |last| &last.definition.id).to_owned();
            match self.query_orchestrator(OrchQuery::Schedules { after, limit })? {
                OrchQueryResult::Schedules(schedules) => Ok(schedules),
                other => Err(unexpected(&other)),
            }
        })
    }

    /// Returns the last `limit` history records of a schedule, oldest first. The result is empty if
    /// the schedule does not exist.
    ///
    /// # Errors
    /// Same as [`LedgerReader::query`].
    fn schedule_history(&self, id: &str, limit: u32) -> Result<Vec<HistoryRecord>> {
        match self.query_orchestrator(OrchQuery::History { schedule: id.to_owned(), limit })? {
            OrchQueryResult::History(records) => Ok(records),
            OrchQueryResult::NotFound => Ok(Vec::new()),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns up to `limit` active runs, ordered by ID.
    ///
    /// # Errors
    /// Same as [`LedgerReader::query`].
    fn active_runs(&self, limit: u32) -> Result<Vec<RunInfo>> {
        read_pages(limit, |last: Option<&RunInfo>, limit| {
            let after = last.map_or(0, |last| last.run);
            match self.query_orchestrator(OrchQuery::Runs { after, limit })? {
                OrchQueryResult::Runs(runs) => Ok(runs),
                other => Err(unexpected(&other)),
            }
        })
    }

    /// Returns the cluster-wide status of the orchestrator. Its pages are read one after the other.
    ///
    /// # Errors
    /// Same as [`LedgerReader::query`].
    fn orchestrator_status(&self) -> Result<OrchestratorStatus> {
        let read = |from| match self.query_orchestrator(OrchQuery::Status(from))? {
            OrchQueryResult::Status(page) => Ok(*page),
            other => Err(unexpected(&other)),
        };
        let mut status = read(StatusCursor::Start)?;
        while let Some(from) = status.next.take() {
            status.append(read(from)?);
        }
        Ok(status)
    }

    /// Returns a "did you mean" hint for an unknown schedule ID, or an empty string if none of the
    /// first 200 schedules has a similar ID.
    fn similar_schedule(&self, id: &str) -> String {
        let first = self.list_schedules("", 200).unwrap_or_default();
        did_you_mean(id, first.iter().map(|schedule| schedule.definition.id.as_str()))
    }
}

/// Reads up to `limit` rows. `read` gets the last row so far, and the number that is still wanted.
fn read_pages<T>(limit: u32, read: impl Fn(Option<&T>, u32) -> Result<Vec<T>>) -> Result<Vec<T>> {
    let mut rows = Vec::new();
    while rows.len() < limit as usize {
        let page = read(rows.last(), limit - rows.len() as u32)?;
        if page.is_empty() {
            break;
        }
        rows.extend(page);
    }
    Ok(rows)
}
