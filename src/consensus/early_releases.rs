//! [`EarlyReleases`]: releases that this leader has answered before they are applied.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use crate::base::Token;
use crate::base::mutant::mutant;
use crate::base::sync::lock;

/// Tokens of the grants whose releases were answered and are neither applied nor lost.
#[derive(Default)]
pub(super) struct EarlyReleases {
    tokens: Mutex<BTreeSet<Token>>,
    settled: Notify,
}

/// One of the [`EarlyReleases`]. Dropped when the release is applied or lost.
pub(super) struct EarlyRelease {
    releases: Arc<EarlyReleases>,
    token: Token,
}

impl EarlyReleases {
    /// Notes the release of a grant. `None` if a release of the same grant was answered before: the
    /// second one has to learn that the session no longer holds the lock.
    pub fn begin(self: &Arc<EarlyReleases>, token: Token) -> Option<EarlyRelease> {
        let is_new = lock(&self.tokens).insert(token) || mutant!("second-release-answered");
        is_new.then(|| EarlyRelease { releases: self.clone(), token })
    }

    /// Returns the releases that were answered and are not applied yet.
    pub fn unsettled(&self) -> Vec<Token> {
        lock(&self.tokens).iter().copied().collect()
    }

    /// Waits until these releases are applied or lost.
    pub async fn wait_for(&self, releases: &[Token]) {
        loop {
            let mut settled = std::pin::pin!(self.settled.notified());
            // From here on no notification is missed.
            settled.as_mut().enable();
            if releases.iter().all(|token| !lock(&self.tokens).contains(token)) {
                return;
            }
            settled.await;
        }
    }
}

impl Drop for EarlyRelease {
    fn drop(&mut self) {
        lock(&self.releases.tokens).remove(&self.token);
        self.releases.settled.notify_waiters();
    }
}
