//! The log entries of format 0. In them, one `Observe` had a list of observations.

use crate::base::SessionId;
use crate::base::codec::{EnvelopeKind, Reader};
use crate::base::tagged::Embedded;
use crate::ledger::replication::{ProcessObservation, ReplicationOp};
use crate::ledger::{ComponentOp, LogEntry, Op, Request, Stamp};

/// The numbers of `Op::Component`, `ComponentOp::Replication` and `ReplicationOp::Observe`.
const OBSERVE: (u32, u32, u32) = (15, 3, 8);

/// An enum is the pair of its variant's number and a list of the fields.
type Observations = Embedded<(u32, ((u32, (Vec<ProcessObservation>,)),))>;

/// The format that an entry's operations give away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Either,
    Format0,
    Format1,
}

/// A log entry of format 0 or 1.
pub(crate) struct Entry {
    pub origin: Origin,
    /// The entry without its operations.
    pub(super) head: LogEntry,
    /// For each operation, the requests of format 1 that it becomes.
    pub(super) operations: Vec<Vec<Request>>,
}

impl Entry {
    /// Returns `None` if neither format decodes the envelope.
    pub fn decode(envelope: &[u8]) -> Option<Entry> {
        let mut reader = Reader::open(EnvelopeKind::Entry, envelope).ok()?;
        Entry::read(&mut reader).filter(|_| reader.is_empty())
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Entry> {
        let (stamp, unix_ms, count): (Stamp, u64, u64) = reader.read().ok()?;
        let head = LogEntry { stamp, unix_ms, ops: Vec::new() };
        let mut entry = Entry { origin: Origin::Either, head, operations: Vec::new() };
        for _ in 0..count {
            entry.read_operation(reader)?;
        }
        Some(entry)
    }

    fn read_operation(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        if let Ok(request) = reader.read::<Request>() {
            let is_observation = matches!(
                request.op,
                Op::Component(ComponentOp::Replication(ReplicationOp::Observe(_)))
            );
            if is_observation {
                self.origin = Origin::Format1;
            }
            self.operations.push(vec![request]);
            return Some(());
        }
        let (session, mut seq, variant, embedded): (SessionId, u64, u32, Observations) =
            reader.read().ok()?;
        let (component, ((operation, (observations,)),)) = embedded.value;
        // A repeated sequence number would mark the later requests as retries of the first.
        let request = |observation| Request {
            session,
            seq: std::mem::take(&mut seq),
            op: ReplicationOp::Observe(observation).into(),
        };
        self.operations.push(observations.into_iter().map(request).collect());
        self.origin = Origin::Format0;
        ((variant, component, operation) == OBSERVE).then_some(())
    }

    /// Returns whether the entry only advances the clock.
    pub fn is_tick(&self) -> bool {
        self.operations.iter().flatten().map(|request| &request.op).eq([&Op::Tick])
    }

    /// Returns the entry in format 1.
    pub fn converted(&self) -> LogEntry {
        LogEntry { ops: self.operations.concat(), ..self.head.clone() }
    }
}
