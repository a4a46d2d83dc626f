//! Repeats the releases that have failed, until the service responds or the engine closes.
//!
//! Time does not end these retries, because a service that restarts may also restart every TTL.
//! Only a service with fencing tokens gets them: without a token, a repeated release could free a
//! newer grant.
//!
//! While the service is unavailable, the adapter repeats one release per poll interval, however
//! many have failed. Each retry that gets a response starts two more.

use super::service_locks::{DeadlineTarget, DeferredEffects, ServiceLocks};
use super::state_machine::ns;
use crate::base::{Key, Moment, Result, Status};

/// The release of one grant.
#[derive(Clone, Copy)]
pub(super) struct Release {
    /// The service's token.
    pub(super) token: u64,
    /// Whether the service has refused to renew the grant.
    pub(super) was_refused: bool,
    is_retry: bool,
}

impl Release {
    pub(super) fn of(token: u64) -> Release {
        Release { token, was_refused: false, is_retry: false }
    }

    pub(super) fn refused(token: u64) -> Release {
        Release { was_refused: true, ..Release::of(token) }
    }
}

impl ServiceLocks {
    /// Handles the result of a release, even if its call was abandoned. A call that still hangs is
    /// not repeated, because each retry would block another thread.
    pub(super) fn on_release_response(
        &mut self,
        key: &Key,
        release: Release,
        result: &Result<bool>,
        now: Moment,
        effects: &mut DeferredEffects,
    ) {
        match result {
            // After any other error, the caller still holds the grant.
            Err(error) if error.status() == Status::Unavailable && self.settings.caps.fencing => {
                // This bounds the memory if a service grants locks, but never releases one.
                if self.failed_releases.len() as u64 >= self.settings.params.max_locks {
                    self.failed_releases.pop_front();
                }
                self.failed_releases.push_back((key.clone(), release));
                self.set_release_timer(now, effects);
            }
            Ok(_) if release.is_retry => {
                self.repeat_release(now, effects);
                self.repeat_release(now, effects);
            }
            _ => {}
        }
    }

    pub(super) fn on_release_timer(&mut self, now: Moment, effects: &mut DeferredEffects) {
        self.has_release_timer = false;
        self.repeat_release(now, effects);
        self.set_release_timer(now, effects);
    }

    fn set_release_timer(&mut self, now: Moment, effects: &mut DeferredEffects) {
        if !self.has_release_timer && !self.failed_releases.is_empty() {
            self.has_release_timer = true;
            let at_ns = now.boottime_ns.saturating_add(ns(self.settings.poll_interval).max(1));
            self.add_timer(at_ns, DeadlineTarget::FailedReleases, effects);
        }
    }

    /// Repeats the release that has waited longest.
    fn repeat_release(&mut self, now: Moment, effects: &mut DeferredEffects) {
        let Some((key, release)) = self.failed_releases.pop_front() else { return };
        let entry = self.entries.entry(key.clone()).or_default();
        // A newer grant proves that this one has ended, and its renewals must not wait for a retry.
        if entry.held.as_ref().is_none_or(|held| held.service_token < release.token) {
            entry.releases.push_back((Release { is_retry: true, ..release }, None));
            self.advance(&key, now, effects);
        }
    }
}
