//! On-disk format of a log segment: a header followed by frames.
//!
//! ```text
//! segment: magic u64 | version u32 | crc u32 | number u64 | salt u64 | disk u128 | size u64
//!          | zeros up to 4096
//! frame:   length u32 | crc u32 | kind u8 | zero u8 x3 | round_start u32 | round u64 | index u64
//!          | body | zeros to a multiple of 8
//! ```
//! Integers are little-endian. A frame's checksum also covers the frame's offset and the segment's
//! salt, a random value mixed with the segment number. Stale frames in a recycled segment and
//! misdirected writes therefore fail validation.
//!
//! The frames written between two syncs form a *round*. `round` is the sequence number of the sync
//! that makes the frame durable, and `round_start` is the offset of the round's first frame. These
//! fields distinguish a torn write from corruption: a crash may lose any subset of the last round's
//! frames. But a round starts only after the previous round is synced, so a valid frame proves that
//! everything before its `round_start` offset was synced.

use crate::base::{Error, Result, Status};

pub(super) const SEGMENT_HEADER: usize = 4096;
pub(super) const FRAME_HEADER: usize = 32;
const MAGIC: u64 = u64::from_le_bytes(*b"tenurlog");
const VERSION: u32 = 1;

/// Frame type. The discriminants are stored on disk and must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WalFrameKind {
    /// Entry `index`; the body is its record.
    Entry = 1,
    /// Discards the entries after `index`.
    Truncate = 2,
    /// Discards the entries up to and including `index`.
    Purge = 3,
    /// First frame of a segment. `index` is the next entry's index, and the body is the last purged
    /// index.
    Start = 4,
    /// Last frame of a segment. The log continues in segment number `index`.
    Next = 5,
    /// Clean shutdown after entry `index`.
    Close = 6,
    /// Starts a new round after entry `index`. Only releases before 0.4, which have no sync proof,
    /// write it, after each sync.
    Synced = 7,
}

impl WalFrameKind {
    fn from_byte(byte: u8) -> Option<WalFrameKind> {
        [
            WalFrameKind::Entry,
            WalFrameKind::Truncate,
            WalFrameKind::Purge,
            WalFrameKind::Start,
            WalFrameKind::Next,
            WalFrameKind::Close,
            WalFrameKind::Synced,
        ]
        .into_iter()
        .find(|k| *k as u8 == byte)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub number: u64,
    pub salt: u64,
    pub disk_id: u128,
    pub size: u64,
}

impl SegmentHeader {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(SEGMENT_HEADER);
        out.extend_from_slice(&MAGIC.to_le_bytes());
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(&self.number.to_le_bytes());
        out.extend_from_slice(&self.salt.to_le_bytes());
        out.extend_from_slice(&self.disk_id.to_le_bytes());
        out.extend_from_slice(&self.size.to_le_bytes());
        out.resize(SEGMENT_HEADER, 0);
        let crc = SegmentHeader::checksum(&out);
        out[12..16].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Returns the salt for frame checksums. Mixing in the segment number makes the salt differ for
    /// each reuse of a file, even if the RNG repeats a value.
    pub fn frame_salt(&self) -> u64 {
        self.salt ^ self.number.wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    fn checksum(bytes: &[u8]) -> u32 {
        crc32c::crc32c_append(crc32c::crc32c(&bytes[..12]), &bytes[16..])
    }

    /// Decodes the header. The caller adds the file name to any error.
    pub fn decode(bytes: &[u8]) -> Result<SegmentHeader> {
        if u64_at(bytes, 0) != MAGIC {
            return Err(Error::new(Status::DataCorrupt, "not a log segment"));
        }
        if SegmentHeader::checksum(bytes) != u32_at(bytes, 12) {
            return Err(Error::new(Status::DataCorrupt, "checksum mismatch in the header"));
        }
        if u32_at(bytes, 8) != VERSION {
            return Err(Error::new(
                Status::DataVersion,
                format!(
                    "unsupported log version {}; this release reads version {VERSION}",
                    u32_at(bytes, 8)
                ),
            ));
        }
        let disk_id = u128::from(u64_at(bytes, 32)) | u128::from(u64_at(bytes, 40)) << 64;
        Ok(SegmentHeader {
            number: u64_at(bytes, 16),
            salt: u64_at(bytes, 24),
            disk_id,
            size: u64_at(bytes, 48),
        })
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    bytes.get(at..at + 4).and_then(|b| b.try_into().ok()).map_or(0, u32::from_le_bytes)
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    bytes.get(at..at + 8).and_then(|b| b.try_into().ok()).map_or(0, u64::from_le_bytes)
}

/// A frame without its checksum.
#[derive(Clone, Copy, Debug)]
pub(super) struct WalFrame<'a> {
    pub kind: WalFrameKind,
    pub round_start: u32,
    pub round: u64,
    pub index: u64,
    pub body: &'a [u8],
}

/// Returns the padded size of a frame whose body has `body` bytes.
pub(super) fn frame_size(body: usize) -> usize {
    FRAME_HEADER + body.next_multiple_of(8)
}

fn frame_checksum(salt: u64, position: u64, header: &[u8], body: &[u8]) -> u32 {
    let mut crc = crc32c::crc32c(&salt.to_le_bytes());
    crc = crc32c::crc32c_append(crc, &position.to_le_bytes());
    crc = crc32c::crc32c_append(crc, &header[..4]);
    crc = crc32c::crc32c_append(crc, &header[8..]);
    crc32c::crc32c_append(crc, body)
}

/// Encodes a frame into `out`. The frame is valid only at offset `position` of the segment with
/// this `salt`.
pub(super) fn encode_frame(out: &mut Vec<u8>, salt: u64, position: u64, frame: &WalFrame<'_>) {
    let start = out.len();
    out.extend_from_slice(&(frame.body.len() as u32).to_le_bytes());
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&[frame.kind as u8, 0, 0, 0]);
    out.extend_from_slice(&frame.round_start.to_le_bytes());
    out.extend_from_slice(&frame.round.to_le_bytes());
    out.extend_from_slice(&frame.index.to_le_bytes());
    out.extend_from_slice(frame.body);
    out.resize(start + frame_size(frame.body.len()), 0);
    let crc = frame_checksum(salt, position, &out[start..start + FRAME_HEADER], frame.body);
    out[start + 4..start + 8].copy_from_slice(&crc.to_le_bytes());
}

/// Reads the body length, in bytes, from a frame header.
pub(super) fn body_length(header: &[u8]) -> usize {
    u32_at(header, 0) as usize
}

/// Returns the frame at segment offset `position`, if it is complete and valid. `bytes` holds the
/// segment's contents starting at offset `from`.
pub(super) fn decode_frame(
    bytes: &[u8],
    from: usize,
    salt: u64,
    position: usize,
) -> Option<WalFrame<'_>> {
    let at = position.checked_sub(from)?;
    let header = bytes.get(at..at.checked_add(FRAME_HEADER)?)?;
    let kind = WalFrameKind::from_byte(header[8])?;
    let start = at + FRAME_HEADER;
    let end = start.checked_add(body_length(header))?;
    let body = bytes.get(start..end)?;
    // The checksum does not cover the padding, so check separately that it is all zeros.
    let padding = bytes.get(end..at.checked_add(frame_size(body.len()))?)?;
    if frame_checksum(salt, position as u64, header, body) != u32_at(header, 4)
        || padding.iter().any(|byte| *byte != 0)
    {
        return None;
    }
    Some(WalFrame {
        kind,
        round_start: u32_at(header, 12),
        round: u64_at(header, 16),
        index: u64_at(header, 24),
        body,
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let mut out = vec![0; 8];
        encode_frame(
            &mut out,
            5,
            8,
            &WalFrame {
                kind: WalFrameKind::Entry,
                round_start: 8,
                round: 3,
                index: 9,
                body: b"abc",
            },
        );
        let crc = out[12..16].to_vec();
        let mut expected = vec![0, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0];
        expected.extend_from_slice(&crc);
        expected.extend_from_slice(&[
            1, 0, 0, 0, 8, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0,
        ]);
        expected.extend_from_slice(b"abc\0\0\0\0\0");
        assert_eq!(out, expected, "the on-disk format of version 1 must never change");
        assert_eq!(crc, 0xe80f_5ccbu32.to_le_bytes());
    }

    #[test]
    fn wrong_salt_wrong_offset_or_bit_flip_invalidates_a_frame() {
        // Cover every padding length.
        for body in (0..=8).map(|length| &b"12345678"[..length]) {
            let mut out = vec![0; 16];
            encode_frame(
                &mut out,
                5,
                16,
                &WalFrame { kind: WalFrameKind::Entry, round_start: 16, round: 1, index: 1, body },
            );
            assert_eq!(decode_frame(&out, 0, 5, 16).unwrap().body, body);
            assert!(decode_frame(&out, 0, 6, 16).is_none());
            assert!(decode_frame(&out[8..], 0, 5, 8).is_none());
            assert!(decode_frame(&out[..out.len() - 1], 0, 5, 16).is_none());
            for bit in 16 * 8..out.len() * 8 {
                let mut bad = out.clone();
                bad[bit / 8] ^= 1 << (bit % 8);
                assert!(decode_frame(&bad, 0, 5, 16).is_none(), "bit {bit} of {body:?}");
            }
        }
    }

    #[test]
    fn header_distinguishes_corruption_from_a_newer_version() {
        let header = SegmentHeader { number: 7, salt: 8, disk_id: 9 << 70, size: 65_536 };
        let bytes = header.encode();
        assert_eq!(SegmentHeader::decode(&bytes).unwrap(), header);
        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(
                SegmentHeader::decode(&bad).unwrap_err().status(),
                Status::DataCorrupt,
                "bit {bit}"
            );
        }
        let mut newer = bytes;
        newer[8] = 2;
        let crc = SegmentHeader::checksum(&newer);
        newer[12..16].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(SegmentHeader::decode(&newer).unwrap_err().status(), Status::DataVersion);
    }
}
