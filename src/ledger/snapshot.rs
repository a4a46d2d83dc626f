//! Writes and restores ledger snapshots as a stream of parts. The encoding is canonical: equal
//! states produce equal bytes, regardless of their memory layout.
//!
//! Sessions are sorted by ID, and grants by token. Waiters are sorted by ticket, a number that
//! gives their arrival order. A restore inserts the items in the same order, which reproduces every
//! list and queue. Grants and waiters are together called records.
//!
//! An *image* is the form in which an item is stored in a snapshot.

use crate::base::codec::{self, Decode, Encode, EnvelopeKind};
use crate::base::{Error, FeatureLevel, Result, SessionId, Status};

use super::clock::ReplicatedClock;
use super::components::ComponentImage;
use super::decisions::DecisionDigest;
use super::executor::Executor;
use super::locks::{DelayImage, KeyGroupImage, LockRecordImage};
use super::params::Params;
use super::parts::{PART_BYTES, split_by};
use super::recovery::RecoveryFloors;
use super::sessions::{SessionDetails, SessionLiveness};
use super::state::{Ledger, LogId, earliest_deadline};

/// Maximum number of records in one part.
const PART_ITEMS: usize = 512;
/// Maximum size of a part accepted on restore, in bytes. It is larger than [`PART_BYTES`] because a
/// single item, such as a schedule with its history, can exceed `PART_BYTES`.
const PART_MAX: usize = 64 << 20;

/// It precedes the feature level, so its layout can never change.
#[derive(Debug, Encode, Decode)]
struct SnapshotHeader {
    params: Params,
    applied: LogId,
    clock: ReplicatedClock,
    generation: u64,
    decision_digest: DecisionDigest,
    last_token: u64,
    serial: u64,
    sessions: u64,
    keys: u64,
    records: u64,
}

#[derive(Debug, Encode, Decode)]
pub(super) enum SnapshotPart {
    Sessions(Vec<SessionImage>),
    Records(Vec<LockRecordImage>),
    Delays(Vec<DelayImage>),
    Group(KeyGroupImage),
    Component(ComponentImage),
    /// Terminated sessions that await cleanup.
    TerminatedSessions(Vec<SessionId>),
    /// The last part. It holds the checksum of the header and of all earlier parts.
    End {
        digest: u64,
    },
    /// The feature level required to read the ledger. If present, this is the first part after the
    /// header. It is omitted at the initial level, so that the first release can read the snapshot.
    Level {
        level: FeatureLevel,
        /// Always `None`. The first release needs it to decode this part, and so to name the level.
        unused: Option<u64>,
    },
    /// Present only after a forced recovery, which restarts the cluster from a state that lacks
    /// later log entries. Holds the lower bounds that keep the ledger from repeating what those
    /// entries may have done.
    Floors(RecoveryFloors),
    /// Lock-delays, each with the session name that it is charged to. Since level 3.
    ChargedDelays(Vec<(DelayImage, String)>),
}

#[derive(Debug, Encode, Decode)]
pub(super) struct SessionImage {
    id: SessionId,
    liveness: u64,
    ttl: u32,
    details: SessionDetails,
}

/// Set in [`SessionImage::liveness`] if the session has terminated. The other bits hold the time,
/// or are all ones if the session was closed.
const TERMINATED: u64 = 1 << 63;
const CLOSED: u64 = u64::MAX;
const SUPERSEDED: u64 = TERMINATED | 1 << 62;

fn pack_liveness(liveness: SessionLiveness) -> u64 {
    match liveness {
        SessionLiveness::Renewed(at) => at,
        SessionLiveness::Expired(at) => TERMINATED | at,
        SessionLiveness::Superseded(at) => SUPERSEDED | at,
        SessionLiveness::Closed => CLOSED,
    }
}

pub(super) fn unpack_liveness(word: u64) -> SessionLiveness {
    match word {
        CLOSED => SessionLiveness::Closed,
        SUPERSEDED.. => SessionLiveness::Superseded(word & !SUPERSEDED),
        TERMINATED.. => SessionLiveness::Expired(word & !TERMINATED),
        _ => SessionLiveness::Renewed(word),
    }
}

/// A portable 64-bit checksum of a byte stream. Not cryptographically secure.
#[derive(Clone, Copy)]
pub(super) struct SnapshotDigest(pub(super) u64);

impl SnapshotDigest {
    pub(super) fn new() -> SnapshotDigest {
        SnapshotDigest(0x9e37_79b9_7f4a_7c15)
    }

    pub(super) fn add(&mut self, bytes: &[u8]) {
        let mut word = |w: u64| {
            // Folded multiplication, as in wyhash.
            let product = u128::from(self.0 ^ w) * u128::from(0xe703_7ed1_a0b4_28dbu64);
            self.0 =
                (product as u64) ^ ((product >> 64) as u64).rotate_left(29) ^ 0x9e37_79b9_7f4a_7c15;
        };
        let (chunks, remainder) = bytes.as_chunks();
        for chunk in chunks {
            word(u64::from_le_bytes(*chunk));
        }
        let mut last = [0; 8];
        last[..remainder.len()].copy_from_slice(remainder);
        word(u64::from_le_bytes(last));
        word(bytes.len() as u64);
    }
}

impl Ledger {
    /// Streams a snapshot to `out`, one complete codec envelope per call.
    ///
    /// # Errors
    /// Any error returned by `out`, or [`Status::Internal`] if a part cannot be encoded.
    pub fn snapshot(&self, out: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<()> {
        let mut buffer = Vec::new();
        let mut digest = SnapshotDigest::new();
        codec::encode_into(EnvelopeKind::Snapshot, &self.header(), &mut buffer)?;
        digest.add(&buffer);
        out(&buffer)?;
        self.write_parts(&mut |part| {
            buffer.clear();
            codec::encode_into(EnvelopeKind::SnapshotPart, &part, &mut buffer)?;
            digest.add(&buffer);
            out(&buffer)
        })?;
        out(&codec::encode(EnvelopeKind::SnapshotPart, &SnapshotPart::End { digest: digest.0 })?)
    }

    /// Returns a hash of the entire state, in time proportional to its size.
    ///
    /// Members that have applied the same entries have the same hash, regardless of their
    /// memory layout or the snapshots from which they were restored.
    ///
    /// # Errors
    /// [`Status::Internal`] if a part cannot be encoded.
    pub fn state_hash(&self) -> Result<u64> {
        let mut digest = SnapshotDigest::new();
        self.snapshot(&mut |bytes| {
            digest.add(bytes);
            Ok(())
        })?;
        Ok(digest.0)
    }

    fn header(&self) -> SnapshotHeader {
        let counts = self.counts();
        SnapshotHeader {
            params: self.common.params,
            applied: self.applied,
            clock: self.clock,
            generation: self.generation,
            decision_digest: self.decision_digest,
            last_token: counts.last_token,
            serial: self.sessions.serial,
            sessions: counts.sessions,
            keys: counts.keys,
            records: counts.locks,
        }
    }

    fn write_parts(&self, out: &mut dyn FnMut(SnapshotPart) -> Result<()>) -> Result<()> {
        if self.level() > FeatureLevel::FIRST {
            out(SnapshotPart::Level { level: self.level(), unused: None })?;
        }
        if self.common.floors != RecoveryFloors::default() {
            out(SnapshotPart::Floors(self.common.floors))?;
        }
        let image = |id: SessionId| {
            let session = &self.sessions[id];
            let (liveness, details) = (pack_liveness(session.liveness), session.details.clone());
            SessionImage { id, liveness, ttl: session.ttl, details }
        };
        let sessions = self.sessions.ids().into_iter().map(image);
        split_by(codec::length, sessions, PART_ITEMS, |part| out(SnapshotPart::Sessions(part)))?;
        let records = self.locks.record_images(&self.sessions);
        split_by(codec::length, records, PART_ITEMS, |part| out(SnapshotPart::Records(part)))?;
        let delays = self.locks.delay_images(&self.sessions);
        let plain = delays.clone().filter_map(|(image, owner)| owner.is_none().then_some(image));
        split_by(codec::length, plain, PART_ITEMS, |part| out(SnapshotPart::Delays(part)))?;
        let charged = delays.filter_map(|(image, owner)| Some((image, owner?.to_owned())));
        split_by(codec::length, charged, PART_ITEMS, |part| {
            out(SnapshotPart::ChargedDelays(part))
        })?;
        for group in self.locks.group_images() {
            out(SnapshotPart::Group(group))?;
        }
        self.components.write_snapshot(&mut |image| out(SnapshotPart::Component(image)))?;
        let terminated = self.sessions.terminated.iter().copied();
        split_by(codec::length, terminated, PART_ITEMS, |part| {
            out(SnapshotPart::TerminatedSessions(part))
        })
    }
}

/// Rebuilds a ledger from the output of [`Ledger::snapshot`], supplied in chunks of any size.
pub struct Restore {
    buffered: Vec<u8>,
    digest: SnapshotDigest,
    ledger: Option<Ledger>,
    header: Option<SnapshotHeader>,
    restored_counts: (u64, u64),
    terminated: Vec<SessionId>,
    done: bool,
}

impl Default for Restore {
    fn default() -> Restore {
        Restore::new()
    }
}

impl std::fmt::Debug for Restore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Restore")
            .field("ledger", &self.ledger)
            .field("done", &self.done)
            .finish_non_exhaustive()
    }
}

fn corrupt(problem: &'static str) -> Error {
    Error::new(Status::DataCorrupt, format!("corrupt snapshot: {problem}"))
}

impl Restore {
    /// Starts restoring.
    pub fn new() -> Restore {
        Restore {
            buffered: Vec::new(),
            digest: SnapshotDigest::new(),
            ledger: None,
            header: None,
            restored_counts: (0, 0),
            terminated: Vec::new(),
            done: false,
        }
    }

    /// Consumes the next chunk of the stream.
    ///
    /// # Errors
    /// [`Status::DataCorrupt`] or [`Status::DataVersion`]. After an error, the `Restore` must be
    /// discarded.
    pub fn push(&mut self, chunk: &[u8]) -> Result<()> {
        if self.buffered.is_empty() {
            let used = self.consume_parts(chunk)?;
            self.buffered.extend_from_slice(&chunk[used..]);
            return Ok(());
        }
        self.buffered.extend_from_slice(chunk);
        let mut buffered = std::mem::take(&mut self.buffered);
        let used = self.consume_parts(&buffered)?;
        buffered.drain(..used);
        self.buffered = buffered;
        Ok(())
    }

    fn consume_parts(&mut self, bytes: &[u8]) -> Result<usize> {
        let mut consumed = 0;
        while let Some(head) = bytes.get(consumed..consumed + codec::HEADER) {
            let length = u32::from_le_bytes([head[4], head[5], head[6], head[7]]) as usize;
            if length > PART_MAX {
                return Err(corrupt("part exceeds the size limit"));
            }
            let Some(envelope) = bytes.get(consumed..consumed + codec::HEADER + length) else {
                break;
            };
            self.consume_part(envelope)?;
            consumed += envelope.len();
        }
        Ok(consumed)
    }

    fn consume_part(&mut self, envelope: &[u8]) -> Result<()> {
        if self.done {
            return Err(corrupt("trailing data after the last part"));
        }
        // The checksum in the `End` part does not cover that part itself.
        let expected_digest = self.digest.0;
        self.digest.add(envelope);
        let Some(ledger) = &mut self.ledger else {
            let header: SnapshotHeader = codec::decode(EnvelopeKind::Snapshot, envelope, PART_MAX)?;
            self.ledger = Some(Ledger::empty(&header));
            self.header = Some(header);
            return Ok(());
        };
        let decode =
            if envelope.len() > 2 * PART_BYTES { codec::decode_large } else { codec::decode };
        match decode(EnvelopeKind::SnapshotPart, envelope, PART_MAX)? {
            SnapshotPart::Sessions(images) => {
                self.restored_counts.0 += images.len() as u64;
                for s in images {
                    let liveness = unpack_liveness(s.liveness);
                    if !ledger.sessions.restore(s.id, liveness, s.ttl, s.details) {
                        return Err(corrupt("two sessions have the same slot"));
                    }
                }
            }
            SnapshotPart::Records(images) => {
                self.restored_counts.1 += images.len() as u64;
                let mut events = Vec::new();
                let Executor { locks, mut cx } = ledger.executor(None, &mut events);
                for image in &images {
                    locks.load_record(&mut cx, image).map_err(corrupt)?;
                }
            }
            SnapshotPart::Delays(images) => {
                let mut events = Vec::new();
                let Executor { locks, mut cx } = ledger.executor(None, &mut events);
                images.iter().for_each(|image| locks.load_delay(&mut cx, image, None));
            }
            SnapshotPart::ChargedDelays(images) => {
                let mut events = Vec::new();
                let Executor { locks, mut cx } = ledger.executor(None, &mut events);
                images
                    .iter()
                    .for_each(|(image, name)| locks.load_delay(&mut cx, image, Some(name)));
            }
            SnapshotPart::Group(image) => ledger.locks.load_group(image),
            SnapshotPart::Component(part) => ledger.components.load_snapshot_part(part),
            SnapshotPart::Level { level, .. } => {
                level.check_supported()?;
                ledger.common.level = level;
            }
            SnapshotPart::Floors(floors) => ledger.common.floors = floors,
            SnapshotPart::TerminatedSessions(sessions) => self.terminated.extend(sessions),
            SnapshotPart::End { digest } => {
                if digest != expected_digest {
                    return Err(corrupt("checksum mismatch"));
                }
                let serial = self.header.as_ref().map_or(0, |h| h.serial);
                ledger.sessions.finish_restore(serial, std::mem::take(&mut self.terminated));
                self.done = true;
            }
        }
        Ok(())
    }

    /// Returns the restored ledger. Call this after pushing the entire stream.
    ///
    /// # Errors
    /// [`Status::DataCorrupt`] if the stream is incomplete.
    pub fn finish(self) -> Result<Ledger> {
        let (Some(mut ledger), Some(header)) = (self.ledger, self.header) else {
            return Err(corrupt("missing header"));
        };
        if !self.done
            || !self.buffered.is_empty()
            || self.restored_counts != (header.sessions, header.records)
        {
            return Err(corrupt("incomplete data"));
        }
        ledger.common.next_deadline =
            earliest_deadline(&ledger.locks, &ledger.sessions, &ledger.components);
        Ok(ledger)
    }
}

impl Ledger {
    fn empty(header: &SnapshotHeader) -> Ledger {
        let mut ledger = Ledger::new(header.params);
        ledger.applied = header.applied;
        ledger.clock = header.clock;
        ledger.generation = header.generation;
        ledger.decision_digest = header.decision_digest;
        // A higher level has a part of its own.
        ledger.common.level = FeatureLevel::FIRST;
        ledger.common.last_token = header.last_token;
        ledger
    }
}

/// Tests for snapshots of large states and for snapshot headers that overstate their item counts.
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
    use super::*;
    use crate::base::Key;
    use crate::ledger::schedules::{
        DEFINITION_BYTES_MAX, OrchOp, OrchOutcome, RunScope, Schedule, Task, WorkerSpec,
    };
    use crate::ledger::{ComponentOutcome, LogEntry, Op, Outcome, Request, Stamp};

    /// Returns operations that define `count` schedules of about 950 KB each.
    fn large_schedules(count: usize) -> impl Iterator<Item = Request> {
        let task = |n: usize| Task {
            name: format!("t{n}"),
            kind: "t".into(),
            params: "p".repeat(14_900),
            ..Task::default()
        };
        let tasks: Vec<Task> = (0..64).map(task).collect();
        (0..count).map(move |n| {
            let schedule = Schedule {
                id: format!("s{n}"),
                scope: Some(RunScope::Singleton),
                tasks: tasks.clone(),
                ..Schedule::default()
            };
            let op = Op::from(OrchOp::Define {
                schedule: Box::new(schedule),
                expected: None,
                now_ms: 1,
            });
            Request { session: SessionId(0), seq: 0, op }
        })
    }

    #[test]
    fn snapshot_records_its_feature_level() {
        let restored = |ledger: &Ledger| {
            let mut restore = Restore::new();
            ledger.snapshot(&mut |part| restore.push(part))?;
            restore.finish()
        };
        let mut ledger = Ledger::at_level(Params::default(), FeatureLevel::FIRST);
        assert_eq!(restored(&ledger).unwrap().level(), FeatureLevel::FIRST);
        let metadata = crate::ledger::LATEST_LEVEL_MARKER.to_vec();
        let key = Key::new(b"k").unwrap();
        let op = Op::Annotate { key, token: crate::base::Token(1), metadata };
        let entry = LogEntry {
            unix_ms: 0,
            stamp: Stamp { term: 1, instance_id: 1, ticks_ms: 1 },
            ops: vec![Request { session: SessionId(0), seq: 0, op }],
        };
        ledger.apply(LogId { term: 1, index: 1 }, &entry, None, &mut Vec::new(), &mut Vec::new());
        assert_eq!(restored(&ledger).unwrap().level(), FeatureLevel::CURRENT);
        ledger.common.level = FeatureLevel(FeatureLevel::CURRENT.0 + 1);
        let rejected = restored(&ledger).unwrap_err();
        assert_eq!(rejected.status(), Status::DataVersion, "{rejected}");
    }

    fn ledger_with(requests: impl Iterator<Item = Request>) -> Ledger {
        let mut ledger = Ledger::new(Params::default());
        for (request, index) in requests.zip(1..) {
            let entry = LogEntry {
                unix_ms: 0,
                stamp: Stamp { term: 1, instance_id: 1, ticks_ms: index },
                ops: vec![request],
            };
            ledger.apply(LogId { term: 1, index }, &entry, None, &mut Vec::new(), &mut Vec::new());
        }
        ledger
    }

    #[test]
    fn parts_are_split_by_size() {
        let ledger = ledger_with(large_schedules(36));
        let (mut longest, mut restore) = (0, Restore::new());
        ledger
            .snapshot(&mut |part| {
                longest = longest.max(part.len());
                restore.push(part)
            })
            .unwrap();
        assert!(
            (900_000..=PART_BYTES + 64).contains(&longest),
            "the longest part has {longest} bytes"
        );
        assert_eq!(restore.finish().unwrap().state_hash().unwrap(), ledger.state_hash().unwrap());
    }

    // The job scheduler's budgets are stored in global lists, not per schedule. Those lists must
    // also be split into parts.
    #[test]
    fn budgets_are_split_into_parts() {
        let budget = |n: u32| Op::from(OrchOp::Budget { name: format!("{n:0>128}"), limit: 1 });
        let ledger = ledger_with((0..40_000).map(|n| Request {
            session: SessionId(0),
            seq: 0,
            op: budget(n),
        }));
        let (mut parts, mut restore) = (0, Restore::new());
        ledger
            .snapshot(&mut |part| {
                assert!(part.len() <= PART_BYTES + 64);
                parts += 1;
                restore.push(part)
            })
            .unwrap();
        assert!(parts > 3, "{parts} parts");
        assert_eq!(restore.finish().unwrap().state_hash().unwrap(), ledger.state_hash().unwrap());
    }

    // The original ledger still has timers for the terminated sessions, but a ledger restored
    // from its snapshot has no such timers. The two ledgers must not diverge.
    #[test]
    fn workers_of_terminated_sessions_are_removed_on_all_replicas() {
        let open = |secret, ttl_ms| Op::OpenSession { secret, name: format!("n{secret}"), ttl_ms };
        let join = || OrchOp::Join {
            spec: WorkerSpec { kinds: vec!["t".into()], ..WorkerSpec::default() },
            now_ms: 1,
        };
        let id = |serial: u64| SessionId(serial << 24 | (serial - 1));
        for end in [
            Op::CloseSession,
            Op::TakeOver {
                old_secret: 1,
                secret: 3,
                name: "n1".into(),
                ttl_ms: 80_000,
                keep_locks: false,
                predecessor_exited: false,
            },
        ] {
            let request = |session, op| Request { session, seq: 0, op };
            let requests = [
                request(SessionId(0), open(1, 1_000)),
                request(SessionId(0), open(2, 80_000)),
                request(id(1), Op::from(OrchOp::Time { now_ms: 1 })),
                request(id(1), Op::from(join())),
                request(id(2), Op::from(join())),
                request(id(1), end),
            ];
            let mut ledger = ledger_with(requests.into_iter());
            let mut restore = Restore::new();
            ledger.snapshot(&mut |part| restore.push(part)).unwrap();
            let mut restored = restore.finish().unwrap();
            for index in 7..10 {
                let entry = LogEntry {
                    unix_ms: 0,
                    stamp: Stamp { term: 1, instance_id: 1, ticks_ms: index * 1_000 },
                    ops: vec![request(SessionId(0), Op::Tick)],
                };
                for replica in [&mut ledger, &mut restored] {
                    replica.apply(
                        LogId { term: 1, index },
                        &entry,
                        None,
                        &mut Vec::new(),
                        &mut Vec::new(),
                    );
                }
                assert_eq!(
                    restored.state_hash().unwrap(),
                    ledger.state_hash().unwrap(),
                    "entry {index}"
                );
            }
            assert_eq!(
                ledger.with_orchestrator(|orch| orch
                    .workers()
                    .map(|w| w.session)
                    .collect::<Vec<_>>()),
                [id(2)]
            );
        }
    }

    #[test]
    fn header_counts_do_not_preallocate() {
        let header = SnapshotHeader {
            keys: 1 << 24,
            records: 1 << 24,
            sessions: 1 << 24,
            ..Ledger::new(Params::default()).header()
        };
        let mut restore = Restore::new();
        restore.push(&codec::encode(EnvelopeKind::Snapshot, &header).unwrap()).unwrap();
        assert_eq!(restore.ledger.as_ref().unwrap().locks.key_capacity(), 0);
        assert_eq!(restore.finish().unwrap_err().status(), Status::DataCorrupt);
    }

    // Without a total limit, a client could exhaust every member's memory with schedules that are
    // individually within their limits.
    #[test]
    fn total_size_of_schedules_and_runs_is_limited() {
        let mut ledger = Ledger::new(Params::default());
        let mut index = 0;
        let mut apply = |ledger: &mut Ledger, op: Op| {
            index += 1;
            let ops = vec![Request { session: SessionId(0), seq: 0, op }];
            let mut outcomes = Vec::new();
            let entry = LogEntry { unix_ms: 0, stamp: Stamp::default(), ops };
            ledger.apply(LogId { term: 1, index }, &entry, None, &mut outcomes, &mut Vec::new());
            outcomes[0]
        };
        let limit = Outcome::Component(ComponentOutcome::Schedules(OrchOutcome::Limit {
            max: DEFINITION_BYTES_MAX,
        }));
        for define in large_schedules(100) {
            assert_ne!(apply(&mut ledger, define.op), limit);
        }
        let trigger = || {
            Op::from(OrchOp::Trigger {
                schedule: "s0".into(),
                target: String::new(),
                key: String::new(),
                tick_ms: None,
                force: true,
                params: None,
                now_ms: 1,
            })
        };
        let mut runs = 0;
        while apply(&mut ledger, trigger()) != limit {
            runs += 1;
            assert!(runs < 100, "the size limit was never reached");
        }
        let more = large_schedules(101).last().unwrap().op;
        assert_eq!(apply(&mut ledger, more.clone()), limit);
        let total_bytes =
            |ledger: &Ledger| ledger.with_orchestrator(|state| state.definition_bytes());
        let mut restore = Restore::new();
        ledger.snapshot(&mut |part| restore.push(part)).unwrap();
        assert_eq!(total_bytes(&restore.finish().unwrap()), total_bytes(&ledger));

        let remove = Op::from(OrchOp::Remove { schedule: "s0".into(), expected: None });
        apply(&mut ledger, remove);
        assert_ne!(apply(&mut ledger, more), limit, "removing a schedule must free its runs");
    }
}
