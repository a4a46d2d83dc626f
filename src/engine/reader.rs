//! Typed reads of a ledger, written once for all engines.

use crate::base::suggestions::did_you_mean;
use crate::base::{Error, Key, Result, SessionId, Status};
use crate::ledger::schedules::{
    HistoryRecord, OrchQuery, OrchQueryResult, OrchestratorStatus, RunInfo, ScheduleInfo,
};
use crate::ledger::{
    ClaimInfo, ClaimQuery, ComponentQuery, ComponentResult, LedgerCounts, LockView, OfficeQuery,
    PAGE_MAX, PromiseInfo, Query, QueryResult, RightsQuery, RightsQueryResult, SessionGrant,
    SessionInfo,
};

/// Reads of a ledger. An engine answers [`LedgerReader::query`]; the other methods follow from it.
///
/// All methods fail with [`Status::Closed`] or [`Status::Poisoned`] once the engine has ended. In
/// a cluster the results are at least as new as the call, and the methods fail with
/// [`Status::Unavailable`] when no majority answers.
pub trait LedgerReader {
    /// Answers a query.
    ///
    /// # Errors
    /// As said of all methods.
    fn query(&self, query: Query) -> Result<QueryResult>;

    /// Returns a lock with its holders and waiters; `None` when it has neither and no lock-delay.
    ///
    /// # Errors
    /// As said of all methods.
    fn lock(&self, key: &Key) -> Result<Option<LockView>> {
        match self.query(Query::Lock(key.clone()))? {
            QueryResult::Lock(lock) => Ok(lock),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the locks whose names begin with `prefix` and sort after `after`, ordered by the
    /// bytes of their names, at most `limit` of them. If fewer come, there are no more.
    ///
    /// # Errors
    /// As said of all methods.
    fn locks(&self, prefix: &[u8], after: Option<&Key>, limit: usize) -> Result<Vec<LockView>> {
        let (prefix, after) = (prefix.to_vec(), after.cloned());
        match self.query(Query::Locks { prefix, after, limit: limit as u64 })? {
            QueryResult::Locks(locks) => Ok(locks),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the offices whose names begin with `prefix`, with the promises made to their
    /// holders; ordered by name, at most `limit` of them.
    ///
    /// # Errors
    /// As said of all methods.
    fn promises(&self, prefix: &[u8], limit: usize) -> Result<Vec<PromiseInfo>> {
        let query = OfficeQuery { prefix: prefix.to_vec(), limit: limit as u64 };
        match self.query(Query::Component(ComponentQuery::Offices(query)))? {
            QueryResult::Component(ComponentResult::Offices(promises)) => Ok(promises),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the last claims of the jobs whose names begin with `prefix`; ordered by name, at
    /// most `limit` of them.
    ///
    /// # Errors
    /// As said of all methods.
    fn claims(&self, prefix: &[u8], limit: usize) -> Result<Vec<ClaimInfo>> {
        let query = ClaimQuery { prefix: prefix.to_vec(), limit: limit as u64 };
        match self.query(Query::Component(ComponentQuery::Claims(query)))? {
            QueryResult::Component(ComponentResult::Claims(claims)) => Ok(claims),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the oldest [`PAGE_MAX`] grants of a session, ordered by token.
    ///
    /// # Errors
    /// As said of all methods.
    fn held_by(&self, session: SessionId) -> Result<Vec<SessionGrant>> {
        match self.query(Query::Held { session, limit: PAGE_MAX })? {
            QueryResult::Held(held) => Ok(held),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the living sessions, ordered by number.
    ///
    /// # Errors
    /// As said of all methods.
    fn sessions(&self) -> Result<Vec<SessionInfo>> {
        match self.query(Query::Sessions)? {
            QueryResult::Sessions(sessions) => Ok(sessions),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the counts of the ledger. A member of a cluster answers from what it has applied.
    ///
    /// # Errors
    /// As said of all methods.
    fn counts(&self) -> Result<LedgerCounts> {
        match self.query(Query::Counts)? {
            QueryResult::Counts(counts) => Ok(counts),
            other => Err(unexpected(&other)),
        }
    }

    /// Answers a query about the orchestrator.
    ///
    /// # Errors
    /// As said of all methods.
    fn ask(&self, query: OrchQuery) -> Result<OrchQueryResult> {
        match self.query(Query::Component(ComponentQuery::Schedules(query)))? {
            QueryResult::Component(ComponentResult::Schedules(result)) => Ok(result),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns at most `limit` schedules whose IDs sort after `after`, ordered by ID.
    ///
    /// # Errors
    /// As said of all methods.
    fn list_schedules(&self, after: &str, limit: u32) -> Result<Vec<ScheduleInfo>> {
        match self.ask(OrchQuery::Schedules { after: after.to_owned(), limit })? {
            OrchQueryResult::Schedules(schedules) => Ok(schedules),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the last `limit` history records of a schedule, oldest first; none if the schedule
    /// does not exist.
    ///
    /// # Errors
    /// As said of all methods.
    fn schedule_history(&self, id: &str, limit: u32) -> Result<Vec<HistoryRecord>> {
        match self.ask(OrchQuery::History { schedule: id.to_owned(), limit })? {
            OrchQueryResult::History(records) => Ok(records),
            OrchQueryResult::NotFound => Ok(Vec::new()),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns at most `limit` active runs, ordered by ID.
    ///
    /// # Errors
    /// As said of all methods.
    fn active_runs(&self, limit: u32) -> Result<Vec<RunInfo>> {
        match self.ask(OrchQuery::Runs { limit })? {
            OrchQueryResult::Runs(runs) => Ok(runs),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the cluster-wide status of the orchestrator.
    ///
    /// # Errors
    /// As said of all methods.
    fn orchestrator_status(&self) -> Result<OrchestratorStatus> {
        match self.ask(OrchQuery::Status)? {
            OrchQueryResult::Status(status) => Ok(*status),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns a hint at a schedule with an id similar to one that does not exist. Empty if none of the
    /// first 200 has one.
    fn similar_schedule(&self, id: &str) -> String {
        let first = self.list_schedules("", 200).unwrap_or_default();
        did_you_mean(id, first.iter().map(|found| found.definition.id.as_str()))
    }

    /// Answers a query about the rights of clients.
    ///
    /// # Errors
    /// As said of all methods.
    fn rights(&self, query: RightsQuery) -> Result<RightsQueryResult> {
        match self.query(Query::Component(ComponentQuery::Rights(query)))? {
            QueryResult::Component(ComponentResult::Rights(result)) => Ok(result),
            other => Err(unexpected(&other)),
        }
    }
}

fn unexpected(result: &impl std::fmt::Debug) -> Error {
    Error::new(Status::Internal, format!("the answer belongs to another query: {result:?}"))
}
