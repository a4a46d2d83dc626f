//! Feature levels, for stored data and rolling upgrades.
//!
//! A *feature level* is a number that increases with each release that changes a layout or a rule
//! of the ledger, or adds a message. It is also the number of the stored format: a ledger has a
//! level, and writes only what releases of that level read. Every later release keeps the layouts
//! and the rules of every level.
//!
//! Processes exchange their levels when they connect, and the ledger's level rises only if every
//! member supports the new one. Kafka's `metadata.version` works in the same way.

use super::codec::{Decode, Encode};
use super::error::{Error, Result};
#[cfg(test)]
use super::simulated_machine::SimulatedRelease;
use super::status::Status;
use super::tagged;

/// The release that introduced each level, starting with level 1. A release that extends a format
/// or changes a rule appends an entry here, which raises [`FeatureLevel::CURRENT`].
const RELEASES: &[&str] = &[
    "0.1.0",
    "0.2.0",
    "0.3.0",
    "0.4.0",
    // A test-only level, so that unit tests can treat this release as an older one.
    #[cfg(test)]
    "0.4.0-test",
];

/// The feature level that a release supports or that an operation requires.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Encode,
    Decode,
    tagged::Encode,
    tagged::Decode,
)]
#[cbor(transparent)]
pub struct FeatureLevel(#[n(0)] pub u16);

impl Default for FeatureLevel {
    fn default() -> FeatureLevel {
        FeatureLevel::FIRST
    }
}

impl FeatureLevel {
    /// Level of the first release.
    pub const FIRST: FeatureLevel = FeatureLevel(1);
    /// Level of this build.
    pub const CURRENT: FeatureLevel = FeatureLevel(RELEASES.len() as u16);
    /// Level of this build without the test-only level.
    #[cfg(test)]
    pub(crate) const RELEASED: FeatureLevel = FeatureLevel(FeatureLevel::CURRENT.0 - 1);

    /// Returns the level of this process. It differs from [`FeatureLevel::CURRENT`] only on a
    /// simulated machine.
    pub fn supported() -> FeatureLevel {
        #[cfg(test)]
        match SimulatedRelease::current() {
            SimulatedRelease::Old => return FeatureLevel::RELEASED,
            SimulatedRelease::AtLevel(level) => return level,
            SimulatedRelease::Unchanged | SimulatedRelease::Gated | SimulatedRelease::Ungated => {}
        }
        FeatureLevel::CURRENT
    }

    /// Checks that this process can read data of this level.
    ///
    /// # Errors
    /// [`Status::DataVersion`].
    pub fn check_supported(self) -> Result<()> {
        let supported = FeatureLevel::supported();
        if self <= supported {
            return Ok(());
        }
        Err(Error::new(
            Status::DataVersion,
            format!(
                "the ledger has feature level {}, but this release supports only level {}; use a \
                 newer release",
                self.0, supported.0
            ),
        ))
    }

    /// Returns the first release that supports this level.
    pub fn release(self) -> &'static str {
        let known = usize::from(self.0).checked_sub(1).and_then(|at| RELEASES.get(at));
        known.copied().unwrap_or("(unknown)")
    }

    /// Returns the error to report when `member` does not support this level.
    pub fn unsupported_error(self, member: &str) -> Error {
        let release = self.release();
        Error::new(
            Status::Unsupported,
            format!(
                "the operation requires release {release} or later on every member, but {member} \
                 runs an older release; upgrade {member} first"
            ),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn level_maps_to_its_first_release() {
        assert_eq!(FeatureLevel::FIRST.release(), "0.1.0");
        assert!(FeatureLevel::CURRENT > FeatureLevel::FIRST, "tests add a feature level");
        assert_eq!(FeatureLevel(99).release(), "(unknown)");
        assert_eq!(FeatureLevel(0).release(), "(unknown)");
    }
}
