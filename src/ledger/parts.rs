//! Splits snapshot content into parts of bounded size, which are encoded and decoded separately.

use crate::base::tagged::{self, Tagged};

/// Target size of a part, in bytes. A larger item is written as a part by itself.
pub(super) const PART_BYTES: usize = 2 << 20;

/// Passes `items` to `out` in order, in parts of at most `max_items` items and [`PART_BYTES`]
/// bytes.
pub(super) fn split<T: Tagged, E>(
    items: impl IntoIterator<Item = T>,
    max_items: usize,
    out: impl FnMut(Vec<T>) -> Result<(), E>,
) -> Result<(), E> {
    split_by(tagged::length, items, max_items, out)
}

/// Like [`split`], for items whose encoded size in bytes is given by `length_of`.
pub(super) fn split_by<T, E>(
    length_of: impl Fn(&T) -> usize,
    items: impl IntoIterator<Item = T>,
    max_items: usize,
    mut out: impl FnMut(Vec<T>) -> Result<(), E>,
) -> Result<(), E> {
    let (mut part, mut bytes) = (Vec::new(), 0);
    for item in items {
        let length = length_of(&item);
        if !part.is_empty() && (part.len() == max_items || bytes + length > PART_BYTES) {
            out(std::mem::take(&mut part))?;
            bytes = 0;
        }
        bytes += length;
        part.push(item);
    }
    if part.is_empty() { Ok(()) } else { out(part) }
}
