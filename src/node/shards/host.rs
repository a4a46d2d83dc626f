//! The callbacks that a host database implements to store shards, and validation of its options.
//!
//! A *group* is a set of replicas that store the same shards. A *migration* copies shards from a
//! source group to a target group, and its *cutover* transfers their ownership. Just before the
//! cutover the shards are *fenced*: the host *parks* new writes to them, which means that it holds
//! them for a later retry. A *position* is an offset in the host's own replication log.

use std::time::Duration;

use crate::base::{Error, Result, json};
use crate::ledger::routes::ShardRange;
use crate::node::options::ttl_ms;
use crate::shards::{CopyProgress, LoadWeights, NodeLoad, ShardCopy, ShardOptions};

/// A database that stores shards and replicates them within their groups.
///
/// Callbacks run on the `tenure-migrate` threads, with no library lock held.
/// [`super::Shards::read_index_respond`] also calls [`ShardHost::position`] on its caller's thread.
///
/// Calls are serialized per migration and per group, with two exceptions. [`ShardHost::position`],
/// [`ShardHost::acked`] and [`ShardHost::drop_shards`] may run concurrently with other calls. A
/// call that overruns its `timeout` by a second counts as failed, and the next call does not wait
/// for it.
///
/// [`crate::base::Status::Timeout`] means "not yet", and the call is retried. Other errors are
/// retried too, but repeated errors abort a migration. Callbacks must be idempotent: they may be
/// retried after a crash.
pub trait ShardHost: Send + Sync {
    /// Starts replicating a group from `primary`, and discards log entries that the
    /// primary does not have. Must reject an epoch below the highest one seen.
    ///
    /// # Errors
    /// Any error; the call is retried.
    fn follow(&self, group: &str, primary: &str, address: &str, epoch: u64) -> Result<()>;

    /// Prepares this replica to become primary. Applies all received log entries, and returns once
    /// every replica in [`super::Shards::acks`] has acknowledged them. The group's gate then opens.
    ///
    /// # Errors
    /// `Timeout` if not ready yet; the call is retried. Any other error releases the lease, so that
    /// another replica can be elected.
    fn lead(&self, group: &str, epoch: u64, timeout: Duration) -> Result<()>;

    /// Returns the last position in this primary's log. Positions must never decrease.
    ///
    /// # Errors
    /// Defined by the host.
    fn position(&self, group: &str) -> Result<u64>;

    /// Returns the position up to which a replica has acknowledged this primary's log on its
    /// current connection; 0 if the replica is disconnected or unresponsive.
    ///
    /// # Errors
    /// Any error is treated as position 0.
    fn acked(&self, group: &str, node: &str) -> Result<u64>;

    /// Starts or resumes copying shards to the target: first the existing data, then new writes.
    /// The copy replaces any data that an earlier migration left on the target.
    ///
    /// # Errors
    /// Defined by the host.
    fn copy_begin(&self, copy: &ShardCopy) -> Result<()>;

    /// Returns the progress of a copy.
    ///
    /// # Errors
    /// Defined by the host.
    fn copy_poll(&self, copy: &ShardCopy) -> Result<CopyProgress>;

    /// Waits until the target has all writes up to `position`, on every replica that must
    /// acknowledge the target's writes. The shards are fenced during this call.
    ///
    /// # Errors
    /// Any error abandons this cutover attempt.
    fn copy_finish(&self, copy: &ShardCopy, position: u64, timeout: Duration) -> Result<()>;

    /// Releases the source's resources for a copy. Called when a started copy is no longer needed,
    /// including after a successful cutover, so it must not delete data on the target.
    ///
    /// # Errors
    /// Any error; the call is retried.
    fn copy_cancel(&self, copy: &ShardCopy) -> Result<()>;

    /// Retries the requests that were parked because a migration had fenced these shards. Called on
    /// every replica of the source group. A retried request may find its shard open, owned by
    /// another group, or fenced again.
    ///
    /// # Errors
    /// Any error; the call is retried.
    fn unpark(&self, shards: &[ShardRange]) -> Result<()>;

    /// Deletes the data of shards that the group does not own. Must keep data copied by a migration
    /// whose ID is above `upto`, because such a later migration may be moving the shards to this
    /// group.
    ///
    /// # Errors
    /// Any error; the call is retried.
    fn drop_shards(&self, group: &str, shards: &[ShardRange], upto: u64) -> Result<()>;

    /// Deletes all data of a group that no longer has a replica on this node.
    ///
    /// # Errors
    /// Any error; the call is retried.
    fn drop_group(&self, group: &str) -> Result<()>;

    /// Returns this node's load for the rebalancer; `None` if unknown. Called every
    /// [`ShardOptions::balance_ms`], concurrently with other calls.
    ///
    /// # Errors
    /// After any error, the previous load report remains in effect.
    fn load(&self) -> Result<Option<NodeLoad>> {
        Ok(None)
    }
}

impl ShardOptions {
    /// Parses options from a JSON object. Missing fields take their defaults, and empty input is
    /// treated as an empty object.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`], naming the invalid field.
    pub fn from_json(text: &str) -> Result<ShardOptions> {
        let options: ShardOptions = json::parse_options("options", text)?;
        options.check()?;
        Ok(options)
    }

    /// Checks that the options are in range.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`], naming the invalid field.
    pub(super) fn check(&self) -> Result<()> {
        ttl_ms(self.lease_ttl()).map_err(|e| Error::invalid("lease_ttl_ms", e.message()))?;
        let zero = [
            ("copies", self.copies as u64),
            ("pause_ms", self.pause_ms),
            ("lag_ms", self.lag_ms),
            ("lead_ms", self.lead_ms),
            ("balance_ms", self.balance_ms),
            ("balance_max_migrations", u64::from(self.balance_max_migrations)),
        ];
        if let Some((name, _)) = zero.into_iter().find(|(_, value)| *value == 0) {
            return Err(Error::invalid(name, "must be greater than 0"));
        }
        // The shard driver converts these to microseconds and adds them to timestamps.
        let durations = [
            ("pause_ms", self.pause_ms),
            ("pause_max_ms", self.pause_max_ms),
            ("unreachable_ms", self.unreachable_ms),
            ("lag_ms", self.lag_ms),
            ("lead_ms", self.lead_ms),
            ("balance_ms", self.balance_ms),
        ];
        if let Some((name, _)) = durations.into_iter().find(|(_, ms)| *ms > u64::from(u32::MAX)) {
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

    pub(super) fn lease_ttl(&self) -> Duration {
        Duration::from_millis(self.lease_ttl_ms)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn durations_that_could_overflow_are_rejected() {
        for name in
            ["pause_ms", "pause_max_ms", "unreachable_ms", "lag_ms", "lead_ms", "balance_ms"]
        {
            let parse = |ms: u64| ShardOptions::from_json(&format!(r#"{{"{name}": {ms}}}"#));
            parse(u32::MAX.into()).unwrap();
            let error = parse(u64::from(u32::MAX) + 1).unwrap_err();
            assert!(error.message().contains(name), "{error}");
        }
    }
}
