//! The callbacks that a host database implements, and validation of `ReplicationOptions`.

use std::sync::Arc;

use crate::base::{Error, Result, Status, json};
use crate::ledger::replication::{ReplicationMode, ShardRange};
use crate::replication::{
    CopyOutcome, CopyProgress, HostReport, LoadWeights, NodeLoad, ReplicaOptions,
    ReplicationOptions, ShardCopy, Upstream,
};

/// A database that replicates its own log. These three callbacks are all that automatic failover
/// needs. A host with a single log can ignore their `group` argument.
///
/// **A process must start detached**: it neither serves nor accepts records until `follow` or
/// `promote` is called.
///
/// Callbacks run on `tenure-replica` threads, with no library lock held, and never before `start`.
/// There is one exception: [`super::Shards::read_index_respond`] calls `position` on its caller's
/// thread. For one group, `follow` and `promote` never overlap. `position` may run concurrently
/// with any callback. Callbacks must be idempotent, because they are retried.
///
/// Any callback may return [`Status::Again`] to mean "not ready yet". The callback is then called
/// again after 0.5 to 50 ms. The call fails if the host is still not ready after
/// `callback_timeout`. Any error other than `Again` is logged and shown in the status. A failed
/// call is retried after a backoff, unless the callback's documentation says otherwise.
///
/// A callback that has not returned within `callback_timeout` is also logged and shown as an error,
/// but is not retried until it returns. A late result of `position`, `promote`, `copy_begin`,
/// `copy_poll` or `copy_finish` is discarded, and the call counts as failed. A late result of any
/// other callback is accepted.
pub trait ReplicaHost: Send + Sync {
    /// Returns the replication modes that the host supports. `sync` mode requires a primary that
    /// passes its replicas' confirmations to [`super::Replica::confirmed`]. The host cannot join a
    /// group of another mode. Called once, on the thread that opens the replica.
    fn modes(&self) -> Vec<ReplicationMode>;

    /// Returns the end of the local log: the epoch of its last record, and an offset that increases
    /// with every record. Offsets must be comparable between the replicas. Store the epoch where
    /// clients cannot delete it, and replicate it with the log.
    ///
    /// The position must cover every write that this node has acknowledged to a client or confirmed
    /// to the primary. In an `fsync` group, the position must cover only what has been persisted.
    /// This callback must be cheap: it runs at no fixed rate, and very often during a switchover.
    ///
    /// On a [`ShardHost`] that belongs to no group, `group` is empty. In that case, return
    /// [`crate::replication::ReplicaPosition::Empty`] only if a group may overwrite its data.
    ///
    /// # Errors
    /// Return an error if the storage cannot serve requests. A primary is replaced once this
    /// callback has been failing for the group's `failure_timeout`.
    fn position(&self, group: &str) -> Result<HostReport>;

    /// Starts replicating from `primary`, and discards the local records that the primary does not
    /// have. The callback need not wait for the connection to be established. `epoch` is the
    /// primary's epoch.
    ///
    /// If `primary` is `None`, the host *detaches*: it stops accepting and serving log records.
    /// Once the host has detached, its position must not change, and it must not confirm any
    /// record.
    ///
    /// # Errors
    /// The host may return any error. The replica takes no part in an election until it has
    /// detached.
    fn follow(&self, group: &str, primary: Option<&Upstream>, epoch: u64) -> Result<()>;

    /// Makes the host the primary: it stops following, applies all received records, writes a
    /// record in `epoch` and starts serving replicas. That write needs no permit: the gate opens
    /// only after this callback has succeeded. From then on, `position` must return a position in
    /// `epoch`. Do not wait for replicas: they start following only after the promotion.
    ///
    /// # Errors
    /// After any error but [`Status::Again`], this node steps down and another replica can be
    /// elected.
    fn promote(&self, group: &str, epoch: u64) -> Result<()>;
}

/// A database that can also migrate shards between groups. The rules of [`ReplicaHost`] apply.
///
/// The calls for one migration never overlap, but they may run concurrently with any other
/// callback. Repeated errors of `copy_begin` or `copy_poll` abort the migration.
pub trait ShardHost: ReplicaHost {
    /// Starts or resumes copying shards to the target: first the existing data, then new writes.
    /// The copy must replace any data that the target already has for these shards.
    ///
    /// # Errors
    /// Defined by the host.
    fn copy_begin(&self, copy: &ShardCopy) -> Result<()>;

    /// Returns the progress of a copy.
    ///
    /// # Errors
    /// After any error but [`Status::Again`], `copy_begin` is called again.
    fn copy_poll(&self, copy: &ShardCopy) -> Result<CopyProgress>;

    /// Succeeds once the target has confirmed all writes to the shards up to `offset` in the
    /// source's log. The target confirms a batch after [`super::CopyPermit::finish_at`] has
    /// returned `Held`. Writes to the shards are paused during this call, so send any remaining
    /// writes immediately.
    ///
    /// # Errors
    /// Return [`Status::Again`] until the target has confirmed the writes. Any other error abandons
    /// this cutover attempt.
    fn copy_finish(&self, copy: &ShardCopy, offset: u64) -> Result<()>;

    /// Stops sending, and releases the source's resources for a copy. Whatever the outcome, the
    /// library takes care of deleting data on either side.
    ///
    /// # Errors
    /// Defined by the host.
    fn copy_end(&self, copy: &ShardCopy, outcome: CopyOutcome) -> Result<()>;

    /// Deletes the data of shards that the group does not own. Called on the primary, which must
    /// replicate the deletion through the group's log. No migration writes to these shards during
    /// the call.
    ///
    /// # Errors
    /// Defined by the host.
    fn drop_shards(&self, group: &str, shards: &[ShardRange]) -> Result<()>;

    /// Deletes all data of a group that no longer has a replica on this node. The host has already
    /// detached from that group.
    ///
    /// # Errors
    /// Defined by the host.
    fn drop_group(&self, group: &str) -> Result<()>;

    /// Returns this node's load for the rebalancer; `None` if unknown. Called every
    /// [`ReplicationOptions::balance_interval`], concurrently with other calls.
    ///
    /// # Errors
    /// After any error, the previous load report remains in effect.
    fn load(&self) -> Result<Option<NodeLoad>> {
        Ok(None)
    }
}

/// The host of a node's replicas.
pub(super) enum HostKind {
    /// A host for one group, which owns no shards.
    Replica {
        group: String,
        host: Arc<dyn ReplicaHost>,
    },
    Shards(Arc<dyn ShardHost>),
}

impl HostKind {
    pub(super) fn replica(&self) -> &dyn ReplicaHost {
        match self {
            HostKind::Replica { host, .. } => &**host,
            HostKind::Shards(host) => &**host,
        }
    }

    pub(super) fn shards(&self) -> Result<&dyn ShardHost> {
        match self {
            HostKind::Replica { .. } => Err(Error::new(
                Status::Unsupported,
                "cannot store shards: the host was opened as a single-group replica, not as a \
                 shard host",
            )),
            HostKind::Shards(host) => Ok(&**host),
        }
    }

    /// Returns the only group that the host can join; `None` if it can join any.
    pub(super) fn only_group(&self) -> Option<&str> {
        match self {
            HostKind::Replica { group, .. } => Some(group),
            HostKind::Shards(_) => None,
        }
    }
}

impl ReplicaOptions {
    /// Parses options like [`ReplicationOptions::from_json`].
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`], naming the invalid field.
    pub fn from_json(text: &str) -> Result<ReplicaOptions> {
        json::parse_options("options", text)
    }
}

impl ReplicationOptions {
    /// Parses options from a JSON object. Missing fields take their defaults, and empty input is
    /// treated as an empty object.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`], naming the invalid field.
    pub fn from_json(text: &str) -> Result<ReplicationOptions> {
        let options: ReplicationOptions = json::parse_options("options", text)?;
        options.check()?;
        Ok(options)
    }

    /// Checks that the options are in range.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`], naming the invalid field.
    pub(super) fn check(&self) -> Result<()> {
        let zero = [
            ("copies", self.copies == 0),
            ("max_groups", self.max_groups == Some(0)),
            ("max_ranges", self.max_ranges == Some(0)),
            ("pause_ms", self.pause.is_zero()),
            ("callback_timeout_ms", self.callback_timeout.is_zero()),
            ("balance_ms", self.balance_interval.is_zero()),
            ("balance_max_migrations", self.balance_max_migrations == 0),
        ];
        if let Some((name, _)) = zero.into_iter().find(|(_, is_zero)| *is_zero) {
            return Err(Error::invalid(name, "must be greater than 0"));
        }
        // The driver multiplies these and adds them to timestamps.
        let durations = [
            ("pause_ms", self.pause),
            ("pause_max_ms", self.pause_max),
            ("unreachable_ms", self.unreachable),
            ("callback_timeout_ms", self.callback_timeout),
            ("balance_ms", self.balance_interval),
        ];
        if let Some((name, _)) =
            durations.into_iter().find(|(_, time)| time.as_millis() > u32::MAX.into())
        {
            return Err(Error::invalid(name, format_args!("must be at most {}", u32::MAX)));
        }
        if !(0.0 < self.balance_stop && self.balance_stop <= self.balance_start) {
            return Err(Error::invalid(
                "balance_stop",
                "must be greater than 0 and at most balance_start",
            ));
        }
        let LoadWeights { bytes, requests, cpu, count } = self.balance_weights;
        let weights = [bytes, requests, cpu, count];
        if !weights.iter().all(|w| *w >= 0.0) || !weights.iter().sum::<f32>().is_normal() {
            return Err(Error::invalid("balance_weights", "must be non-negative and not all 0"));
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn durations_that_could_overflow_are_rejected() {
        for name in
            ["pause_ms", "pause_max_ms", "unreachable_ms", "callback_timeout_ms", "balance_ms"]
        {
            let parse = |ms: u64| ReplicationOptions::from_json(&format!(r#"{{"{name}": {ms}}}"#));
            parse(u32::MAX.into()).unwrap();
            let error = parse(u64::from(u32::MAX) + 1).unwrap_err();
            assert!(error.message().contains(name), "{error}");
        }
    }
}
