//! Public types that describe the peers of the gossip failure detector.

/// A peer's liveness state. For the same incarnation, a higher state overrides a lower one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerState {
    /// The peer responds to probes.
    Alive = 1,
    /// The peer failed a probe, but can still refute the suspicion.
    Suspect = 2,
    /// The suspicion timed out, or the peer's session expired.
    Dead = 3,
    /// The peer left gracefully, or its session was closed.
    Left = 4,
}

impl PeerState {
    /// Converts a numeric state. Returns `None` if the value is unknown.
    pub fn from_number(number: u8) -> Option<PeerState> {
        [PeerState::Alive, PeerState::Suspect, PeerState::Dead, PeerState::Left]
            .into_iter()
            .find(|state| *state as u8 == number)
    }
}

/// This process's view of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerRecord {
    /// The peer's node name.
    pub name: String,
    /// UDP address, as `host:port`.
    pub address: String,
    /// Incarnation number. Increases with each new session and each refuted suspicion.
    pub incarnation: u64,
    /// Current state.
    pub state: PeerState,
    /// The latest process to raise or confirm the suspicion. Set only while the peer is suspect.
    pub accuser: Option<String>,
    /// Milliseconds since this process observed the last state change.
    pub since_ms: u64,
}

/// A peer state change, as delivered to watchers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerChange {
    /// The peer's node name.
    pub name: String,
    /// The state previously reported to the watcher, or `None` in the first report.
    pub old: Option<PeerState>,
    /// The new state.
    pub new: PeerState,
    /// The incarnation that the new state applies to.
    pub incarnation: u64,
}
