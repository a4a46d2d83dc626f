//! Wire format of gossip messages. Each message is sent in one sealed datagram.
//!
//! ```text
//! kind u8 | sender | incarnation u64 | rev u64 | seq u32 | target (pings) | n u8 | n updates
//! update: state u8 | name | incarnation u64 | accuser (Suspect)          names: length u8, bytes
//! ```
//! Each gossip update describes one peer. Integers are little-endian. Decoding is strict: any
//! deviation, including trailing bytes, is rejected.

use super::peer::PeerState;
use crate::base::ids::NODE_ID_MAX;

/// Maximum message size in bytes: a 1200-byte datagram minus the envelope.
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
    Ask = 3,
    /// Response to an indirect probe request whose target did not reply in time.
    Nack = 4,
    /// Gossip updates only.
    Gossip = 5,
}

impl MessageKind {
    fn from_number(number: u8) -> Option<MessageKind> {
        use MessageKind::{Ack, Ask, Gossip, Nack, Ping};
        [Ping, Ack, Ask, Nack, Gossip].into_iter().find(|kind| *kind as u8 == number)
    }

    fn has_target(self) -> bool {
        matches!(self, MessageKind::Ping | MessageKind::Ask)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MessageHead<'a> {
    pub(super) kind: MessageKind,
    pub(super) sender: &'a str,
    /// The sender's incarnation.
    pub(super) incarnation: u64,
    /// The sender's directory revision.
    pub(super) rev: u64,
    /// Probe sequence number, used to match responses to requests.
    pub(super) number: u32,
    /// The peer to probe. Empty except in `Ping` and `PingRequest`.
    pub(super) target: &'a str,
}

/// A gossip update about one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PeerClaim<'a> {
    pub(super) name: &'a str,
    pub(super) state: PeerState,
    pub(super) incarnation: u64,
    /// The process that raised the suspicion. Empty unless `state` is suspect.
    pub(super) accuser: &'a str,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct GossipMessage<'a> {
    pub(super) head: MessageHead<'a>,
    pub(super) claims: Vec<PeerClaim<'a>>,
}

/// Returns whether `name` is valid in the wire format.
pub(super) fn is_name(name: &str) -> bool {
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

    fn number(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    fn incarnation(&mut self) -> Option<u64> {
        self.number().filter(|incarnation| *incarnation < INCARNATION_END)
    }

    fn name(&mut self) -> Option<&'a str> {
        let length = self.byte()?;
        std::str::from_utf8(self.bytes(usize::from(length))?).ok().filter(|name| is_name(name))
    }

    fn claim(&mut self) -> Option<PeerClaim<'a>> {
        let state = PeerState::from_number(self.byte()?)?;
        let (name, incarnation) = (self.name()?, self.incarnation()?);
        let accuser = if state == PeerState::Suspect { self.name()? } else { "" };
        Some(PeerClaim { name, state, incarnation, accuser })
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
        let head = MessageHead {
            kind,
            sender: reader.name()?,
            incarnation: reader.incarnation()?,
            rev: reader.number()?,
            number: u32::from_le_bytes(reader.array()?),
            target: if kind.has_target() { reader.name()? } else { "" },
        };
        let count = reader.byte()?;
        let claims = (0..count).map(|_| reader.claim()).collect::<Option<Vec<_>>>()?;
        reader.0.is_empty().then_some(GossipMessage { head, claims })
    }
}

pub(super) struct MessageWriter {
    bytes: Vec<u8>,
    /// Offset of the update count in `bytes`.
    count_at: usize,
}

impl MessageWriter {
    /// Writes the header, with an update count of 0.
    pub(super) fn new(head: &MessageHead<'_>) -> MessageWriter {
        let mut writer = MessageWriter { bytes: Vec::with_capacity(256), count_at: 0 };
        writer.bytes.push(head.kind as u8);
        writer.name(head.sender);
        writer.bytes.extend_from_slice(&head.incarnation.to_le_bytes());
        writer.bytes.extend_from_slice(&head.rev.to_le_bytes());
        writer.bytes.extend_from_slice(&head.number.to_le_bytes());
        if head.kind.has_target() {
            writer.name(head.target);
        }
        writer.count_at = writer.bytes.len();
        writer.bytes.push(0);
        writer
    }

    fn name(&mut self, name: &str) {
        // The length fits in a byte because `is_name` validates names on input.
        self.bytes.push(name.len() as u8);
        self.bytes.extend_from_slice(name.as_bytes());
    }

    /// Appends an update. Returns false, leaving the message unchanged, if it does not fit.
    pub(super) fn claim(&mut self, claim: &PeerClaim<'_>) -> bool {
        let (start, count) = (self.bytes.len(), self.bytes[self.count_at]);
        self.bytes.push(claim.state as u8);
        self.name(claim.name);
        self.bytes.extend_from_slice(&claim.incarnation.to_le_bytes());
        if claim.state == PeerState::Suspect {
            self.name(claim.accuser);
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
pub fn survive_message(bytes: &[u8]) {
    let Some(message) = GossipMessage::decode(bytes) else { return };
    let mut writer = MessageWriter::new(&message.head);
    assert!(message.claims.iter().all(|claim| writer.claim(claim)));
    assert_eq!(writer.finish(), bytes);
}

/// Builds a message from `sender` with one update about `peer`.
#[cfg(test)]
pub(crate) fn sample_claim(
    (sender, incarnation): (&str, u64),
    rev: u64,
    peer: (&str, u64),
    state: PeerState,
) -> Vec<u8> {
    let kind = MessageKind::Gossip;
    let head = MessageHead { kind, sender, incarnation, rev, number: 0, target: "" };
    let accuser = if state == PeerState::Suspect { sender } else { "" };
    let mut writer = MessageWriter::new(&head);
    writer.claim(&PeerClaim { name: peer.0, state, incarnation: peer.1, accuser });
    writer.finish()
}

/// Returns one sample message of each kind.
#[cfg(any(test, tenure_fuzz))]
pub fn sample_messages() -> Vec<Vec<u8>> {
    let claim = |state| PeerClaim {
        name: "b",
        state,
        incarnation: 7 << 20,
        accuser: if state == PeerState::Suspect { "c" } else { "" },
    };
    (1..=5)
        .filter_map(MessageKind::from_number)
        .map(|kind| {
            let target = if kind.has_target() { "b" } else { "" };
            let mut writer = MessageWriter::new(&MessageHead {
                kind,
                sender: "a",
                incarnation: 3 << 20,
                rev: 9,
                number: 77,
                target,
            });
            for number in 1..=4 {
                PeerState::from_number(number).map(|state| writer.claim(&claim(state)));
            }
            writer.finish()
        })
        .collect()
}
