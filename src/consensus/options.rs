//! [`ConsensusOptions`]: a member's configuration.

use std::time::Duration;

use super::proposals::queue::QueueBounds;
use crate::ledger::Params;

/// Heartbeat and election timing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ElectionTiming {
    /// Raft heartbeat interval.
    pub heartbeat: Duration,
    /// Minimum random delay between suspecting the leader and campaigning.
    pub election_min: Duration,
    /// How long a follower waits for a leader message before it suspects the leader. Also the
    /// maximum random delay before it campaigns. Both delays grow with the measured round-trip
    /// time.
    ///
    /// A new leader is elected about 1.5 to 2 times `election_max` after the old leader's last
    /// message.
    pub election_max: Duration,
}

impl Default for ElectionTiming {
    fn default() -> ElectionTiming {
        let ms = Duration::from_millis;
        ElectionTiming { heartbeat: ms(80), election_min: ms(120), election_max: ms(260) }
    }
}

/// A member's configuration.
#[derive(Clone, Debug)]
pub struct ConsensusOptions {
    /// This node's ID.
    pub name: String,
    /// This node's advertised peer address.
    pub address: String,
    /// This node's advertised client address; empty if clients use the peer address.
    pub client_address: String,
    /// Disk ID: the random identifier of this node's data directory.
    pub disk_id: u128,
    /// Number of times that the data directory has been opened, including this time.
    pub open_count: u64,
    /// Instance ID: a random, nonzero identifier of this start of the node.
    pub instance_id: u64,
    /// Names and addresses of the initial members, including this node. Empty if `seeds` is used.
    pub initial_members: Vec<(String, String)>,
    /// Addresses to which a new node sends join requests. If no cluster exists yet, the nodes at
    /// these addresses bootstrap one together.
    pub seeds: Vec<String>,
    /// Minimum number of nodes that bootstrap a cluster after finding each other through `seeds`.
    /// If this number is 0, a bootstrap requires that `seeds` lists all initial members, including
    /// this node.
    pub bootstrap_expect: usize,
    /// Digest of the join token that this node presents.
    pub join_token: Option<[u8; 32]>,
    /// Whether new nodes need a join token. The first leader's setting applies to the cluster.
    pub tokens_required: bool,
    /// If this cluster replaces a lost one: the last fencing token known from the lost cluster. New
    /// tokens start above this value. The value is 0 for any other cluster.
    pub previous_last_token: u64,
    /// Whether the data is deleted when this process exits. A new cluster then starts at token 1,
    /// and not at cluster time.
    pub is_temporary: bool,
    /// Ledger parameters. They must be the same on all initial members.
    pub params: Params,
    /// Heartbeat and election timing.
    pub timing: ElectionTiming,
    /// Request timeout: every operation completes or fails within this time.
    pub timeout: Duration,
    /// Limits of the proposal queue.
    pub bounds: QueueBounds,
    /// Log growth that triggers a snapshot, in bytes. The size of the last snapshot is used instead
    /// if it is larger.
    pub snapshot_threshold_bytes: u64,
    /// Number of log entries that are kept although a snapshot covers them, so that a slightly
    /// lagging follower can catch up from the log.
    pub retained_entries: u64,
    /// Runs everything on the calling thread. For simulations.
    pub inline: bool,
}
