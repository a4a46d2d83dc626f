//! Backward compatibility tests: this build must read the log entries, snapshots and messages of
//! every recorded release.
//!
//! Each line of `tests/compat/RELEASE/messages.txt` holds one sample: its kind and hex bytes.
//! `RECORD_COMPAT=1 cargo test --lib tests::compat` records the current release, if it is missing.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::fmt::Write;
use std::path::{Path, PathBuf};

use bytes::BytesMut;

use crate::base::codec::{self, EnvelopeKind};
use crate::base::{Error, FeatureLevel, Status};
use crate::client;
use crate::consensus;
use crate::gossip;
use crate::ledger::{
    CommandSource, ENTRY_MAX, FIELDS, Ledger, LogEntry, LogId, Params, Request, Restore, Stamp,
    session_request, setup_requests,
};
use crate::net::{
    ConnectionClass, ConnectionRejection, ConnectionRejectionReason, DatagramSealer, Hello, Method,
    Party, PartyRole, frame,
};
use crate::replication::exchange::{PromiseRequest, PromiseResponse};
use crate::testing::fuzz::promise_samples;

/// A persisted or wire format under test.
struct RecordedKind {
    name: &'static str,
    samples: fn() -> Vec<Vec<u8>>,
    /// Returns whether this release can read the bytes.
    reads: fn(&[u8]) -> bool,
}

const KINDS: &[RecordedKind] = &[
    RecordedKind { name: "entry", samples: entries, reads: is_entry },
    RecordedKind { name: "snapshot", samples: snapshots, reads: is_snapshot },
    RecordedKind {
        name: "roster",
        samples: consensus::sample_commands,
        reads: consensus::is_command,
    },
    RecordedKind { name: "hello", samples: hellos, reads: is_hello },
    RecordedKind { name: "frame", samples: frames, reads: is_frame },
    RecordedKind {
        name: "member",
        samples: consensus::sample_messages,
        reads: consensus::is_message,
    },
    RecordedKind { name: "client", samples: client::samples, reads: client::round_trips },
    RecordedKind { name: "datagram", samples: datagrams, reads: is_datagram },
    RecordedKind { name: "promise", samples: promise_samples, reads: is_promise },
];

fn entry(request: Request) -> LogEntry {
    LogEntry {
        unix_ms: 0,
        stamp: Stamp { term: 1, instance_id: 2, ticks_ms: 3 },
        ops: vec![request],
    }
}

/// Returns the requests that populate a test ledger, followed by one request for each
/// variable-length field of an operation. The administrative ones occur again with a sender.
fn requests() -> Vec<Request> {
    let fields = FIELDS.iter().map(|field| session_request((field.op)(1)));
    let audited =
        fields.clone().filter_map(|request| request.audited(|| CommandSource::local("a")));
    setup_requests().into_iter().chain(fields).chain(audited).collect()
}

fn entries() -> Vec<Vec<u8>> {
    let encode = |request| codec::encode(EnvelopeKind::Entry, &entry(request)).unwrap();
    requests().into_iter().map(encode).collect()
}

fn is_entry(bytes: &[u8]) -> bool {
    let read = codec::decode::<LogEntry>(EnvelopeKind::Entry, bytes, ENTRY_MAX);
    read.is_ok_and(|entry| codec::encode(EnvelopeKind::Entry, &entry).unwrap() == bytes)
}

fn snapshots() -> Vec<Vec<u8>> {
    let mut ledger = Ledger::at_level(Params::default(), FeatureLevel::RELEASED);
    let mut snapshot = Vec::new();
    for (index, request) in (1..).zip(requests()) {
        let at = LogId { term: 1, index };
        ledger.apply(at, &entry(request), None, &mut Vec::new(), &mut Vec::new());
    }
    let mut write = |part: &[u8]| {
        snapshot.extend_from_slice(part);
        Ok(())
    };
    ledger.snapshot(&mut write).unwrap();
    vec![snapshot]
}

fn is_snapshot(bytes: &[u8]) -> bool {
    let mut restore = Restore::new();
    restore.push(bytes).is_ok()
        && restore
            .finish()
            .is_ok_and(|ledger| ledger.last_token().0 > 0 && ledger.counts().keys > 0)
}

fn is_promise(bytes: &[u8]) -> bool {
    PromiseRequest::from_bytes(bytes).is_ok() || PromiseResponse::from_bytes(bytes).is_ok()
}

fn hellos() -> Vec<Vec<u8>> {
    let hello = Hello {
        protocol: 1,
        protocol_min: 1,
        cluster: "c".into(),
        incarnation: 3,
        party: Party::Node("a".into()),
        role: PartyRole::Member,
        disk_id: 1,
        instance_id: 2,
        class: ConnectionClass::Bulk,
        to: Some("b".into()),
        address: "127.0.0.1:1".into(),
        has_acl_file: Default::default(),
    };
    let party = Party::Client("x".into());
    let (role, class) = (PartyRole::Client, ConnectionClass::Client);
    let client = Hello { party, role, class, to: None, ..hello.clone() };
    vec![
        hello.encode(EnvelopeKind::NetHello).unwrap(),
        client.encode(EnvelopeKind::NetHello).unwrap(),
        hello.encode(EnvelopeKind::NetWelcome).unwrap(),
        ConnectionRejection::new(ConnectionRejectionReason::Version, "why").encode(),
    ]
}

fn is_hello(bytes: &[u8]) -> bool {
    let mut kinds = [EnvelopeKind::NetHello, EnvelopeKind::NetWelcome].into_iter();
    let is_known = |hello: Hello| hello.check_compatible(&hello).is_ok();
    kinds.any(|kind| Hello::decode(kind, bytes).is_ok_and(is_known))
        || ConnectionRejection::decode(bytes).reason == ConnectionRejectionReason::Version
}

fn frames() -> Vec<Vec<u8>> {
    let error = frame::encode_error(&Error::new(Status::Busy, "no").with_token(3));
    let frame = |kind, payload: &[u8]| {
        let mut out = Vec::new();
        frame::encode_into(kind, 7, Method(1), payload, &mut out).unwrap();
        out
    };
    vec![frame(EnvelopeKind::NetRequest, b"payload"), frame(EnvelopeKind::NetFailure, &error)]
}

fn is_frame(bytes: &[u8]) -> bool {
    let read = frame::decode(&mut BytesMut::from(bytes), |_, _, _| 1 << 16);
    read.ok().flatten().is_some_and(|frame| {
        frame.kind != EnvelopeKind::NetFailure
            || frame::decode_error(&frame.payload).status() == Status::Busy
    })
}

fn sealer(node_name: &str, instance_id: u64) -> DatagramSealer {
    let mut sealer = DatagramSealer::new("c", node_name, instance_id);
    sealer.set_keys(&[(1, [7; 32])], 1);
    sealer
}

fn datagrams() -> Vec<Vec<u8>> {
    let mut sender = sealer("a", 1);
    gossip::sample_messages().iter().map(|m| sender.seal("b", m).unwrap()).collect()
}

fn is_datagram(bytes: &[u8]) -> bool {
    let mut datagram = bytes.to_vec();
    let opened = sealer("b", 2).open(&mut datagram).map(<[u8]>::to_vec);
    opened.is_ok_and(|message| gossip::sample_messages().contains(&message))
}

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat")
}

fn record() {
    let mut text = String::new();
    for kind in KINDS {
        for bytes in (kind.samples)() {
            let digits = bytes.iter().fold(String::new(), |mut digits, byte| {
                write!(digits, "{byte:02x}").unwrap();
                digits
            });
            writeln!(text, "{} {digits}", kind.name).unwrap();
        }
    }
    let release = env!("CARGO_PKG_VERSION").rsplit_once('.').unwrap().0;
    let folder = folder().join(release);
    std::fs::create_dir_all(&folder).unwrap();
    // Recording again would make a changed layout the recorded one.
    if !folder.join("messages.txt").exists() {
        std::fs::write(folder.join("messages.txt"), text).unwrap();
    }
}

#[test]
fn samples_from_earlier_releases_are_readable() {
    if std::env::var_os("RECORD_COMPAT").is_some() {
        record();
    }
    let mut releases = 0;
    for release in std::fs::read_dir(folder()).unwrap() {
        let path = release.unwrap().path().join("messages.txt");
        let Ok(text) = std::fs::read_to_string(&path) else { continue };
        releases += 1;
        let mut seen = std::collections::BTreeSet::new();
        for (number, line) in (1..).zip(text.lines()) {
            let (name, digits) = line.split_once(' ').unwrap();
            let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
            let bytes: Vec<u8> = (0..digits.len()).step_by(2).map(byte).collect();
            let kind = KINDS.iter().find(|kind| kind.name == name).unwrap();
            assert!(
                (kind.reads)(&bytes),
                "{}:{number}: cannot read this sample from an earlier release; see \
                 docs/operations/upgrade.md",
                path.display()
            );
            seen.insert(name.to_owned());
        }
        assert!(seen.len() >= 8, "{}: some kinds are missing: {seen:?}", path.display());
    }
    assert!(releases > 0, "no release is recorded in tests/compat");
}
