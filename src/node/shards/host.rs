//! Interface to the host that keeps the data of the shards, and its options.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::{Error, Result, json};
use crate::ledger::routes::ShardRun;
use crate::node::options::ttl_ms;
use crate::shards::{
    BalanceOptions, CopyProgress, DriverOptions, LoadWeights, NodeLoad, ShardCopy,
};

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

/// Options of a node that keeps shards.
#[derive(Clone, Debug, serde::Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ShardOptions {
    /// Address at which clients of the host reach it. Other nodes replicate from there too.
    pub address: String,
    /// Labels. Members of a group are put into different values of `zone`.
    pub labels: BTreeMap<String, String>,
    /// Share of the load that the node can take, in thousandths of an ordinary node.
    pub weight: u32,
    /// Most groups of which the node can be a member; 0 for any number.
    pub room: u32,
    /// Groups whose data the host has from before. They are deleted if the node is no longer a
    /// member.
    pub groups: Vec<String>,
    /// Time for which the office of a leader outlives its last renewal, ms.
    pub office_ttl_ms: u64,
    /// Copies that run at a time, as the source and as the target.
    pub copies: usize,
    /// Bytes by which a copy may lag when the writes of its shards are held back.
    pub lag_bytes: u64,
    /// Longest time for which the first attempt to hand shards over holds their writes back, ms.
    pub pause_ms: u64,
    /// Longest time for which any attempt does, ms.
    pub pause_max_ms: u64,
    /// Time without progress after which a move is undone, ms.
    pub abort_after_ms: u64,
    /// Time for which the target of a move may not answer, ms.
    pub unreachable_ms: u64,
    /// Time for which writes wait for a member that does not confirm them, ms.
    pub lag_ms: u64,
    /// Longest time that the host may take to prepare for leading, ms.
    pub lead_ms: u64,
    /// Time after which a member that is gone is replaced by another node, ms.
    pub replace_after_ms: u64,
    /// Parts of a shard's load.
    pub balance_weights: LoadWeights,
    /// Interval at which load is measured and spread, ms.
    pub balance_ms: u64,
    /// Difference between the highest and the lowest load above which load is spread, as a part of
    /// the mean load.
    pub balance_begin: f64,
    /// Difference at which it rests again.
    pub balance_end: f64,
    /// Most moves at a time from a node, and to a node.
    pub balance_moves: u32,
    /// Intervals for which a shard, a member or a leader rests after it has moved.
    pub balance_rest: u32,
    /// Use of its processors above which a node gets no more load, 0 to 1.
    pub balance_cpu: f32,
}

impl Default for ShardOptions {
    fn default() -> ShardOptions {
        let (driver, balance) = (DriverOptions::default(), BalanceOptions::default());
        ShardOptions {
            address: String::new(),
            labels: BTreeMap::new(),
            weight: 1_000,
            room: 0,
            groups: Vec::new(),
            office_ttl_ms: 2_000,
            copies: driver.copies,
            lag_bytes: driver.lag_bytes,
            pause_ms: driver.pause_ms,
            pause_max_ms: driver.pause_max_ms,
            abort_after_ms: driver.abort_after_ms,
            unreachable_ms: driver.unreachable_ms,
            lag_ms: driver.lag_ms,
            lead_ms: driver.lead_ms,
            replace_after_ms: balance.replace_after_ms,
            balance_weights: balance.weights,
            balance_ms: balance.round_ms,
            balance_begin: balance.begin,
            balance_end: balance.end,
            balance_moves: balance.moves,
            balance_rest: balance.rest,
            balance_cpu: balance.cpu,
        }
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

    pub(super) fn balance(&self) -> BalanceOptions {
        BalanceOptions {
            replace_after_ms: self.replace_after_ms,
            weights: self.balance_weights,
            round_ms: self.balance_ms,
            begin: self.balance_begin,
            end: self.balance_end,
            moves: self.balance_moves,
            rest: self.balance_rest,
            cpu: self.balance_cpu,
        }
    }

    pub(super) fn office_ttl(&self) -> Duration {
        Duration::from_millis(self.office_ttl_ms)
    }

    pub(super) fn driver(&self) -> DriverOptions {
        DriverOptions {
            copies: self.copies,
            lag_bytes: self.lag_bytes,
            pause_ms: self.pause_ms,
            pause_max_ms: self.pause_max_ms.max(self.pause_ms),
            abort_after_ms: self.abort_after_ms,
            unreachable_ms: self.unreachable_ms,
            lag_ms: self.lag_ms,
            lead_ms: self.lead_ms,
        }
    }
}
