//! The dynamic suspicion timeout of Lifeguard, an extension of the SWIM failure detector. The
//! timeout shrinks logarithmically as independent confirmations arrive.
//!
//! A peer that fails a probe is *suspected*, and is declared dead unless it refutes the suspicion
//! before the timeout. An *accuser* is a process whose probe failed. Each accuser after the first
//! is one *confirmation*. The parent module cites the Lifeguard paper.

use std::sync::Arc;

/// Number of confirmations at which the timeout reaches its minimum.
const CONFIRMATIONS_MAX: usize = 2;
/// Maximum timeout, as a multiple of the minimum.
const MAX_TIMEOUT_FACTOR: f64 = 6.0;

/// A suspicion of one incarnation of a peer.
pub(super) struct Suspicion {
    /// Unique ID, used to ignore the timers of earlier suspicions.
    pub(super) id: u64,
    since_ms: u64,
    min_timeout_ms: u64,
    /// Processes whose probes failed, in order of arrival.
    accusers: Vec<Arc<str>>,
}

impl Suspicion {
    pub(super) fn new(id: u64, since_ms: u64, min_timeout_ms: u64, accuser: &str) -> Suspicion {
        Suspicion { id, since_ms, min_timeout_ms, accusers: vec![accuser.into()] }
    }

    pub(super) fn latest_accuser(&self) -> &str {
        self.accusers.last().map_or("", |accuser| accuser)
    }

    /// Records a confirmation. Returns whether it counts toward shortening the timeout.
    pub(super) fn confirm(&mut self, accuser: &str) -> bool {
        let is_new = self.accusers.len() <= CONFIRMATIONS_MAX
            && self.accusers.iter().all(|known| **known != *accuser);
        if is_new {
            self.accusers.push(accuser.into());
        }
        is_new
    }

    /// Returns when the suspect will be declared dead. `few_peers` means that too few peers are
    /// available to confirm the suspicion, in which case the minimum timeout applies.
    pub(super) fn deadline_ms(&self, few_peers: bool) -> u64 {
        let fraction = if few_peers {
            1.0
        } else {
            (self.accusers.len() as f64).ln() / (1.0 + CONFIRMATIONS_MAX as f64).ln()
        };
        let factor = MAX_TIMEOUT_FACTOR - (MAX_TIMEOUT_FACTOR - 1.0) * fraction;
        self.since_ms + (self.min_timeout_ms as f64 * factor) as u64
    }
}
