//! Wire format of the messages on a connection. Each frame is a [`crate::base::codec`] envelope: a
//! header (version, kind, length and checksum) followed by a body. The body starts with a
//! fixed-size *prelude*, which holds `id`, `method` and two reserved bytes. The payload follows.
//!
//! ```text
//! envelope header (12) | id u64 | method u16 | zero u16 | payload       (integers little-endian)
//! ```
//! `id` is the request ID, assigned by the dialler (the side that opened the connection). `method`
//! identifies the payload type for higher layers.

use bytes::{Buf, Bytes, BytesMut};

use crate::base::codec::{self, EnvelopeHeader, EnvelopeKind, HEADER};
use crate::base::{Error, Result, Status, WireError};

/// Size of the prelude between the envelope header and the payload, in bytes.
pub const PRELUDE: usize = 12;
/// Maximum payload size of any frame, in bytes.
pub const PAYLOAD_MAX: usize = 8 << 20;
/// Maximum size of a handshake frame, in bytes.
pub const HELLO_MAX: usize = 4096;
/// Maximum payload size of a failure frame (a status and a message), in bytes.
pub const FAILURE_MAX: usize = 8192;
/// Payloads smaller than this many bytes are copied out of the read buffer. Otherwise a small,
/// long-lived payload would keep the whole read buffer allocated.
const COPY_BELOW: usize = 4096;

/// Method ID of a request or event. Higher layers assign the IDs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Method(pub u16);

/// One decoded frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// Frame type: one of the `Net*` kinds that are valid after the handshake.
    pub kind: EnvelopeKind,
    /// Request ID.
    pub id: u64,
    /// Method ID, which determines how the payload is interpreted.
    pub method: Method,
    /// Bytes after the prelude.
    pub payload: Bytes,
}

/// Appends a frame to `out`.
///
/// # Errors
/// [`Status::Limit`] when the payload is larger than [`PAYLOAD_MAX`].
pub fn encode_into(
    kind: EnvelopeKind,
    id: u64,
    method: Method,
    payload: &[u8],
    out: &mut Vec<u8>,
) -> Result<()> {
    if payload.len() > PAYLOAD_MAX {
        return Err(Error::new(
            Status::Limit,
            format!("cannot send a payload of {} bytes: the limit is {PAYLOAD_MAX}", payload.len()),
        ));
    }
    let mut prelude = [0; PRELUDE];
    prelude[..8].copy_from_slice(&id.to_le_bytes());
    prelude[8..10].copy_from_slice(&method.0.to_le_bytes());
    codec::seal_into(kind, &[&prelude, payload], out)
}

fn kind(number: u8) -> Option<EnvelopeKind> {
    const AFTER_HELLO: [EnvelopeKind; 8] = [
        EnvelopeKind::NetRequest,
        EnvelopeKind::NetResponse,
        EnvelopeKind::NetResponsePart,
        EnvelopeKind::NetFailure,
        EnvelopeKind::NetCancel,
        EnvelopeKind::NetEvent,
        EnvelopeKind::NetPing,
        EnvelopeKind::NetPong,
    ];
    AFTER_HELLO.into_iter().find(|k| *k as u8 == number)
}

fn corrupt(message: impl Into<std::borrow::Cow<'static, str>>) -> Error {
    Error::new(Status::DataCorrupt, message)
}

/// Removes the next frame from `input`. Returns `None` if the frame is incomplete.
///
/// `cap(kind, id, method)` returns the maximum payload size, in bytes. It is called as soon as the
/// prelude has arrived, before memory is allocated for the payload. After an error the caller must
/// close the connection, because the rest of `input` cannot be parsed.
///
/// # Errors
/// [`Status::DataCorrupt`], [`Status::DataVersion`], or [`Status::Limit`] if the payload exceeds
/// its cap.
pub fn decode(
    input: &mut BytesMut,
    cap: impl FnOnce(EnvelopeKind, u64, Method) -> usize,
) -> Result<Option<Frame>> {
    let Some(head) = input.first_chunk::<HEADER>() else { return Ok(None) };
    let head = EnvelopeHeader::parse(head)?;
    let kind =
        kind(head.kind).ok_or_else(|| corrupt(format!("unknown frame kind {}", head.kind)))?;
    if head.length < PRELUDE || head.length > PRELUDE + PAYLOAD_MAX {
        return Err(corrupt(format!("{kind:?} has an invalid length of {} bytes", head.length)));
    }
    let Some(prelude) = input.get(HEADER..HEADER + PRELUDE) else { return Ok(None) };
    let (id, rest) = prelude.split_at(8);
    let id = u64::from_le_bytes([id[0], id[1], id[2], id[3], id[4], id[5], id[6], id[7]]);
    let method = Method(u16::from_le_bytes([rest[0], rest[1]]));
    if rest[2..4] != [0, 0] {
        return Err(corrupt(format!("{kind:?} has reserved bits set")));
    }
    let payload = head.length - PRELUDE;
    let allowed = match kind {
        EnvelopeKind::NetCancel | EnvelopeKind::NetPing | EnvelopeKind::NetPong => 0,
        EnvelopeKind::NetFailure => FAILURE_MAX,
        _ => cap(kind, id, method).min(PAYLOAD_MAX),
    };
    if payload > allowed {
        return Err(Error::new(
            Status::Limit,
            format!(
                "{kind:?} for method {} has {payload} bytes, but at most {allowed} are allowed",
                method.0
            ),
        ));
    }
    let total = HEADER + head.length;
    if input.len() < total {
        return Ok(None);
    }
    if !head.matches(&input[HEADER..total]) {
        return Err(corrupt(format!("{kind:?}: checksum mismatch")));
    }
    let payload = if payload < COPY_BELOW {
        let copy = Bytes::copy_from_slice(&input[HEADER + PRELUDE..total]);
        input.advance(total);
        copy
    } else {
        input.advance(HEADER + PRELUDE);
        input.split_to(payload).freeze()
    };
    Ok(Some(Frame { kind, id, method, payload }))
}

/// Encodes an error as the payload of a failure frame.
pub fn encode_error(error: &Error) -> Vec<u8> {
    codec::encode(EnvelopeKind::NetFailure, &WireError::from(error)).unwrap_or_default()
}

/// Decodes the error carried by a failure frame. If the payload is malformed, returns the decoding
/// error instead.
pub fn decode_error(payload: &[u8]) -> Error {
    codec::decode::<WireError>(EnvelopeKind::NetFailure, payload, FAILURE_MAX)
        .map_or_else(|unreadable| unreadable, Error::from)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn encode_one(kind: EnvelopeKind, payload: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        encode_into(kind, 0x0102, Method(7), payload, &mut out).unwrap();
        out
    }

    #[test]
    fn golden_bytes() {
        let bytes = encode_one(EnvelopeKind::NetRequest, b"xy");
        assert_eq!(bytes[..8], [0x54, 0x4e, 1, 35, 14, 0, 0, 0]);
        assert_eq!(
            bytes[8..12],
            crc32c::crc32c_append(crc32c::crc32c(&bytes[2..8]), &bytes[12..]).to_le_bytes()
        );
        assert_eq!(bytes[12..], [2, 1, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, b'x', b'y']);
        let error = encode_error(&Error::new(Status::Busy, "no").with_token(3));
        assert_eq!(error[12..], [2, 3, 2, b'n', b'o', 0], "status, token, message, retry delay");
    }

    #[test]
    fn oversized_length_is_rejected_before_the_payload_arrives() {
        let bytes = encode_one(EnvelopeKind::NetRequest, &[0; 100]);
        let mut input = BytesMut::from(&bytes[..HEADER + PRELUDE]);
        let error = decode(&mut input, |_, _, _| 99).unwrap_err();
        assert_eq!(error.status(), Status::Limit);
        assert!(error.message().contains("at most 99"), "{error}");
        assert!(decode(&mut input, |_, _, _| 100).unwrap().is_none());
        let mut huge = bytes[..HEADER].to_vec();
        huge[4..8].copy_from_slice(&u32::MAX.to_le_bytes());
        assert!(decode(&mut BytesMut::from(&huge[..]), |_, _, _| usize::MAX).is_err());
        let mut cancel = BytesMut::from(&encode_one(EnvelopeKind::NetCancel, b"x")[..]);
        assert_eq!(decode(&mut cancel, |_, _, _| usize::MAX).unwrap_err().status(), Status::Limit);
    }

    #[test]
    fn hello_frame_is_rejected_after_the_handshake() {
        let bytes = encode_one(EnvelopeKind::NetHello, b"");
        assert_eq!(
            decode(&mut BytesMut::from(&bytes[..]), |_, _, _| 10).unwrap_err().status(),
            Status::DataCorrupt
        );
    }

    #[test]
    fn errors_round_trip() {
        let error = Error::new(Status::Fenced, "no").with_token(77);
        assert_eq!(decode_error(&encode_error(&error)), error);
        assert_eq!(decode_error(b"junk").status(), Status::DataCorrupt);
    }

    proptest! {
        #[test]
        fn frames_decode_across_any_split(
            payloads in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..6000), 1..5),
            step in 1usize..5000,
        ) {
            let mut wire = Vec::new();
            for (i, p) in payloads.iter().enumerate() {
                encode_into(EnvelopeKind::NetEvent, i as u64, Method(1), p, &mut wire).unwrap();
            }
            let (mut input, mut seen) = (BytesMut::new(), Vec::new());
            for part in wire.chunks(step) {
                input.extend_from_slice(part);
                while let Some(frame) = decode(&mut input, |_, _, _| 6000).unwrap() {
                    prop_assert_eq!(frame.id, seen.len() as u64);
                    seen.push(frame.payload.to_vec());
                }
            }
            prop_assert_eq!(seen, payloads);
            prop_assert!(input.is_empty());
        }

        #[test]
        fn decoder_never_panics(bytes: Vec<u8>, head: bool, kind in 30u8..50) {
            let mut input = BytesMut::new();
            if head {
                input.extend_from_slice(&[0x54, 0x4e, 1, kind]);
            }
            input.extend_from_slice(&bytes);
            let before = input.len();
            while let Ok(Some(frame)) = decode(&mut input, |_, _, _| 1 << 20) {
                prop_assert!(frame.payload.len() <= before);
            }
            let _ = decode_error(&bytes);
        }

        #[test]
        fn flipped_bit_is_detected(payload: Vec<u8>, bit: usize) {
            let mut bytes = encode_one(EnvelopeKind::NetEvent, &payload);
            let bit = bit % (bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            let decoded = decode(&mut BytesMut::from(&bytes[..]), |_, _, _| 1 << 20);
            prop_assert!(!matches!(decoded, Ok(Some(_))));
        }
    }
}
