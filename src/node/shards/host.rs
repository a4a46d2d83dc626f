//! Interface to the host that keeps the data of the shards, and its options.

use std::time::Duration;

use crate::base::{Error, Result, json};
use crate::ledger::routes::ShardRun;
use crate::node::options::ttl_ms;
use crate::shards::{CopyProgress, LoadWeights, NodeLoad, ShardCopy, ShardOptions};

/// Host that keeps the data of shards and replicates them in its groups.
///
/// All calls come on threads `tenure-move`, with no lock of the library held. There is one call at a
/// time for each move, and one for each group; [`ShardHost::position`] and [`ShardHost::acked`] may
/// come beside them. [`crate::base::Status::Timeout`] means "not yet": the call comes again. After
/// any other error it comes again too, and after several of them a move is given up. A call may
/// come again after a crash, and has to do no harm then.
pub trait ShardHost: Send + Sync {
    /// Replicates a group from its leader, and drops what the leader's log lacks. Refuses offices
    /// below the highest one seen.
    ///
    /// # Errors
    /// As the host decides.
    fn follow(&self, group: &str, leader: &str, address: &str, epoch: u64) -> Result<()>;

    /// Prepares to lead: applies everything that was received, and returns once all members of
    /// [`super::Shards::acks`] have confirmed it. The gate opens then.
    ///
    /// # Errors
    /// As the host decides. With any error but `Timeout` another member is elected.
    fn lead(&self, group: &str, epoch: u64, timeout: Duration) -> Result<()>;

    /// Returns the last position of this leader's log. Positions never decrease.
    ///
    /// # Errors
    /// As the host decides.
    fn position(&self, group: &str) -> Result<u64>;

    /// Returns the position up to which a member has confirmed this leader's log over its present
    /// connection; 0 for a member that is not connected, or that is silent.
    ///
    /// # Errors
    /// As the host decides.
    fn acked(&self, group: &str, node: &str) -> Result<u64>;

    /// Begins to send the shards to the target, or resumes: all data, and then what is written.
    /// They replace what an earlier move may have left there.
    ///
    /// # Errors
    /// As the host decides.
    fn copy_begin(&self, copy: &ShardCopy) -> Result<()>;

    /// Returns the progress of a copy.
    ///
    /// # Errors
    /// As the host decides.
    fn copy_poll(&self, copy: &ShardCopy) -> Result<CopyProgress>;

    /// Returns once the target has everything up to `position`, on all members that have to confirm
    /// its writes. Nobody writes these shards meanwhile.
    ///
    /// # Errors
    /// As the host decides.
    fn copy_finish(&self, copy: &ShardCopy, position: u64, timeout: Duration) -> Result<()>;

    /// Lets go of what a copy uses here. Called once for each copy that has begun, also after its
    /// shards went to the target, whose data stay as they are.
    ///
    /// # Errors
    /// As the host decides.
    fn copy_cancel(&self, copy: &ShardCopy) -> Result<()>;

    /// Runs the requests again that met a frozen shard. Called at every member of the source's group. Each finds the shard open, away, or frozen
    /// once more.
    ///
    /// # Errors
    /// As the host decides.
    fn unpark(&self, shards: &[ShardRun]) -> Result<()>;

    /// Deletes the data of shards that the group does not own. What a move with a number above
    /// `upto` has brought stays.
    ///
    /// # Errors
    /// As the host decides.
    fn drop_shards(&self, group: &str, shards: &[ShardRun], upto: u64) -> Result<()>;

    /// Deletes all data of a group of which this node is no longer a member.
    ///
    /// # Errors
    /// As the host decides.
    fn drop_group(&self, group: &str) -> Result<()>;

    /// Returns the load of this node, by which shards are spread; `None` if it is not known. Called
    /// each [`ShardOptions::balance_ms`], beside other calls.
    ///
    /// # Errors
    /// As the host decides. The load reported before stays.
    fn load(&self) -> Result<Option<NodeLoad>> {
        Ok(None)
    }
}

impl ShardOptions {
    /// Reads options from a JSON object. Missing fields have their defaults, and empty text stands
    /// for no fields.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] with the field at fault.
    pub fn from_json(text: &str) -> Result<ShardOptions> {
        let options: ShardOptions = json::parse_options("options", text)?;
        options.check()?;
        Ok(options)
    }

    /// Checks the ranges of the options.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] with the field at fault.
    pub(super) fn check(&self) -> Result<()> {
        ttl_ms(self.office_ttl()).map_err(|e| Error::invalid("office_ttl_ms", e.message()))?;
        let zero = [
            ("copies", self.copies as u64),
            ("pause_ms", self.pause_ms),
            ("lag_ms", self.lag_ms),
            ("lead_ms", self.lead_ms),
            ("balance_ms", self.balance_ms),
            ("balance_moves", u64::from(self.balance_moves)),
        ];
        if let Some((name, _)) = zero.into_iter().find(|(_, value)| *value == 0) {
            return Err(Error::invalid(name, "has to be above 0"));
        }
        if !(0.0 < self.balance_end && self.balance_end <= self.balance_begin) {
            return Err(Error::invalid("balance_end", "has to be above 0, up to balance_begin"));
        }
        let LoadWeights { bytes, requests, cpu, count } = self.balance_weights;
        let weights = [bytes, requests, cpu, count];
        if !weights.iter().all(|w| *w >= 0.0) || !weights.iter().sum::<f32>().is_normal() {
            return Err(Error::invalid("balance_weights", "need numbers from 0, not all 0"));
        }
        Ok(())
    }

    pub(super) fn office_ttl(&self) -> Duration {
        Duration::from_millis(self.office_ttl_ms)
    }
}
