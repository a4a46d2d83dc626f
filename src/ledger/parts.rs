//! Splits snapshot content into parts of bounded size, which are encoded and decoded separately.

use crate::base::codec::{self, Encode};

/// Target size of a part, in bytes. A larger item is written as a part by itself.
pub(super) const PART_BYTES: usize = 2 << 20;

/// Passes `items` to `out` in order, in parts of at most `max_items` items and [`PART_BYTES`]
/// bytes.
pub(super) fn split<T: Encode, E>(
    items: impl IntoIterator<Item = T>,
    max_items: usize,
    mut out: impl FnMut(Vec<T>) -> Result<(), E>,
) -> Result<(), E> {
    let (mut part, mut bytes) = (Vec::new(), 0);
    for item in items {
        let length = codec::length(&item);
        if !part.is_empty() && (part.len() == max_items || bytes + length > PART_BYTES) {
            out(std::mem::take(&mut part))?;
            bytes = 0;
        }
        bytes += length;
        part.push(item);
    }
    if part.is_empty() { Ok(()) } else { out(part) }
}
