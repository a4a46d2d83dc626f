//! Ranges of shards, and their text form.

use serde::Serialize;

use crate::base::tagged::{Decode, Encode};
use crate::base::text::excerpt;
use crate::base::{Error, Result};

/// An inclusive range of shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize)]
pub struct ShardRange {
    /// The first shard.
    #[n(0)]
    pub first: u32,
    /// The last shard, inclusive.
    #[n(1)]
    pub last: u32,
}

impl ShardRange {
    /// Returns the shards in the range.
    pub fn shards(self) -> std::ops::RangeInclusive<u32> {
        self.first..=self.last
    }

    /// Returns whether two ranges overlap.
    pub fn overlaps(self, other: ShardRange) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

/// Returns whether two ascending lists of disjoint ranges have a shard in common.
pub(crate) fn share_a_shard(mut a: &[ShardRange], mut b: &[ShardRange]) -> bool {
    while let ([x, after_x @ ..], [y, after_y @ ..]) = (a, b) {
        if x.last < y.first {
            a = after_x;
        } else if y.last < x.first {
            b = after_y;
        } else {
            return true;
        }
    }
    false
}

/// Formats shards as `0-4095,5000`.
pub fn format_ranges(ranges: &[ShardRange]) -> String {
    let format = |range: &ShardRange| match range.first == range.last {
        true => range.first.to_string(),
        false => format!("{}-{}", range.first, range.last),
    };
    ranges.iter().map(format).collect::<Vec<_>>().join(",")
}

/// Parses shard ranges such as `0-4095,5000`, in any order. Returns them sorted and merged.
///
/// # Errors
/// [`crate::base::Status::InvalidArgument`] if a range is malformed, or if there is none.
pub fn parse_ranges(text: &str) -> Result<Vec<ShardRange>> {
    let number = |part: &str| -> Result<u32> {
        let invalid = |_| {
            Error::invalid("shards", format_args!("{part:?} is not a number", part = excerpt(part)))
        };
        part.trim().parse().map_err(invalid)
    };
    let mut ranges = Vec::new();
    for part in text.split(',').filter(|part| !part.trim().is_empty()) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let range = ShardRange { first: number(first)?, last: number(last)? };
        if range.first > range.last {
            return Err(Error::invalid(
                "shards",
                format_args!("range {part:?} is reversed", part = excerpt(part)),
            ));
        }
        ranges.push(range);
    }
    ranges.sort_unstable();
    if ranges.is_empty() {
        return Err(Error::invalid("shards", "expected at least one shard, as in 0-4095,5000"));
    }
    let mut merged: Vec<ShardRange> = Vec::new();
    for range in ranges {
        match merged.last_mut() {
            Some(last) if range.first <= last.last.saturating_add(1) => {
                last.last = last.last.max(range.last);
            }
            _ => merged.push(range),
        }
    }
    Ok(merged)
}

/// A group, and the shards whose data it has when the shards are defined.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ShardOwner {
    /// Name of the group.
    #[n(0)]
    pub group: String,
    /// The shards, in ascending order.
    #[n(1)]
    pub ranges: Vec<ShardRange>,
}

/// Parses `GROUP=SHARDS`, such as `g1=0-4095,5000`.
impl std::str::FromStr for ShardOwner {
    type Err = Error;

    fn from_str(text: &str) -> Result<ShardOwner> {
        let Some((group, shards)) = text.split_once('=') else {
            let cause = format!("{:?} is not GROUP=SHARDS, such as g1=0-8191", excerpt(text));
            return Err(Error::invalid("owners", cause));
        };
        Ok(ShardOwner { group: group.to_owned(), ranges: parse_ranges(shards)? })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_sorted_and_merged() {
        let range = |first, last| ShardRange { first, last };
        assert_eq!(
            parse_ranges("7, 0-2,3-4,9-9").unwrap(),
            [range(0, 4), range(7, 7), range(9, 9)]
        );
        assert!(["4-3", "x", " "].into_iter().all(|text| parse_ranges(text).is_err()));
    }
}
