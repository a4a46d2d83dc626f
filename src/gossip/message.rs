//! Wire format of gossip messages. Each message is sent in one encrypted datagram.
//!
//! ```text
//! kind u8 | sender | incarnation u64 | rev u64 | seq u32 | target (pings) | n u8 | n updates
//! update: state u8 | name | incarnation u64 | accuser (Suspect)          names: length u8, bytes
//! ```
//!
//! Each gossip update describes one peer. `rev` is the sender's revision of the directory. Integers
//! are little-endian. Decoding is strict: any deviation, including trailing bytes, is rejected.

use super::peer::PeerState;
use crate::base::ids::NODE_ID_MAX;

/// Maximum message size in bytes: a 1200-byte datagram minus the 37 bytes of encryption header and
/// tag.
pub const MESSAGE_MAX: usize = 1_163;
/// Exclusive upper bound on incarnations.
const INCARNATION_END: u64 = 1 << 62;

/// Message type. The values are part of the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MessageKind {
    /// Direct probe.
    Ping = 1,
    /// Response to a ping, either direct or relayed.
    Ack = 2,
    /// Indirect probe request (SWIM's ping-req): ping the target and relay its ack.
    PingRequest = 3,
    /// Response to an indirect probe request whose target did not reply in time.
    Nack = 4,
    /// Gossip updates only.
    Gossip = 5,
}

impl MessageKind {
    fn from_number(number: u8) -> Option<MessageKind> {
        use MessageKind::{Ack, Gossip, Nack, Ping, PingRequest};
        [Ping, Ack, PingRequest, Nack, Gossip].into_iter().find(|kind| *kind as u8 == number)
    }

    fn has_target(self) -> bool {
        matches!(self, MessageKind::Ping | MessageKind::PingRequest)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct GossipHeader<'a> {
    pub(super) kind: MessageKind,
    pub(super) sender: &'a str,
    /// The sender's incarnation.
    pub(super) incarnation: u64,
    /// The sender's directory revision.
    pub(super) rev: u64,
    /// Probe sequence number, used to match responses to requests.
    pub(super) seq: u32,
    /// The peer to probe. Empty except in `Ping` and `PingRequest`.
    pub(super) target: &'a str,
}

/// A gossip update about one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct GossipUpdate<'a> {
    pub(super) name: &'a str,
    pub(super) state: PeerState,
    pub(super) incarnation: u64,
    /// The process that raised the suspicion. Empty unless `state` is suspect.
    pub(super) accuser: &'a str,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct GossipMessage<'a> {
    pub(super) header: GossipHeader<'a>,
    pub(super) updates: Vec<GossipUpdate<'a>>,
}

/// Returns whether `name` is valid in the wire format.
pub(super) fn is_valid_name(name: &str) -> bool {
    (1..=NODE_ID_MAX).contains(&name.len()) && name.bytes().all(|b| b.is_ascii_graphic())
}

struct MessageReader<'a>(&'a [u8]);

impl<'a> MessageReader<'a> {
    fn bytes(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.bytes(N)?.try_into().ok()
    }

    fn byte(&mut self) -> Option<u8> {
        self.array().map(u8::from_le_bytes)
    }

    fn read_u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    fn incarnation(&mut self) -> Option<u64> {
        self.read_u64().filter(|incarnation| *incarnation < INCARNATION_END)
    }

    fn name(&mut self) -> Option<&'a str> {
        let length = self.byte()?;
        std::str::from_utf8(self.bytes(usize::from(length))?)
            .ok()
            .filter(|name| is_valid_name(name))
    }

    fn update(&mut self) -> Option<GossipUpdate<'a>> {
        let state = PeerState::from_number(self.byte()?)?;
        let (name, incarnation) = (self.name()?, self.incarnation()?);
        let accuser = if state == PeerState::Suspect { self.name()? } else { "" };
        Some(GossipUpdate { name, state, incarnation, accuser })
    }
}

impl<'a> GossipMessage<'a> {
    /// Returns `None` if the message is malformed.
    pub(super) fn decode(bytes: &'a [u8]) -> Option<GossipMessage<'a>> {
        if bytes.len() > MESSAGE_MAX {
            return None;
        }
        let mut reader = MessageReader(bytes);
        let kind = MessageKind::from_number(reader.byte()?)?;
        let header = GossipHeader {
            kind,
            sender: reader.name()?,
            incarnation: reader.incarnation()?,
            rev: reader.read_u64()?,
            seq: u32::from_le_bytes(reader.array()?),
            target: if kind.has_target() { reader.name()? } else { "" },
        };
        let count = reader.byte()?;
        let updates = (0..count).map(|_| reader.update()).collect::<Option<Vec<_>>>()?;
        reader.0.is_empty().then_some(GossipMessage { header, updates })
    }
}

pub(super) struct MessageWriter {
    bytes: Vec<u8>,
    /// Offset of the update count in `bytes`.
    count_at: usize,
}

impl MessageWriter {
    /// Writes the header, with an update count of 0.
    pub(super) fn new(header: &GossipHeader<'_>) -> MessageWriter {
        let mut writer = MessageWriter { bytes: Vec::with_capacity(256), count_at: 0 };
        writer.bytes.push(header.kind as u8);
        writer.name(header.sender);
        writer.bytes.extend_from_slice(&header.incarnation.to_le_bytes());
        writer.bytes.extend_from_slice(&header.rev.to_le_bytes());
        writer.bytes.extend_from_slice(&header.seq.to_le_bytes());
        if header.kind.has_target() {
            writer.name(header.target);
        }
        writer.count_at = writer.bytes.len();
        writer.bytes.push(0);
        writer
    }

    fn name(&mut self, name: &str) {
        // The length fits in a byte because `is_valid_name` validates names on input.
        self.bytes.push(name.len() as u8);
        self.bytes.extend_from_slice(name.as_bytes());
    }

    /// Appends an update. If the update does not fit, returns false and leaves the message
    /// unchanged.
    pub(super) fn update(&mut self, update: &GossipUpdate<'_>) -> bool {
        let (start, count) = (self.bytes.len(), self.bytes[self.count_at]);
        self.bytes.push(update.state as u8);
        self.name(update.name);
        self.bytes.extend_from_slice(&update.incarnation.to_le_bytes());
        if update.state == PeerState::Suspect {
            self.name(update.accuser);
        }
        let fits = self.bytes.len() <= MESSAGE_MAX && count < u8::MAX;
        if fits {
            self.bytes[self.count_at] = count + 1;
        } else {
            self.bytes.truncate(start);
        }
        fits
    }

    pub(super) fn finish(self) -> Vec<u8> {
        self.bytes
    }
}

/// Fuzz target: any input that decodes must re-encode to the same bytes.
#[cfg(any(test, tenure_fuzz))]
pub fn fuzz_message(bytes: &[u8]) {
    let Some(message) = GossipMessage::decode(bytes) else { return };
    let mut writer = MessageWriter::new(&message.header);
    assert!(message.updates.iter().all(|update| writer.update(update)));
    assert_eq!(writer.finish(), bytes);
}

/// Builds a message from `sender` with one update about `peer`.
#[cfg(test)]
pub(crate) fn sample_update(
    (sender, incarnation): (&str, u64),
    rev: u64,
    peer: (&str, u64),
    state: PeerState,
) -> Vec<u8> {
    let kind = MessageKind::Gossip;
    let header = GossipHeader { kind, sender, incarnation, rev, seq: 0, target: "" };
    let accuser = if state == PeerState::Suspect { sender } else { "" };
    let mut writer = MessageWriter::new(&header);
    writer.update(&GossipUpdate { name: peer.0, state, incarnation: peer.1, accuser });
    writer.finish()
}

/// Returns one sample message of each kind.
#[cfg(any(test, tenure_fuzz))]
pub fn sample_messages() -> Vec<Vec<u8>> {
    let update = |state| GossipUpdate {
        name: "b",
        state,
        incarnation: 7 << 20,
        accuser: if state == PeerState::Suspect { "c" } else { "" },
    };
    (1..=5)
        .filter_map(MessageKind::from_number)
        .map(|kind| {
            let target = if kind.has_target() { "b" } else { "" };
            let mut writer = MessageWriter::new(&GossipHeader {
                kind,
                sender: "a",
                incarnation: 3 << 20,
                rev: 9,
                seq: 77,
                target,
            });
            for number in 1..=4 {
                PeerState::from_number(number).map(|state| writer.update(&update(state)));
            }
            writer.finish()
        })
        .collect()
}
