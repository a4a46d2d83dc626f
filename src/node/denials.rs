//! [`DenialLog`]: logs the permissions that a node's background work lacks.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use super::context::NodeContext;
use crate::base::sync::lock;
use crate::base::{Error, LocalTime, Status};

/// A denial is logged again only if it has not occurred for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(60);

/// When each recent denial last occurred, by its message.
#[derive(Default)]
pub(super) struct DenialLog(Mutex<BTreeMap<String, LocalTime>>);

impl DenialLog {
    /// Records a denial, and returns whether it is new.
    fn insert(&self, message: &str, now: LocalTime) -> bool {
        let mut recent = lock(&self.0);
        recent.retain(|_, last| now < *last + QUIET_PERIOD);
        recent.insert(message.to_owned(), now).is_none()
    }
}

impl NodeContext {
    /// Logs `error` if it reports a missing permission, once for all retries.
    pub(crate) fn log_denial(&self, error: &Error) {
        if error.status() != Status::Forbidden {
            return;
        }
        let now = LocalTime::now(&*self.clock);
        if self.denials.insert(error.message(), now) {
            tracing::warn!(node = self.id.as_str(), "{}", error.message());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denial_is_logged_again_only_after_a_quiet_minute() {
        let log = DenialLog::default();
        let is_new =
            [0, 59, 118, 178].map(|s| log.insert("denied", LocalTime(Duration::from_secs(s))));
        assert_eq!(is_new, [true, false, false, true]);
    }
}
