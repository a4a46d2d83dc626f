//! [`ConsensusOptions`]: options of a member.

use std::time::Duration;

use super::queue::QueueBounds;
use crate::ledger::Params;

/// Times of heartbeats and elections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ElectionTiming {
    /// Interval between two heartbeats of the leader.
    pub heartbeat: Duration,
    /// Minimum of the random time that a follower waits before it stands for election. The wait
    /// begins when the follower has not heard from the leader for `election_max`, and lasts at
    /// most `election_max`. A new leader leads about 1.5 to 2 times `election_max` after the
    /// last message of the old one.
    pub election_min: Duration,
    /// See `election_min`.
    pub election_max: Duration,
}

impl Default for ElectionTiming {
    fn default() -> ElectionTiming {
        let ms = Duration::from_millis;
        ElectionTiming { heartbeat: ms(80), election_min: ms(120), election_max: ms(260) }
    }
}

/// Options of a member.
#[derive(Clone, Debug)]
pub struct ConsensusOptions {
    /// Name of this node.
    pub name: String,
    /// Address at which the other members reach this node.
    pub address: String,
    /// Random number of this node's data directory.
    pub disk: u128,
    /// Number of times that the data directory has been opened, including this time.
    pub opens: u64,
    /// Random number of this start of the node, not 0.
    pub boot: u64,
    /// Names and addresses of the nodes that found the cluster together, including this one.
    /// Empty for a node that uses `seeds`.
    pub founders: Vec<(String, String)>,
    /// Addresses of members that a new node asks to admit it. If there is no cluster yet, the
    /// nodes at these addresses found one together.
    pub seeds: Vec<String>,
    /// Digest of the join token that this node shows when it joins.
    pub join_token: Option<[u8; 32]>,
    /// True if new nodes need a join token. The options of the cluster's first leader decide.
    pub tokens_required: bool,
    /// Last known token of a lost cluster that this one replaces; 0 for none.
    pub first_token: u64,
    /// Parameters of the ledger. They must be the same on all founders.
    pub params: Params,
    /// Times of heartbeats and elections.
    pub timing: ElectionTiming,
    /// Maximum time until an operation is answered, with a result or an error.
    pub timeout: Duration,
    /// Bounds of the operations that wait to be proposed.
    pub bounds: QueueBounds,
    /// Bytes of log after which a snapshot is made. If the last snapshot was larger than that,
    /// its size counts instead.
    pub snapshot_after: u64,
    /// Number of entries that stay in the log after a snapshot, for followers that are slightly
    /// behind.
    pub keep: u64,
    /// True in simulations: starts no threads and runs everything on the calling thread.
    pub inline: bool,
}
