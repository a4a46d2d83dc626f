//! bincode serialization for everything the library stores or sends. Each value is wrapped in an
//! envelope with a version, kind, length and checksum:
//!
//! ```text
//! magic u16 | version u8 | kind u8 | length u32 | crc32c u32 | body      (integers little-endian)
//! ```
//! The checksum covers the version, kind, length and body, and is verified before decoding. A body
//! that exceeds the caller's limit is rejected without being read. Trailing bytes are rejected too,
//! except by [`decode_extensible`].
//!
//! The format is positional, so a type cannot gain a field. Types that must are [`super::tagged`].
#![expect(clippy::disallowed_methods, reason = "wraps bincode")]

use bincode::de::Decoder;
use bincode::enc::write::SizeWriter;
use bincode::error::DecodeError;
pub use bincode::{Decode, Encode};

use super::error::{Error, Result};
use super::status::Status;

/// Envelope header size, in bytes.
pub const HEADER: usize = 12;
const MAGIC: u16 = 0x4e54;
/// Version of the envelope itself. The layout of its body has its own number, the feature level.
pub const VERSION: u8 = 1;
/// Maximum memory that decoding one value may allocate, in bytes, regardless of the caller's limit.
/// A tagged part counts with its encoded length, to which its memory is proportional.
const DECODE_LIMIT: usize = 64 << 20;
/// Allocation limit for [`decode_large`], in bytes. The factor is 8 because a decoded integer can
/// be up to eight times the size of its varint encoding.
const LARGE_LIMIT: usize = 8 * DECODE_LIMIT;
/// Carries the equivalent of `UnexpectedVariant` from a tagged value through bincode.
pub(super) const UNKNOWN_TAGGED_VARIANT: &str = "unknown variant, written by a newer release";

/// Envelope payload type. The values are persisted: append new ones and never change existing ones.
#[repr(u8)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EnvelopeKind {
    /// A ledger log entry.
    Entry = 1,
    /// Ledger snapshot header.
    Snapshot = 2,
    /// A chunk of a ledger snapshot.
    SnapshotPart = 3,
    /// A data directory's identity.
    Identity = 4,
    /// A metadata value.
    Meta = 5,
    /// A message between Raft members.
    Consensus = 6,
    /// The highest epoch of each fenced resource.
    EpochFence = 7,
    /// A message between a client and a member.
    Client = 8,
    /// A read-index request or response between replicas of a group, transported by the host.
    ShardReads = 9,
    /// An RPC request or response between nodes.
    NodeCall = 10,
    /// A primary's request for promises.
    PromiseRequest = 11,
    /// A replica's promises.
    PromiseResponse = 12,

    // 32..=63 are network frames, documented in `crate::net`.
    /// Handshake from the connecting process.
    NetHello = 32,
    /// Handshake response that accepts the connection.
    NetWelcome = 33,
    /// Handshake response that rejects the connection, with the reason.
    NetRejection = 34,
    /// A request.
    NetRequest = 35,
    /// A successful response.
    NetResponse = 36,
    /// An error response.
    NetFailure = 37,
    /// Cancels a request whose response is no longer needed.
    NetCancel = 38,
    /// A one-way message.
    NetEvent = 43,
    /// A liveness probe.
    NetPing = 44,
    /// The response to [`EnvelopeKind::NetPing`].
    NetPong = 45,
    /// Challenges the connecting process to prove that it knows the shared secret.
    NetChallenge = 46,
    /// Proof of the shared secret, sent by either side.
    NetProof = 47,
    /// A non-final chunk of a response that spans several frames. The final chunk is a
    /// [`EnvelopeKind::NetResponse`].
    NetResponsePart = 48,
}

fn config() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<DECODE_LIMIT>()
}

fn checksum(head: &[u8], body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(head), body)
}

/// Builds the header for a body made of `parts`, whose total size is `length`.
fn header(kind: EnvelopeKind, length: usize, parts: &[&[u8]]) -> [u8; HEADER] {
    let mut head = [0; HEADER];
    head[..2].copy_from_slice(&MAGIC.to_le_bytes());
    head[2] = VERSION;
    head[3] = kind as u8;
    head[4..8].copy_from_slice(&(length as u32).to_le_bytes());
    let start = crc32c::crc32c(&head[2..8]);
    let crc = parts.iter().fold(start, |crc, part| crc32c::crc32c_append(crc, part));
    head[8..].copy_from_slice(&crc.to_le_bytes());
    head
}

/// Returns the encoded size of `value` without the header, or `usize::MAX` if encoding fails.
pub fn length<T: Encode>(value: &T) -> usize {
    let mut size = SizeWriter::default();
    bincode::encode_into_writer(value, &mut size, config())
        .map_or(usize::MAX, |()| size.bytes_written)
}

/// Encodes `value` into a new envelope.
///
/// # Errors
/// [`Status::Internal`] if encoding fails; [`Status::Limit`] if the value is too large for an
/// envelope.
pub fn encode<T: Encode>(kind: EnvelopeKind, value: &T) -> Result<Vec<u8>> {
    let mut out = Vec::with_capacity(128);
    encode_into(kind, value, &mut out)?;
    Ok(out)
}

/// Appends an envelope containing `value` to `out`. On error, `out` is unchanged.
///
/// # Errors
/// Same as [`encode`].
pub fn encode_into<T: Encode>(kind: EnvelopeKind, value: &T, out: &mut Vec<u8>) -> Result<()> {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER]);
    let written = bincode::encode_into_std_write(value, out, config());
    let length = out.len() - start - HEADER;
    let failed = match written {
        Err(cause) => {
            Some(Error::new(Status::Internal, format!("cannot encode {kind:?}: {cause}")))
        }
        Ok(_) if length > DECODE_LIMIT => Some(Error::new(
            Status::Limit,
            format!("cannot encode {kind:?}: {length} bytes exceeds the limit of {DECODE_LIMIT}"),
        )),
        Ok(_) => None,
    };
    if let Some(error) = failed {
        out.truncate(start);
        return Err(error);
    }
    let (head, body) = out[start..].split_at_mut(HEADER);
    head.copy_from_slice(&header(kind, length, &[body]));
    Ok(())
}

/// Appends an envelope whose body is the concatenation of `parts`. On error, `out` is unchanged.
///
/// # Errors
/// [`Status::Limit`] if the body is too large for an envelope.
pub fn seal_into(kind: EnvelopeKind, parts: &[&[u8]], out: &mut Vec<u8>) -> Result<()> {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    if length > DECODE_LIMIT {
        return Err(Error::new(
            Status::Limit,
            format!("cannot encode {kind:?}: {length} bytes exceeds the limit of {DECODE_LIMIT}"),
        ));
    }

    out.reserve(HEADER + length);
    out.extend_from_slice(&header(kind, length, parts));
    parts.iter().for_each(|part| out.extend_from_slice(part));
    Ok(())
}

/// A parsed envelope header, for streams where the body may not have arrived yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EnvelopeHeader {
    /// Raw [`EnvelopeKind`] value. It may be a kind that only newer versions define.
    pub kind: u8,
    /// Body length in bytes. Unverified until the checksum is checked.
    pub length: usize,
    crc: u32,
    prefix: u32,
}

impl EnvelopeHeader {
    /// Parses the first [`HEADER`] bytes of an envelope, without allocating a body.
    ///
    /// # Errors
    /// [`Status::DataVersion`] for a newer format version; [`Status::DataCorrupt`] for a bad magic
    /// number.
    pub fn parse(head: &[u8; HEADER]) -> Result<EnvelopeHeader> {
        if head[..2] != MAGIC.to_le_bytes() {
            return Err(Error::new(Status::DataCorrupt, "bad magic number"));
        }
        if head[2] > VERSION {
            return Err(Error::new(
                Status::DataVersion,
                format!("format version {} is newer than the supported version {VERSION}", head[2]),
            ));
        }
        let number =
            |at: usize| u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
        Ok(EnvelopeHeader {
            kind: head[3],
            length: number(4) as usize,
            crc: number(8),
            prefix: crc32c::crc32c(&head[2..8]),
        })
    }

    /// Returns whether `body` matches the header's length and checksum.
    pub fn matches(&self, body: &[u8]) -> bool {
        body.len() == self.length && crc32c::crc32c_append(self.prefix, body) == self.crc
    }
}

/// Validates that `bytes` is exactly one envelope, and returns its body.
fn open(kind: EnvelopeKind, bytes: &[u8], cap: usize) -> Result<&[u8]> {
    let corrupt =
        |reason: &str| Err(Error::new(Status::DataCorrupt, format!("{kind:?}: {reason}")));
    if bytes.len() < HEADER {
        return corrupt("truncated header");
    }
    let (head, body) = bytes.split_at(HEADER);
    if head[..2] != MAGIC.to_le_bytes() {
        return corrupt("bad magic number");
    }
    let length = u32::from_le_bytes([head[4], head[5], head[6], head[7]]) as usize;
    if length > cap {
        return corrupt("length exceeds the limit");
    }
    if length != body.len() {
        return corrupt("length does not match the header");
    }
    if checksum(&head[2..8], body).to_le_bytes() != head[8..12] {
        return corrupt("checksum mismatch");
    }
    // Checked after the checksum, so that a corrupted version byte is reported as corruption.
    if head[2] > VERSION {
        return Err(Error::new(
            Status::DataVersion,
            format!(
                "{kind:?}: format version {} is newer than the supported version {VERSION}",
                head[2]
            ),
        ));
    }
    if head[3] != kind as u8 {
        return corrupt("unexpected envelope kind");
    }
    Ok(body)
}

/// Converts bincode's errors to the library's errors, and rejects trailing bytes.
fn finish_decode<T>(
    kind: EnvelopeKind,
    body: &[u8],
    decoded: std::result::Result<(T, usize), DecodeError>,
) -> Result<T> {
    match decoded {
        Ok((value, used)) if used == body.len() => Ok(value),
        Ok(_) => Err(Error::new(Status::DataCorrupt, format!("{kind:?}: trailing bytes"))),
        // Variants are only ever added, so an unknown one comes from a newer version.
        Err(DecodeError::UnexpectedVariant { type_name, found, .. }) => Err(Error::new(
            Status::DataVersion,
            format!("{kind:?}: unknown variant {found} of {type_name}, written by a newer release"),
        )),
        Err(DecodeError::Other(UNKNOWN_TAGGED_VARIANT)) => {
            Err(Error::new(Status::DataVersion, format!("{kind:?}: {UNKNOWN_TAGGED_VARIANT}")))
        }
        Err(cause) => Err(Error::new(Status::DataCorrupt, format!("corrupt {kind:?}: {cause}"))),
    }
}

/// Decodes `bytes`, which must be exactly one envelope with a body of at most `cap` bytes.
///
/// # Errors
/// [`Status::DataVersion`] for data from a newer version, otherwise [`Status::DataCorrupt`]. The
/// message describes the problem; the caller should add the file or peer name.
pub fn decode<T: Decode<()>>(kind: EnvelopeKind, bytes: &[u8], cap: usize) -> Result<T> {
    let body = open(kind, bytes, cap)?;
    finish_decode(kind, body, bincode::decode_from_slice(body, config()))
}

/// Like [`decode`], but ignores trailing bytes so that later releases can append fields.
///
/// # Errors
/// Same as [`decode`].
pub fn decode_extensible<T: Decode<()>>(kind: EnvelopeKind, bytes: &[u8], cap: usize) -> Result<T> {
    let body = open(kind, bytes, cap)?;
    let decoded = bincode::decode_from_slice(body, config());
    finish_decode(kind, body, decoded.map(|(value, _)| (value, body.len())))
}

/// Like [`decode`], with a higher allocation limit for multi-megabyte bodies.
///
/// # Errors
/// Same as [`decode`].
pub fn decode_large<T: Decode<()>>(kind: EnvelopeKind, bytes: &[u8], cap: usize) -> Result<T> {
    let body = open(kind, bytes, cap)?;
    finish_decode(
        kind,
        body,
        bincode::decode_from_slice(body, bincode::config::standard().with_limit::<LARGE_LIMIT>()),
    )
}

/// Splits a stream into its envelopes, without verifying them. Ends after the first error.
pub fn envelopes(mut bytes: &[u8]) -> impl Iterator<Item = Result<&[u8]>> {
    std::iter::from_fn(move || {
        let rest = Some(std::mem::take(&mut bytes)).filter(|rest| !rest.is_empty())?;
        let truncated = || Error::new(Status::DataCorrupt, "truncated envelope");
        let head = rest.first_chunk().ok_or_else(truncated).and_then(EnvelopeHeader::parse);
        Some(head.and_then(|head| {
            let envelope;
            (envelope, bytes) =
                rest.split_at_checked(HEADER + head.length).ok_or_else(truncated)?;
            Ok(envelope)
        }))
    })
}

/// Decodes the body of an envelope piece by piece, for a caller that does not know its layout yet.
#[derive(Debug)]
pub struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    /// Verifies the envelope.
    ///
    /// # Errors
    /// Same as [`decode`].
    pub fn open(kind: EnvelopeKind, bytes: &'a [u8]) -> Result<Reader<'a>> {
        open(kind, bytes, DECODE_LIMIT).map(Reader)
    }

    /// Decodes the next value. After an error, the position is unchanged.
    ///
    /// # Errors
    /// [`Status::DataCorrupt`] if the next bytes are no such value.
    pub fn read<T: Decode<()>>(&mut self) -> Result<T> {
        let (value, used) = bincode::decode_from_slice(self.0, config())
            .map_err(|cause| Error::new(Status::DataCorrupt, cause.to_string()))?;
        self.0 = &self.0[used..];
        Ok(value)
    }

    /// Returns whether the whole body has been read.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Decodes a value from the log. Returns `None` if the checksum is valid but the body is
/// undecodable or longer than `cap`. A valid checksum means that every member has the same bytes.
/// Every member therefore gets `None`, and can skip the value without diverging from the others.
///
/// # Errors
/// [`Status::DataCorrupt`] for corrupted bytes; [`Status::DataVersion`] for data from a newer
/// version.
pub fn decode_logged<T: Decode<()>>(
    kind: EnvelopeKind,
    bytes: &[u8],
    cap: usize,
) -> Result<Option<T>> {
    let truncated = || Error::new(Status::DataCorrupt, format!("{kind:?}: truncated header"));
    let (head, body) = bytes.split_first_chunk::<HEADER>().ok_or_else(truncated)?;
    let head = EnvelopeHeader::parse(head)?;
    if head.kind != kind as u8 || !head.matches(body) {
        return Err(Error::new(
            Status::DataCorrupt,
            format!("{kind:?}: unexpected envelope kind or checksum mismatch"),
        ));
    }
    match decode(kind, bytes, cap) {
        Err(e) if e.status() == Status::DataCorrupt => Ok(None),
        read => read.map(Some),
    }
}

/// A field that a release has appended to a message. It is false in the messages of earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode)]
pub struct AppendedFlag(pub bool);

impl<Context> Decode<Context> for AppendedFlag {
    fn decode<D: Decoder<Context = Context>>(
        decoder: &mut D,
    ) -> std::result::Result<AppendedFlag, DecodeError> {
        match bool::decode(decoder) {
            Err(DecodeError::UnexpectedEnd { .. }) => Ok(AppendedFlag(false)),
            flag => flag.map(AppendedFlag),
        }
    }
}

bincode::impl_borrow_decode!(AppendedFlag);

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[derive(Debug, PartialEq, Encode, Decode)]
    struct Sample {
        name: Vec<u8>,
        count: u64,
        next: Option<u32>,
    }

    #[test]
    fn golden_bytes() {
        let bytes =
            encode(EnvelopeKind::Meta, &Sample { name: b"ab".to_vec(), count: 300, next: Some(7) })
                .unwrap();
        assert_eq!(
            bytes,
            [
                0x54, 0x4e, 1, 5, 8, 0, 0, 0, bytes[8], bytes[9], bytes[10], bytes[11], 2, b'a',
                b'b', 251, 44, 1, 1, 7
            ],
            "the version 1 format must never change"
        );
        assert_eq!(
            u32::from_le_bytes([bytes[8], bytes[9], bytes[10], bytes[11]]),
            checksum(&bytes[2..8], &bytes[12..])
        );
    }

    #[test]
    fn oversized_length_prefix_does_not_allocate() {
        // A 9-byte length prefix declares 2^60 items. Without a limit, bincode would allocate them.
        let mut body = vec![253];
        body.extend_from_slice(&(1u64 << 60).to_le_bytes());
        let mut bytes = encode(EnvelopeKind::Meta, &()).unwrap();
        bytes[4] = body.len() as u8;
        bytes.extend_from_slice(&body);
        let crc = checksum(&bytes[2..8], &body);
        bytes[8..12].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(
            decode::<Vec<u64>>(EnvelopeKind::Meta, &bytes, 100).unwrap_err().status(),
            Status::DataCorrupt
        );
    }

    #[test]
    fn invalid_envelopes_are_rejected() {
        let good = encode(EnvelopeKind::Meta, &5u64).unwrap();
        assert_eq!(decode::<u64>(EnvelopeKind::Meta, &good, 100).unwrap(), 5);
        assert_eq!(
            decode::<u64>(EnvelopeKind::Entry, &good, 100).unwrap_err().status(),
            Status::DataCorrupt
        );
        assert_eq!(
            decode::<u64>(EnvelopeKind::Meta, &good, 0).unwrap_err().status(),
            Status::DataCorrupt
        );
        assert_eq!(
            decode::<u64>(EnvelopeKind::Meta, &good[..5], 100).unwrap_err().status(),
            Status::DataCorrupt
        );
        let mut newer = good.clone();
        newer[2] = VERSION + 1;
        let crc = checksum(&newer[2..8], &newer[12..]);
        newer[8..12].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(
            decode::<u64>(EnvelopeKind::Meta, &newer, 100).unwrap_err().status(),
            Status::DataVersion
        );
    }

    #[test]
    fn seal_into_matches_encode() {
        let mut out = vec![9];
        seal_into(EnvelopeKind::NetPing, &[b"ab", b"", b"c"], &mut out).unwrap();
        assert_eq!(out[..9], [9, 0x54, 0x4e, 1, 44, 3, 0, 0, 0]);
        assert_eq!(out[13..], *b"abc");
        let head = EnvelopeHeader::parse(out[1..13].try_into().unwrap()).unwrap();
        assert_eq!((head.kind, head.length), (44, 3));
        assert!(head.matches(b"abc") && !head.matches(b"abd") && !head.matches(b"ab"));
        let same = encode(EnvelopeKind::Meta, &7u8).unwrap();
        let mut sealed = Vec::new();
        seal_into(EnvelopeKind::Meta, &[&[7]], &mut sealed).unwrap();
        assert_eq!(sealed, same, "seal_into and encode must agree");
    }

    proptest! {
        #[test]
        fn round_trip(name: Vec<u8>, count: u64, next: Option<u32>) {
            let value = Sample { name, count, next };
            let bytes = encode(EnvelopeKind::Meta, &value).unwrap();
            prop_assert_eq!(decode::<Sample>(EnvelopeKind::Meta, &bytes, 1 << 20).unwrap(), value);
        }

        #[test]
        fn bit_flip_is_detected(count: u64, bit in 0usize..160) {
            let value = Sample { name: b"name".to_vec(), count, next: None };
            let mut bytes = encode(EnvelopeKind::Meta, &value).unwrap();
            let bit = bit % (bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(decode::<Sample>(EnvelopeKind::Meta, &bytes, 1 << 20).is_err());
        }

        #[test]
        fn arbitrary_input_does_not_panic(bytes: Vec<u8>) {
            let _ = decode::<Sample>(EnvelopeKind::Meta, &bytes, 1 << 20);
        }
    }
}
