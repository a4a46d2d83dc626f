//! Lifeguard's dynamic suspicion timeout, which shrinks logarithmically as independent
//! confirmations arrive.

use std::sync::Arc;

/// Number of confirmations at which the timeout reaches its minimum.
const FURTHER_ACCUSERS: usize = 2;
/// Maximum timeout, as a multiple of the minimum.
const LONGEST: f64 = 6.0;

/// A suspicion of one incarnation of a peer.
pub(super) struct Suspicion {
    /// Unique ID, used to ignore the timers of earlier suspicions.
    pub(super) number: u64,
    since_ms: u64,
    shortest_ms: u64,
    /// Processes whose probes failed, in order of arrival.
    accusers: Vec<Arc<str>>,
}

impl Suspicion {
    pub(super) fn new(number: u64, since_ms: u64, shortest_ms: u64, accuser: &str) -> Suspicion {
        Suspicion { number, since_ms, shortest_ms, accusers: vec![accuser.into()] }
    }

    pub(super) fn latest_accuser(&self) -> &str {
        self.accusers.last().map_or("", |accuser| accuser)
    }

    /// Records a confirmation. Returns whether it counts toward shortening the timeout.
    pub(super) fn confirm(&mut self, accuser: &str) -> bool {
        let further = self.accusers.len() <= FURTHER_ACCUSERS
            && self.accusers.iter().all(|known| **known != *accuser);
        if further {
            self.accusers.push(accuser.into());
        }
        further
    }

    /// Returns when the suspect will be declared dead. With `few_peers`, uses the minimum timeout,
    /// because too few peers are available to confirm.
    pub(super) fn end_ms(&self, few_peers: bool) -> u64 {
        let share = if few_peers {
            1.0
        } else {
            (self.accusers.len() as f64).ln() / (1.0 + FURTHER_ACCUSERS as f64).ln()
        };
        let times = LONGEST - (LONGEST - 1.0) * share;
        self.since_ms + (self.shortest_ms as f64 * times) as u64
    }
}
