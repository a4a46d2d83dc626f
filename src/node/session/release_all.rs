//! Releases all locks of a session.
//!
//! The set of grants is fixed at the start, and each is released by its token. So a lock that is
//! granted during the call stays held, and so does one that is granted before a delayed request
//! reaches the ledger.

use std::sync::mpsc;

use super::Session;
use super::holder::CLEANUPS_IN_FLIGHT_MAX;
use crate::base::completion::exactly_once;
use crate::base::interrupt::receive;
use crate::base::{Key, Result, SessionId, Token};
use crate::ledger::Outcome;

/// The request ID that the ledger records for an inherited lock.
const INHERITED_REQUEST: u64 = 0;

impl Session {
    /// Releases the locks that the session holds at the start of the call, and returns how many
    /// there were. Gate leases and pending requests are not affected.
    ///
    /// # Errors
    /// The common errors. After [`crate::base::Status::Unavailable`], the caller no longer holds
    /// the locks, and the releases are retried in the background until they get a response.
    pub fn release_all(&self) -> Result<u64> {
        let session = self.check()?;
        let mut grants = self.inherited_grants(session)?;
        grants.extend(self.state.grants.take_all_but_gate_leases());
        grants.sort_unstable_by_key(|(_, token)| *token);
        grants.dedup();
        let mut unsent = grants.into_iter();
        let result = self.release_each(session, &mut unsent);
        unsent.for_each(|(key, token)| self.release_lost(session, key, token));
        result
    }

    /// Returns the inherited locks, which the host need not have collected.
    fn inherited_grants(&self, session: SessionId) -> Result<Vec<(Key, Token)>> {
        let is_inherited =
            |token| self.state.inspect(|h| h.is_inherited(&self.state.grants, token));
        let held = self.held_if_inherited(session)?.into_iter();
        let inherited = held.filter(|g| g.req == INHERITED_REQUEST && is_inherited(g.token));
        Ok(inherited.map(|grant| (grant.key, grant.token)).collect())
    }

    /// Releases grants until one fails, and returns how many were still held.
    fn release_each(
        &self,
        session: SessionId,
        grants: &mut impl Iterator<Item = (Key, Token)>,
    ) -> Result<u64> {
        let (sender, receiver) = mpsc::channel();
        let (mut in_flight, mut count) = (0, 0);
        loop {
            for (key, token) in grants.take(CLEANUPS_IN_FLIGHT_MAX - in_flight) {
                let sender = sender.clone();
                let done = Some(exactly_once(Box::new(move |result| _ = sender.send(result))));
                self.state.step(|holder, step| holder.release(step, session, key, token, done));
                in_flight += 1;
            }
            if in_flight == 0 {
                return Ok(count);
            }
            in_flight -= 1;
            match receive(&receiver)?? {
                Outcome::Released => count += 1,
                // The grant was lost concurrently.
                Outcome::NotHolder { .. } => {}
                other => return Err(self.unexpected(other)),
            }
        }
    }
}
