//! Fuzz targets for the decoders of external input. `make test-all PARTS=fuzz` runs them under a
//! fuzzer, and the unit tests run each one briefly with a seeded generator.
//!
//! A target must handle every input, by either accepting or rejecting it. A panic, an infinite loop
//! or a disproportionate allocation is a bug. Where a checksum would reject random bytes, the
//! target wraps the bytes in a valid envelope, so that the bytes reach the decoder.

#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout)]

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::base::codec::{self, Encode, EnvelopeKind};
use crate::base::{Config, Key, SeededRng, SessionId, Token};
use crate::gossip;
use crate::ledger::replication::{GroupId, LogPosition, ReplicaId};
use crate::ledger::{
    Ledger, LockMode, LogEntry, LogId, Op, Params, RenewalMode, Request, Restore, Spec, Stamp,
};
use crate::net::{ConnectionRejection, DatagramSealer, Hello, frame};
use crate::replication::exchange::{
    PrimaryStanding, Promise, PromiseRequest, PromiseResponse, RequestNonce, WantedPromise,
};
use crate::store::crash_disk::CrashDisk;
use crate::store::disk::Disk;
use crate::store::{LogStore, Wal};

/// A fuzz target and its seed inputs.
pub struct FuzzTarget {
    /// Name of the target and of its corpus directory in `tests/fuzz/corpus`.
    pub name: &'static str,
    /// Runs the target on one input.
    pub run: fn(&[u8]),
    /// Returns seed inputs that pass the initial validation.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// All fuzz targets.
pub const TARGETS: &[FuzzTarget] = &[
    FuzzTarget { name: "frame", run: frame, seeds: frame_seeds },
    FuzzTarget { name: "hello", run: hello, seeds: hello_seeds },
    FuzzTarget { name: "message", run: message, seeds: message_seeds },
    FuzzTarget { name: "client", run: client, seeds: client_seeds },
    FuzzTarget { name: "datagram", run: datagram, seeds: datagram_seeds },
    FuzzTarget { name: "promise", run: promise, seeds: promise_seeds },
    FuzzTarget { name: "themis", run: themis, seeds: themis_seeds },
    FuzzTarget { name: "entry", run: entry, seeds: entry_seeds },
    FuzzTarget { name: "program", run: program, seeds: program_seeds },
    FuzzTarget { name: "snapshot", run: snapshot, seeds: snapshot_seeds },
    FuzzTarget { name: "snapshot_file", run: snapshot_file, seeds: snapshot_file_seeds },
    FuzzTarget { name: "segment", run: segment, seeds: segment_seeds },
    FuzzTarget { name: "config", run: config, seeds: config_seeds },
    FuzzTarget {
        name: "conversation",
        run: crate::engine::testing::conversation::fuzz_conversation,
        seeds: crate::engine::testing::conversation::seeds,
    },
];

fn sealed(kind: EnvelopeKind, body: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    // An oversized body could never be received, so leave `out` empty in that case.
    let _ = codec::seal_into(kind, &[body], &mut out);
    out
}

fn body<T: Encode>(kind: EnvelopeKind, value: &T) -> Vec<u8> {
    codec::encode(kind, value).unwrap()[codec::HEADER..].to_vec()
}

/// Decodes both messages of failsafe. Whatever decodes must survive a round trip.
fn promise(data: &[u8]) {
    drop(PromiseRequest::from_bytes(data));
    drop(PromiseResponse::from_bytes(data));
    if let Ok(request) = PromiseRequest::from_bytes(&sealed(EnvelopeKind::PromiseRequest, data)) {
        assert_eq!(PromiseRequest::from_bytes(&request.to_bytes().unwrap()).unwrap(), request);
    }
    if let Ok(response) = PromiseResponse::from_bytes(&sealed(EnvelopeKind::PromiseResponse, data))
    {
        assert_eq!(PromiseResponse::from_bytes(&response.to_bytes().unwrap()).unwrap(), response);
    }
}

fn promise_seeds() -> Vec<Vec<u8>> {
    promise_samples().iter().map(|message| message[codec::HEADER..].to_vec()).collect()
}

pub(crate) fn promise_samples() -> Vec<Vec<u8>> {
    let nonce = RequestNonce { process: u64::MAX, call: 7 };
    let group = GroupId(1);
    let epoch = Token(300);
    let wanted =
        vec![WantedPromise { group, epoch, standing: PrimaryStanding::Promised, written: None }];
    let position = Some(LogPosition { epoch: epoch.0, offset: 1 << 40 });
    let promises =
        vec![Promise { group, epoch, replica_id: ReplicaId(9), position, is_link_up: Some(true) }];
    let messages = [
        PromiseRequest { nonce, wanted }.to_bytes(),
        PromiseResponse { nonce, promises }.to_bytes(),
    ];
    messages.map(|message| message.unwrap()).to_vec()
}

/// Decodes frames from a stream that arrives in two chunks. Tries the input both raw and wrapped in
/// a valid envelope.
fn frame(data: &[u8]) {
    let kinds = [
        EnvelopeKind::NetRequest,
        EnvelopeKind::NetFailure,
        EnvelopeKind::NetCancel,
        EnvelopeKind::NetEvent,
    ];
    let enveloped = sealed(
        kinds[usize::from(data.first().copied().unwrap_or(0)) % kinds.len()],
        data.get(1..).unwrap_or(&[]),
    );
    for bytes in [data, &enveloped] {
        let mut input = BytesMut::new();
        for part in [&bytes[..bytes.len() / 2], &bytes[bytes.len() / 2..]] {
            input.extend_from_slice(part);
            while let Ok(Some(frame)) = frame::decode(&mut input, |_, _, _| 1 << 16) {
                assert!(frame.payload.len() <= 1 << 16);
                let _ = frame::decode_error(&frame.payload);
            }
        }
    }
}

fn frame_seeds() -> Vec<Vec<u8>> {
    let mut encoded = Vec::new();
    frame::encode_into(EnvelopeKind::NetRequest, 7, frame::Method(1), b"payload", &mut encoded)
        .unwrap();
    let error = frame::encode_error(&crate::base::Status::Unavailable.into());
    let mut prelude = vec![1];
    prelude.extend_from_slice(&[0; frame::PRELUDE]);
    prelude.extend_from_slice(&error);
    vec![encoded, prelude]
}

/// Decodes the [`Hello`] handshake and the connection rejection message.
fn hello(data: &[u8]) {
    for bytes in [data, &sealed(EnvelopeKind::NetHello, data)] {
        if let Ok(hello) = Hello::decode(EnvelopeKind::NetHello, bytes) {
            assert_eq!(
                Hello::decode(
                    EnvelopeKind::NetHello,
                    &hello.encode(EnvelopeKind::NetHello).unwrap()
                )
                .unwrap(),
                hello
            );
            let _ = hello.check_compatible(&hello);
        }
        let _ = ConnectionRejection::decode(bytes).error();
    }
}

fn hello_seeds() -> Vec<Vec<u8>> {
    let hello = Hello {
        protocol: crate::net::PROTOCOL,
        protocol_min: crate::net::PROTOCOL_MIN,
        cluster: "c".into(),
        incarnation: 3,
        party: crate::net::Party::Node("a".into()),
        role: crate::net::PartyRole::Member,
        disk_id: 1,
        instance_id: 2,
        class: crate::net::ConnectionClass::Bulk,
        to: None,
        address: "127.0.0.1:1".into(),
        has_acl_file: Default::default(),
    };
    vec![body(EnvelopeKind::NetHello, &hello)]
}

/// Decodes messages between Raft members.
fn message(data: &[u8]) {
    crate::consensus::fuzz_message(Bytes::copy_from_slice(data));
    let head = sealed(EnvelopeKind::Consensus, data);
    let mut encoded = (head.len() as u32).to_le_bytes().to_vec();
    encoded.extend_from_slice(&head);
    encoded.extend_from_slice(&[3, 0, 0, 0, 1, 2, 3]);
    crate::consensus::fuzz_message(Bytes::from(encoded));
}

fn message_seeds() -> Vec<Vec<u8>> {
    crate::consensus::sample_messages()
        .into_iter()
        .map(|m| m[4 + codec::HEADER..].to_vec())
        .collect()
}

fn key(n: u8) -> Key {
    Key::new(&[b'k', n % 5]).unwrap()
}

fn apply(ledgers: &mut [Ledger], index: u64, entry: &LogEntry) {
    let mut first_result: Option<(Vec<_>, Vec<_>)> = None;
    for ledger in ledgers {
        let tokens = ledger.counts().last_token;
        let (mut outcomes, mut events) = (Vec::new(), Vec::new());
        ledger.apply(LogId { term: 1, index }, entry, None, &mut outcomes, &mut events);
        assert_eq!(outcomes.len(), entry.ops.len(), "each operation must have one outcome");
        assert!(ledger.counts().last_token >= tokens, "the last token regressed");
        match &first_result {
            None => first_result = Some((outcomes, events)),
            Some(first) => {
                assert_eq!(first, &(outcomes, events), "results depend on the hash seeds")
            }
        }
    }
}

/// Checks that the same entries produce the same state in each ledger, and that a
/// snapshot restores exactly that state.
fn check_determinism(ledgers: &[Ledger]) {
    let hash = ledgers[0].state_hash().unwrap();
    for ledger in ledgers {
        assert_eq!(ledger.state_hash().unwrap(), hash);
        let mut restore = Restore::new();
        ledger.snapshot(&mut |part| restore.push(part)).unwrap();
        assert_eq!(
            restore.finish().unwrap().state_hash().unwrap(),
            hash,
            "the restored state differs"
        );
    }
}

fn small_params() -> Params {
    Params {
        max_locks: 24,
        max_sessions: 6,
        max_waiters_per_key: 4,
        dedup_window: 4,
        expiry_batch_size: 3,
        ..Params::default()
    }
}

/// Decodes messages between clients and members.
fn client(data: &[u8]) {
    crate::client::fuzz_decoders(data);
    crate::client::fuzz_decoders(&sealed(EnvelopeKind::Client, data));
}

fn client_seeds() -> Vec<Vec<u8>> {
    crate::client::samples().iter().map(|message| message[codec::HEADER..].to_vec()).collect()
}

/// Returns a pair of datagram sealers that share a key. A sealer encrypts outgoing gossip datagrams
/// with that key (`seal`), and decrypts incoming datagrams (`open`).
fn sealers() -> [DatagramSealer; 2] {
    [("a", 1), ("b", 2)].map(|(node_name, instance_id)| {
        let mut sealer = DatagramSealer::new("c", node_name, instance_id);
        sealer.set_keys(&[(1, [7; 32])], 1);
        sealer
    })
}

/// Tries to decrypt the input as a datagram. Then encrypts the input as a payload, and checks that
/// decryption restores it.
fn datagram(data: &[u8]) {
    let [mut sender, mut receiver] = sealers();
    if let Ok(message) = receiver.open(&mut data.to_vec()) {
        gossip::fuzz_message(message);
    }
    let [_, mut receiver] = sealers();
    if let Some(mut sealed) = sender.seal("b", data) {
        let message = receiver.open(&mut sealed).unwrap();
        assert_eq!(message, data);
        gossip::fuzz_message(message);
    }
}

fn datagram_seeds() -> Vec<Vec<u8>> {
    let ([mut sender, _], mut seeds) = (sealers(), gossip::sample_messages());
    seeds.extend(sender.seal("b", &seeds[0]));
    seeds
}

/// Parses a schedule in ThemisDB's JSON format, then applies the same JSON to the schedule as a
/// patch.
fn themis(data: &[u8]) {
    let Ok(value) = crate::base::json::parse_object("schedule", data) else { return };
    if let Ok(schedule) = crate::orchestrator::planner::themis::from_json(&value) {
        let _ = crate::ledger::schedules::calendar::Calendar::new(&schedule);
        let _ = crate::orchestrator::planner::themis::apply_patch(&schedule, value);
    }
}

fn themis_seeds() -> Vec<Vec<u8>> {
    let daily = br#"{"id":"s","tasks":["t"],"frequency":"daily","window_start_hour":3}"#;
    let custom =
        br#"{"id":"s","tasks":["t"],"frequency":"custom","cron_expression":"*/5 3 1-31 * mon *"}"#;
    vec![daily.to_vec(), custom.to_vec()]
}

/// Decodes a log entry and applies it to two ledgers, which must agree.
fn entry(data: &[u8]) {
    let Ok(entry) =
        codec::decode::<LogEntry>(EnvelopeKind::Entry, &sealed(EnvelopeKind::Entry, data), 1 << 20)
    else {
        return;
    };
    let mut ledgers = [Ledger::new(small_params()), Ledger::new(small_params())];
    let open = |secret| Request {
        session: SessionId(0),
        seq: 0,
        op: Op::OpenSession { secret, name: "s".into(), ttl_ms: 500 },
    };
    apply(
        &mut ledgers,
        1,
        &LogEntry {
            unix_ms: 0,
            stamp: Stamp { term: 1, instance_id: 1, ticks_ms: 1 },
            ops: vec![open(1), open(2)],
        },
    );
    apply(&mut ledgers, 2, &entry);
    apply(&mut ledgers, 3, &entry);
    check_determinism(&ledgers);
}

fn entry_seeds() -> Vec<Vec<u8>> {
    let ops = (0..=255u8).step_by(9).map(|n| operation(&[n, 1, n / 3, 5, n])).collect();
    vec![
        body(
            EnvelopeKind::Entry,
            &LogEntry { unix_ms: 0, stamp: Stamp { term: 1, instance_id: 1, ticks_ms: 700 }, ops },
        ),
        body(EnvelopeKind::Entry, &LogEntry::default()),
    ]
}

/// Builds a request from five bytes: operation, session, key, TTL and request number.
fn operation(b: &[u8]) -> Request {
    // The IDs of the first six sessions: a serial number, and the slot in the low 24 bits.
    let serial = u64::from(b[1] % 7);
    let session = SessionId(serial << 24 | serial.saturating_sub(1));
    let mode = match b[3] % 5 {
        0 => LockMode::Shared,
        1 => LockMode::Semaphore { units: u32::from(b[4] % 3), limit: 2 },
        _ => LockMode::Exclusive,
    };
    let renew = if b[3].is_multiple_of(7) { RenewalMode::Manual } else { RenewalMode::Session };
    let (ttl_ms, lock_delay_ms) = (100 + u32::from(b[3]) * 5, u32::from(b[4] % 4) * 100);
    let spec =
        Spec { mode, ttl_ms, renew, lock_delay_ms, metadata: vec![b[4]; usize::from(b[4] % 3)] };
    let wait_ms = [None, Some(u64::from(b[4]) * 4), Some(u64::MAX)][usize::from(b[4] % 3)];
    let (req, token) = (u64::from(b[4] % 8), Token(u64::from(b[4])));
    let op = match b[0] % 13 {
        0 => Op::OpenSession {
            secret: u128::from(b[4] % 8),
            name: "s".repeat(usize::from(b[3] % 70)),
            ttl_ms,
        },
        1 => Op::RenewSession,
        2 => Op::CloseSession,
        3..=5 => Op::Acquire { key: key(b[2]), spec, wait_ms, req },
        6 => Op::AcquireAll {
            keys: (0..b[3] % 4).map(|i| key(b[2].wrapping_add(i % 2))).collect(),
            spec,
            wait_ms,
            req,
        },
        7 => Op::Cancel { keys: vec![key(b[2]), key(b[3])], req },
        8 => Op::Release { key: key(b[2]), token },
        9 => Op::ReleaseAll,
        10 => Op::Renew { key: key(b[2]), token, ttl_ms },
        11 => Op::ForceRelease {
            key: key(b[2]),
            token: b[3].is_multiple_of(2).then_some(token),
            delay_ms: b[3].is_multiple_of(3).then_some(lock_delay_ms),
        },
        _ => Op::Tick,
    };
    Request { session, seq: u64::from(b[3] % 3) * u64::from(b[4]), op }
}

/// Applies a sequence of requests, each built from six bytes. The sixth byte sets the delay before
/// the request.
fn program(data: &[u8]) {
    let mut ledgers = [Ledger::new(small_params()), Ledger::new(small_params())];
    let mut ticks_ms = 0;
    for (index, step) in data.chunks_exact(6).take(400).enumerate() {
        ticks_ms += u64::from(step[5]) * 3;
        let stamp = Stamp { term: 1, instance_id: 1, ticks_ms };
        apply(
            &mut ledgers,
            index as u64 + 1,
            &LogEntry { unix_ms: 0, stamp, ops: vec![operation(step)] },
        );
    }
    check_determinism(&ledgers);
}

fn program_seeds() -> Vec<Vec<u8>> {
    (1..4u8)
        .map(|n| {
            (0..240u32)
                .map(|i| (i.wrapping_mul(2_654_435_761).wrapping_mul(u32::from(n)) >> 13) as u8)
                .collect()
        })
        .collect()
}

/// Tries to restore a ledger from the raw input. Then splits the input into parts, wraps each part
/// in a valid envelope, and tries again.
fn snapshot(data: &[u8]) {
    let mut plain = Restore::new();
    if plain.push(data).is_ok() {
        let _ = plain.finish();
    }
    let mut restore = Restore::new();
    let mut rest = data;
    let mut kind = EnvelopeKind::Snapshot;
    while let Some((length, after)) = rest.split_first_chunk::<2>() {
        let (part, after) =
            after.split_at(after.len().min(usize::from(u16::from_le_bytes(*length))));
        if restore.push(&sealed(kind, part)).is_err() {
            return;
        }
        (rest, kind) = (after, EnvelopeKind::SnapshotPart);
    }
    if let Ok(ledger) = restore.finish() {
        let _ = ledger.state_hash();
    }
}

fn snapshot_seeds() -> Vec<Vec<u8>> {
    let mut ledger = Ledger::new(small_params());
    for (index, step) in program_seeds()[0].chunks_exact(6).enumerate() {
        let stamp = Stamp { term: 1, instance_id: 1, ticks_ms: index as u64 };
        ledger.apply(
            LogId { term: 1, index: index as u64 + 1 },
            &LogEntry { unix_ms: 0, stamp, ops: vec![operation(step)] },
            None,
            &mut Vec::new(),
            &mut Vec::new(),
        );
    }
    let mut seed = Vec::new();
    ledger
        .snapshot(&mut |mut stream| {
            while stream.len() >= codec::HEADER {
                let length =
                    u32::from_le_bytes([stream[4], stream[5], stream[6], stream[7]]) as usize;
                seed.extend_from_slice(&(length as u16).to_le_bytes());
                seed.extend_from_slice(&stream[codec::HEADER..codec::HEADER + length]);
                stream = &stream[codec::HEADER + length..];
            }
            Ok(())
        })
        .unwrap();
    vec![seed]
}

/// Decodes a snapshot file from the raw input, and from the input followed by a valid digest.
fn snapshot_file(data: &[u8]) {
    let digest = ring::digest::digest(&ring::digest::SHA256, data);
    for bytes in [data, &[data, digest.as_ref()].concat()] {
        let _ = crate::consensus::SnapshotFile::decode(bytes).map(|file| file.status());
    }
}

fn snapshot_file_seeds() -> Vec<Vec<u8>> {
    let mut file = crate::consensus::sample_snapshot_file();
    file.truncate(file.len() - ring::digest::SHA256_OUTPUT_LEN);
    vec![file]
}

const SEGMENT_SIZE: u64 = 16 << 10;

fn log(records: u8) -> CrashDisk {
    let disk = CrashDisk::new(1);
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let mut log = Wal::create(shared, 9, SEGMENT_SIZE, Box::new(SeededRng::new(2))).unwrap();
    for n in 0..records {
        log.append(u64::from(n) + 1, &[&[n; 40]]).unwrap();
        log.sync().unwrap();
    }
    disk
}

/// Opens a WAL with a partly overwritten segment. The input is a `u16` offset followed by the bytes
/// to write there.
fn segment(data: &[u8]) {
    let Some((offset, bytes)) = data.split_first_chunk::<2>() else { return };
    let disk = log(20);
    let name = disk.list().unwrap().into_iter().find(|n| n.starts_with("wal")).unwrap();
    let mut content = disk.content(&name);
    let offset = usize::from(u16::from_le_bytes(*offset)) % content.len();
    let end = (offset + bytes.len()).min(content.len());
    content[offset..end].copy_from_slice(&bytes[..end - offset]);
    disk.put(&name, &content);
    let shared: Arc<dyn Disk> = Arc::new(disk);
    if let Ok((log, _)) = Wal::open(shared, 9, SEGMENT_SIZE, Box::new(SeededRng::new(3))) {
        log.read(log.first_index()..=log.last_index(), &mut |index, record| {
            assert_eq!(record, [index as u8 - 1; 40], "a corrupted record was accepted");
            Ok(())
        })
        .unwrap();
    }
}

fn segment_seeds() -> Vec<Vec<u8>> {
    vec![
        vec![0, 16, 1, 2, 3],
        vec![0, 0, 9],
        vec![100, 16, 0, 0, 0, 0],
        [&[0u8, 17][..], &[0; 300]].concat(),
    ]
}

/// Loads settings from text.
fn config(data: &[u8]) {
    let mut config = Config::new();
    if config.load(&String::from_utf8_lossy(data)).is_err() {
        assert_eq!(config, Config::new(), "a failed load must change nothing");
    }
}

fn config_seeds() -> Vec<Vec<u8>> {
    vec![b"# a node\nnode_id = a1\ngate.mode = log-only\nsession_ttl_ms=5000\n".to_vec()]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Rng;

    /// Applies a few random mutations: bit flips, boundary values, deletion, duplication, splicing
    /// from `other`, and truncation.
    fn mutate(bytes: &mut Vec<u8>, other: &[u8], rng: &mut SeededRng) {
        for _ in 0..=rng.below(4) {
            let offset = rng.below(bytes.len() as u64 + 1) as usize;
            let len = rng.below((bytes.len() - offset) as u64 + 1).min(32) as usize;
            match rng.below(6) {
                0 if offset < bytes.len() => bytes[offset] ^= 1 << rng.below(8),
                1 if offset < bytes.len() => {
                    bytes[offset] =
                        [0, 1, 0x7f, 0x80, 0xfa, 0xfb, 0xfc, 0xfd, 0xff][rng.below(9) as usize]
                }
                2 => drop(bytes.drain(offset..offset + len)),
                3 => bytes
                    .splice(offset..offset, bytes[offset..offset + len].to_vec())
                    .for_each(drop),
                4 => {
                    let from = rng.below(other.len() as u64 + 1) as usize;
                    let piece = other[from..].iter().take(32).copied().collect::<Vec<_>>();
                    bytes.splice(offset..offset, piece).for_each(drop);
                }
                _ => bytes.truncate(offset.max(1)),
            }
        }
        bytes.truncate(1 << 14);
    }

    fn corpus(name: &str) -> Vec<Vec<u8>> {
        let Ok(files) =
            std::fs::read_dir(format!("{}/tests/fuzz/corpus/{name}", env!("CARGO_MANIFEST_DIR")))
        else {
            return Vec::new();
        };
        files.map(|file| std::fs::read(file.unwrap().path()).unwrap()).collect()
    }

    #[test]
    fn targets_pass_their_corpus_and_random_mutations() {
        let seed = std::env::var("TENURE_SEED").ok().and_then(|s| s.parse().ok()).unwrap_or(1);
        println!("TENURE_SEED={seed}");
        let mut rng = SeededRng::new(seed);
        for target in TARGETS {
            let inputs = [(target.seeds)(), corpus(target.name)].concat();
            assert!(!inputs.is_empty(), "{} has no seed inputs", target.name);
            inputs.iter().for_each(|i| (target.run)(i));
            // `conversation` is about 100 times slower than the other targets.
            for _ in 0..if target.name == "conversation" { 40 } else { 400 } {
                let mut bytes = inputs[rng.below(inputs.len() as u64) as usize].clone();
                mutate(&mut bytes, &inputs[rng.below(inputs.len() as u64) as usize], &mut rng);
                if std::panic::catch_unwind(|| (target.run)(&bytes)).is_err() {
                    panic!("{} panicked on {bytes:?}", target.name);
                }
            }
        }
    }

    #[test]
    fn seeds_pass_initial_validation() {
        for seed in entry_seeds() {
            assert!(
                codec::decode::<LogEntry>(
                    EnvelopeKind::Entry,
                    &sealed(EnvelopeKind::Entry, &seed),
                    1 << 20
                )
                .is_ok()
            );
        }
        assert!(
            Hello::decode(
                EnvelopeKind::NetHello,
                &sealed(EnvelopeKind::NetHello, &hello_seeds()[0])
            )
            .is_ok()
        );
        assert!(!message_seeds().is_empty());
        for seed in themis_seeds() {
            assert!(
                crate::orchestrator::planner::themis::from_json(
                    &serde_json::from_slice(&seed).unwrap()
                )
                .is_ok()
            );
        }
    }
}
