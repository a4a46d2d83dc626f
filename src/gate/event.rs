//! Gate events. The [`super::Publisher`] reports each change once, and never from a host thread
//! that is performing a write.

use std::fmt;
use std::time::Duration;

use super::cell::DenialReason;

/// A gate state change. The publisher returns events to its caller, which delivers them without
/// holding any lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GateEvent {
    /// The gate has opened.
    Granted {
        /// The lease's epoch.
        epoch: u64,
        /// Time until the lease expires unless renewed, in nanoseconds.
        remaining_ns: u64,
    },
    /// Only a third of the TTL remains and the lease has not been renewed. Reported at most once
    /// per grant or renewal.
    AtRisk {
        /// The lease's epoch.
        epoch: u64,
        /// Time until the lease expires, in nanoseconds.
        remaining_ns: u64,
        /// If heartbeats renew the lease, the longest interval at which one of them may be lost.
        heartbeat_interval: Option<Duration>,
    },
    /// The gate was open or draining, and has lost its lease. It now rejects writes.
    Lost {
        /// The lost lease's epoch.
        epoch: u64,
        /// Reason for the loss.
        reason: DenialReason,
    },
    /// The host is stepping down. New writes are rejected, and in-flight writes may finish.
    /// [`GateEvent::Drained`] follows.
    SteppingDown {
        /// The epoch being drained.
        epoch: u64,
    },
    /// All permits of this epoch have finished, and no more will be issued. Follows
    /// [`GateEvent::SteppingDown`] or [`GateEvent::Lost`].
    Drained {
        /// The drained epoch.
        epoch: u64,
        /// Time since the drain started or the lease was lost, in nanoseconds.
        took_ns: u64,
    },
    /// The lease expired or was lost with writes in flight. Their outcome is uncertain.
    Overrun {
        /// The lost lease's epoch.
        epoch: u64,
        /// Writes in flight.
        in_flight: u64,
    },
    /// Summary of rejected and uncertain writes since the previous summary. Sent at most once a
    /// second.
    Rejected(RejectionCounts),
}

/// Payload of [`GateEvent::Rejected`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RejectionCounts {
    /// Rejected writes by reason. Zero counts are omitted.
    pub by_reason: Vec<(DenialReason, u64)>,
    /// Writes admitted only because the gate is in log-only mode.
    pub passed: u64,
    /// Writes that finished without a provably valid lease.
    pub uncertain: u64,
    /// Writes to a replica group that the host's storage could not complete.
    pub storage_failures: u64,
}

impl RejectionCounts {
    pub(super) fn total(&self) -> u64 {
        self.by_reason.iter().map(|(_, count)| count).sum()
    }
}

impl GateEvent {
    /// Returns whether the event should be logged as a warning. Grants, drains and a gate shutdown
    /// requested by the host are normal.
    pub fn is_warning(&self) -> bool {
        match self {
            GateEvent::Granted { .. }
            | GateEvent::SteppingDown { .. }
            | GateEvent::Drained { .. } => false,
            GateEvent::AtRisk { .. } | GateEvent::Overrun { .. } => true,
            GateEvent::Lost { reason, .. } => *reason != DenialReason::Closed,
            // A closed gate is meant to deny permits, and a host may poll the gate until it opens.
            // A lost lease already has its own warning. Most denials therefore need no warning.
            // Denials with reason `Clock` do warn here: the publisher did not refresh the deadline
            // in time, and no other event reports that.
            GateEvent::Rejected(counts) => {
                counts.passed != 0
                    || counts.uncertain != 0
                    || counts.storage_failures != 0
                    || counts.by_reason.iter().any(|(reason, _)| *reason == DenialReason::Clock)
            }
        }
    }
}

/// Formats the event as one log line, without the gate's name.
impl fmt::Display for GateEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GateEvent::Granted { epoch, remaining_ns } => {
                write!(f, "open with epoch {epoch} for {} ms", remaining_ns / 1_000_000)
            }
            GateEvent::AtRisk { epoch, remaining_ns, heartbeat_interval } => {
                let remaining_ms = remaining_ns / 1_000_000;
                write!(
                    f,
                    "the lease for epoch {epoch} was not renewed and expires in {remaining_ms} ms"
                )?;
                if let Some(interval) = heartbeat_interval {
                    write!(f, "; send a heartbeat at least every {} ms", interval.as_millis())?;
                }
                Ok(())
            }
            GateEvent::Lost { epoch, reason: DenialReason::Reset } => {
                write!(f, "closed, epoch {epoch} given up")
            }
            GateEvent::Lost { epoch, reason } => write!(f, "closed, epoch {epoch} lost: {reason}"),
            GateEvent::SteppingDown { epoch } => write!(f, "stepping down from epoch {epoch}"),
            GateEvent::Overrun { epoch, in_flight } => {
                write!(f, "epoch {epoch} was lost with {in_flight} writes in flight")
            }
            GateEvent::Drained { epoch, took_ns } => {
                write!(f, "epoch {epoch} drained in {} us", took_ns / 1_000)
            }
            GateEvent::Rejected(counts) => {
                let denied = counts.by_reason.iter();
                let denied = denied.map(|(reason, n)| format!("permits denied ({reason}): {n}"));
                let unsafe_writes = [
                    ("writes admitted without a lease", counts.passed),
                    ("writes that may have outlived the lease", counts.uncertain),
                    ("writes that failed in storage", counts.storage_failures),
                ];
                let unsafe_writes = unsafe_writes.into_iter().filter(|(_, n)| *n != 0);
                let parts = denied.chain(unsafe_writes.map(|(what, n)| format!("{what}: {n}")));
                f.write_str(&Vec::from_iter(parts).join("; "))
            }
        }
    }
}
