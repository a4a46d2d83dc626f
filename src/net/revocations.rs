//! [`RevocationHistory`]: what a process reports about its list of revoked certificates.
//!
//! Each process has its own list, because a list that the cluster shared could revoke every member
//! beyond repair. The status compares the members' lists instead. They differ briefly during every
//! change, so each member also reports the list that it had [`REVOCATION_GRACE`] ago.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::cert::{Fingerprint, fingerprint};

/// How long the members' lists may differ.
const REVOCATION_GRACE: Duration = Duration::from_secs(600);

/// A process's list of revoked certificates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocations {
    /// The number of certificates.
    pub count: usize,
    /// A digest of the list, in hexadecimal. The order of the lines does not affect it.
    pub digest: String,
    /// The digest that the list had ten minutes ago, if that is known.
    pub earlier_digest: Option<String>,
}

struct Version {
    /// When it was first in use, as the time since the Unix epoch.
    since: Duration,
    count: usize,
    digest: String,
}

/// The recent versions of a list, oldest first.
pub(super) struct RevocationHistory(VecDeque<Version>);

impl Version {
    fn new(list: &HashSet<Fingerprint>, since: Duration) -> Version {
        let mut sorted = Vec::from_iter(list.iter().copied());
        sorted.sort_unstable();
        let [a, b, c, d, e, f, g, h, ..] = fingerprint(sorted.as_flattened());
        let digest = format!("{:016x}", u64::from_be_bytes([a, b, c, d, e, f, g, h]));
        Version { since, count: list.len(), digest }
    }
}

impl RevocationHistory {
    /// Starts with a list that was last modified at `modified`, so that a restart hides nothing.
    pub fn new(list: &HashSet<Fingerprint>, modified: Duration) -> RevocationHistory {
        RevocationHistory(VecDeque::from([Version::new(list, modified)]))
    }

    /// Records the list that is in use from `now` on.
    pub fn record(&mut self, list: &HashSet<Fingerprint>, now: Duration) {
        let version = Version::new(list, now);
        if self.0.back().is_none_or(|last| last.digest != version.digest) {
            self.0.push_back(version);
        }
        while self.0.get(1).is_some_and(|next| next.since + REVOCATION_GRACE <= now) {
            self.0.pop_front();
        }
    }

    pub fn report(&self, now: Duration) -> Option<Revocations> {
        let earlier = self.0.iter().rfind(|version| version.since + REVOCATION_GRACE <= now);
        self.0.back().map(|latest| Revocations {
            count: latest.count,
            digest: latest.digest.clone(),
            earlier_digest: earlier.map(|version| version.digest.clone()),
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn earlier_digest_is_that_of_ten_minutes_ago_however_often_the_list_changes() {
        let minute = |n: u8| Duration::from_secs(60 * u64::from(n));
        let list = |n: u8| HashSet::from_iter((0..n).map(|byte| [byte; 32]));
        let mut history = RevocationHistory::new(&list(0), minute(0));
        for n in 1..40 {
            history.record(&list(n), minute(n));
            let report = history.report(minute(n)).unwrap();
            let earlier = n.checked_sub(10).map(|n| Version::new(&list(n), minute(n)).digest);
            assert_eq!((report.count, report.earlier_digest), (n.into(), earlier));
            assert!(history.0.len() <= 11);
        }
        history.record(&list(39), minute(45));
        let report = history.report(minute(49)).unwrap();
        assert_eq!(report.earlier_digest, Some(report.digest), "a reload is not a change");
    }
}
