//! Keeps a machine whose clock is ahead from claiming a job's tick.
//!
//! A claim blocks all earlier ticks of its job. A machine that boots hours ahead would therefore
//! stop the job everywhere until that time. A tick may lie in the future on purpose, and a wrong
//! clock is harmless with a tick that is due, so a claim is rejected only if both are ahead of
//! cluster time.

use jiff::Timestamp;

use super::convert::unexpected;
use super::once::AHEAD_MAX;
use crate::base::{Error, Result, SessionId, Status};
use crate::engine::{Engine, LedgerReader};
use crate::ledger::{Op, Outcome, Query, QueryResult, queries};

/// Checks a claim of `tick_ms` by a node whose clock showed `own_ms` before this call. Both are in
/// Unix ms.
pub(super) fn check(engine: &Engine, session: SessionId, tick_ms: i64, own_ms: i64) -> Result<()> {
    let is_ahead = |cluster_ms: &i64| {
        tick_ms.min(own_ms).saturating_sub(*cluster_ms) > AHEAD_MAX.as_millis() as i64
    };
    if !engine.needs_quorum() || read_cluster_ms(engine)?.filter(is_ahead).is_none() {
        return Ok(());
    }
    // Cluster time advances only with the log, so the cluster may just have been idle.
    match engine.execute_op(session, Op::RenewSession)? {
        Outcome::Renewed { .. } => {}
        other => return Err(unexpected(other)),
    }
    let Some(cluster_ms) = read_cluster_ms(engine)?.filter(is_ahead) else { return Ok(()) };
    let (own, cluster) = (utc(own_ms), utc(cluster_ms));
    let message = format!(
        "this machine's clock shows {own}, but the cluster's shows {cluster}, so the tick is not \
         due and was not claimed; correct the clock that is wrong"
    );
    Err(Error::new(Status::InvalidArgument, message))
}

/// Returns `None` if the members are too old to tell.
fn read_cluster_ms(engine: &Engine) -> Result<Option<i64>> {
    match engine.query(Query::LastIssued) {
        Ok(QueryResult::LastIssued(last)) => Ok(Some(last.unix_ms.cast_signed())),
        Ok(other) => Err(queries::unexpected(&other)),
        Err(error) if error.status() == Status::Unsupported => Ok(None),
        Err(error) => Err(error),
    }
}

fn utc(unix_ms: i64) -> String {
    Timestamp::from_millisecond(unix_ms).map_or_else(|_| unix_ms.to_string(), |t| format!("{t:.0}"))
}
