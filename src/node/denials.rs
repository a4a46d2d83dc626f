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

impl NodeContext {
    /// Logs `error` if it reports a missing permission, once for all retries.
    pub(crate) fn log_denial(&self, error: &Error) {
        if error.status() != Status::Forbidden {
            return;
        }
        let now = LocalTime::now(&*self.clock);
        let mut recent = lock(&self.denials.0);
        recent.retain(|_, last| now < *last + QUIET_PERIOD);
        let is_new = recent.insert(error.message().to_owned(), now).is_none();
        drop(recent);
        if is_new {
            tracing::warn!(node = self.id.as_str(), "{}", error.message());
        }
    }
}
