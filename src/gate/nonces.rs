//! Heartbeat nonces. A *heartbeat* is a message with which an external controller grants or renews
//! a gate's lease. A *nonce* is a random number that the gate sends to the controller beforehand.
//!
//! If the lease's TTL counted from the heartbeat's arrival, a delayed heartbeat could renew a lease
//! that the controller already considers expired. Instead, each heartbeat echoes a nonce issued by
//! this gate, and the TTL counts from the nonce's issue time. That time is always before the
//! controller sent the heartbeat.
//!
//! Only that order matters, so the nonce need not travel. A heartbeat receiver keeps it for the
//! next heartbeat on a connection, which the controller sends only after the previous reply.

use std::collections::VecDeque;

use super::lease::HeartbeatRejection;
use crate::base::{Moment, Rng};

/// Number of nonces retained. If more heartbeats than this are in flight, the oldest are rejected.
const MAX_NONCES: usize = 64;

/// A nonce that never leaves the process. It holds its own issue time, so any number of
/// connections can keep one without evicting another's.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeptNonce {
    issued: Moment,
    invalidations: u64,
}

/// The nonce of a heartbeat, which may be missing.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Nonce {
    /// The controller has sent it back.
    Echoed(Option<u64>),
    /// A heartbeat receiver has kept it.
    Kept(Option<KeptNonce>),
}

/// Issued nonces and their issue times, oldest first.
#[derive(Debug, Default)]
pub(super) struct Nonces {
    issued: VecDeque<(u64, Moment)>,
    /// Number of calls to `clear`.
    pub(super) invalidations: u64,
}

impl Nonces {
    /// Issues a nonzero nonce stamped with `now`. Nonces are random so that a nonce issued before a
    /// restart is not accepted after the restart.
    pub(super) fn issue(&mut self, now: Moment, rng: &mut dyn Rng) -> u64 {
        let mut nonce = rng.next_u64();
        while nonce == 0 || self.issued_at(nonce).is_some() {
            nonce = rng.next_u64();
        }
        if self.issued.len() == MAX_NONCES {
            self.issued.pop_front();
        }
        self.issued.push_back((nonce, now));
        nonce
    }

    /// Returns the issue time of `nonce`, or `None` if it is unknown. A retry may reuse a nonce:
    /// the issue time is unchanged, so the retry does not extend the lease.
    fn issued_at(&self, nonce: u64) -> Option<Moment> {
        self.issued.iter().find(|(n, _)| *n == nonce).map(|(_, at)| *at)
    }

    pub(super) fn keep(&self, now: Moment) -> KeptNonce {
        KeptNonce { issued: now, invalidations: self.invalidations }
    }

    /// Returns the time from which the TTL of a heartbeat with `nonce` counts.
    pub(super) fn lease_start(&self, nonce: Nonce) -> Result<Moment, HeartbeatRejection> {
        match nonce {
            Nonce::Echoed(None) => Err(HeartbeatRejection::NoNonce),
            Nonce::Echoed(Some(nonce)) => {
                self.issued_at(nonce).ok_or(HeartbeatRejection::UnknownNonce)
            }
            Nonce::Kept(Some(kept)) if kept.invalidations == self.invalidations => Ok(kept.issued),
            Nonce::Kept(_) => Err(HeartbeatRejection::FirstOnConnection),
        }
    }

    pub(super) fn clear(&mut self) {
        self.issued.clear();
        self.invalidations += 1;
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::base::SeededRng;

    #[test]
    fn nonce_keeps_its_issue_time_until_evicted() {
        let (mut n, mut rng) = (Nonces::default(), SeededRng::new(1));
        let at = |ns| Moment { boottime_ns: ns, raw_ns: ns };
        let first = n.issue(at(5), &mut rng);
        assert_eq!((n.issued_at(first), n.issued_at(first ^ 1)), (Some(at(5)), None));
        for i in 0..MAX_NONCES as u64 - 1 {
            n.issue(at(i), &mut rng);
        }
        assert!(n.issued_at(first).is_some());
        n.issue(at(9), &mut rng);
        assert!(n.issued_at(first).is_none());
        n.clear();
        assert_eq!(n.issued.len(), 0);
    }
}
