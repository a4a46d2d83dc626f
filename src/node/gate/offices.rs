//! Offices that do not open their gate by themselves. Their owner is told of each grant. It assumes
//! the office when it is ready to serve, or declines it.

use std::time::Duration;

use super::campaign::ElectedCallback;
use super::state::GateState;
use super::{Gate, GateRegistry};
use crate::base::{Key, Result, Token};
impl Gate {
    /// As [`Gate::hold_as`], but for a reserved name too, and the gate stays closed when the lock
    /// is granted. `on_elected` is called for each grant, on any thread, with no lock of the gate
    /// held. After a loss the gate closes and campaigns again.
    ///
    /// # Errors
    /// As [`Gate::hold_as`].
    pub(in crate::node) fn campaign(
        &self,
        key: Key,
        ttl: Duration,
        metadata: &[u8],
        on_elected: ElectedCallback,
    ) -> Result<()> {
        self.start_campaign(key, ttl, metadata, Some(on_elected))
    }

    /// Opens the gate under the office that was granted with this token. The epoch is durable
    /// before the gate opens.
    ///
    /// # Errors
    /// [`crate::base::Status::NotHolder`] when the office is lost, [`crate::base::Status::Denied`]
    /// while the gate is drained, [`crate::base::Status::Fenced`] when a higher epoch has been
    /// seen, errors of storing the epoch. The office stays as it was.
    pub(in crate::node) fn assume_office(&self, token: Token) -> Result<()> {
        self.context.check()?;
        self.state.assume(token)
    }

    /// Gives back an office that was not assumed, and campaigns again after `pause`. Does nothing
    /// if the office is lost already.
    pub(in crate::node) fn decline_office(&self, token: Token, pause: Duration) {
        if self.context.check().is_ok() {
            self.state.decline(token, pause);
        }
    }

    /// Closes the gate and ends its campaign. The office is given back when no write is in flight
    /// any more, at the latest when the lease ends. The gate may campaign again at once.
    pub(in crate::node) fn withdraw(&self) {
        if self.context.check().is_ok() {
            self.registry.withdraw(&self.state);
        }
    }

    /// As [`Gate::resign_to`], but the gate then campaigns for the same office again.
    ///
    /// # Errors
    /// As [`Gate::resign_to`].
    pub(in crate::node) fn hand_office_to(&self, to: &str, timeout: Duration) -> Result<()> {
        self.switch_office_to(to, timeout).map(drop)
    }

    /// As [`Gate::hand_office_to`]. Returns the time from the beginning of the drain until the
    /// successor had the office.
    ///
    /// # Errors
    /// As [`Gate::resign_to`].
    pub(super) fn switch_office_to(&self, to: &str, timeout: Duration) -> Result<Duration> {
        self.check_successor(to)?;
        let begun = self.context.now();
        let grant = self.drain_then(timeout, |office| office.as_mut()?.give_up(0))?;
        let handed = self.hand_over(grant, to);
        let refused_ns = begun.elapsed_ns(self.context.now());
        self.context.wake.raise();
        handed.map(|()| Duration::from_nanos(refused_ns))
    }

    /// Returns the token of the office that the gate holds, assumed or not.
    pub(in crate::node) fn office(&self) -> Option<Token> {
        self.state.office_token()
    }
}

impl GateRegistry {
    /// As [`Gate::assume_office`] for many gates of one node, whose epochs are stored in one
    /// commit. The results are in the order of `offices`.
    pub(in crate::node) fn assume_offices(offices: &[(Gate, Token)]) -> Vec<Result<()>> {
        let held = offices.iter().filter(|(gate, token)| gate.office() == Some(*token));
        let stored = offices.first().map_or(Ok(()), |(gate, _)| {
            gate.context.check()?;
            GateState::store_epochs(
                &gate.context,
                held.map(|(gate, token)| (&*gate.state, token.0)),
            )
        });
        let assume = |(gate, token): &(Gate, Token)| {
            stored.clone()?;
            gate.assume_office(*token)
        };
        offices.iter().map(assume).collect()
    }
}
