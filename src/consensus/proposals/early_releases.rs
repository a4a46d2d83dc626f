//! Early acknowledgement of lock releases.
//!
//! Waiting for a release to commit would add a quorum round trip and a disk sync to every unlock.
//! So the leader acknowledges a release as soon as it is queued, under two conditions: the session
//! holds the lock according to the entries applied so far, and a quorum has responded recently.
//! While other operations are waiting for their turn, a release waits for its commit instead.
//! [`EarlyReleases`] tracks each such release until it is applied or lost.
//!
//! - Mutual exclusion holds, because the lock is granted again only after the release is applied. A
//!   release is *lost* if the leader fails before the release commits. The lock then stays held,
//!   and the caller must retry the release.
//! - The release's order is fixed before it is acknowledged, so later acquisitions follow it.
//! - A linearizable read waits for the releases that were pending when it started, so it observes
//!   every acknowledged release that was not lost. See
//!   [`crate::consensus::transport::serve::read_index`].
//! - A release that has arrived over a connection may be held for up to 2 ms; see [`super::queue`].
//!   A read, a transfer of leadership and a stop end the hold.
//! - A leader that is giving up its role acknowledges no release early, because it would be lost.
//! - Only the first release of a grant is acknowledged early. A duplicate goes through the log.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use crate::base::Token;
use crate::base::sync::lock;

/// Where a release comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReleaseOrigin {
    /// This process, which may exit right after the acknowledgement. The release is never held.
    Local,
    /// A client, or another member.
    Connection,
}

/// Fencing tokens of the releases that are acknowledged but neither applied nor lost yet.
#[derive(Default)]
pub(crate) struct EarlyReleases {
    state: Mutex<State>,
    completed: Notify,
}

#[derive(Default)]
struct State {
    tokens: BTreeSet<Token>,
    suspensions: usize,
}

/// For as long as this exists, no release is acknowledged early.
#[must_use]
pub(crate) struct Suspension(Arc<EarlyReleases>);

/// Guard for one pending release. Dropped when the release is applied or lost.
pub(crate) struct EarlyRelease {
    releases: Arc<EarlyReleases>,
    token: Token,
}

impl EarlyReleases {
    /// Registers the release of a grant. Returns `None` if a release of that grant is already
    /// pending: the duplicate must go through the log to report that the session no longer holds
    /// the lock. Also returns `None` during a [`Suspension`].
    pub fn register(self: &Arc<EarlyReleases>, token: Token) -> Option<EarlyRelease> {
        let mut state = lock(&self.state);
        let is_new = state.suspensions == 0 && state.tokens.insert(token);
        is_new.then(|| EarlyRelease { releases: self.clone(), token })
    }

    pub fn suspend(self: &Arc<EarlyReleases>) -> Suspension {
        lock(&self.state).suspensions += 1;
        Suspension(self.clone())
    }

    /// Returns the tokens of the pending releases.
    pub fn pending(&self) -> Vec<Token> {
        lock(&self.state).tokens.iter().copied().collect()
    }

    /// Waits until these releases are applied or lost.
    pub async fn wait_for(&self, releases: &[Token]) {
        loop {
            let mut completed = std::pin::pin!(self.completed.notified());
            // Register before checking, so that no notification is missed.
            completed.as_mut().enable();
            if releases.iter().all(|token| !lock(&self.state).tokens.contains(token)) {
                return;
            }
            completed.await;
        }
    }
}

impl Drop for Suspension {
    fn drop(&mut self) {
        lock(&self.0.state).suspensions -= 1;
    }
}

impl Drop for EarlyRelease {
    fn drop(&mut self) {
        lock(&self.releases.state).tokens.remove(&self.token);
        self.releases.completed.notify_waiters();
    }
}
