//! Releases a manual grant no earlier than a given time.
//!
//! The host gives the grant up at once, and the holder releases it when the time has come. In case
//! this process ends sooner, the holder also *trims* the grant, which is a renewal that lasts until
//! just after that time. A trim is an overwrite, so no earlier renewal by the host can undo it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::outbox::Lane;
use super::overwrites::Target;
use super::{Holder, Step, nanos};
use crate::base::clock::NS_PER_MS;
use crate::base::{Key, Token};
use crate::ledger::{Op, Outcome};
use crate::node::options::{TTL_MAX, TTL_MIN};

pub(super) struct Delay {
    pub(super) key: Key,
    /// When to release the grant, in BOOTTIME ns.
    due_ns: u64,
    /// Whether a renewal has failed since the latest trim, so that the TTL is unknown.
    needs_trim: bool,
}

#[derive(Default)]
pub(super) struct Delays {
    pub(super) by_token: BTreeMap<Token, Delay>,
    /// An index of the delays by their `due_ns`.
    pub(super) timers: BTreeSet<(u64, Token)>,
}

impl Delays {
    pub(super) fn due_ns(&self) -> u64 {
        self.timers.first().map_or(u64::MAX, |(due_ns, _)| *due_ns)
    }

    fn remove(&mut self, token: Token) -> Option<Delay> {
        let delay = self.by_token.remove(&token)?;
        self.timers.remove(&(delay.due_ns, token));
        Some(delay)
    }
}

impl<C> Holder<C> {
    /// Removes a grant from the holder's view, and releases it after `delay`. `caller` receives the
    /// result of the first trim.
    pub(in crate::node::session) fn release_after(
        &mut self,
        step: &mut Step<C>,
        key: Key,
        token: Token,
        delay: Duration,
        caller: Option<C>,
    ) {
        let is_held = step.grants.remaining_ns(token, step.now) > Some(0)
            && !step.grants.is_for_another_key(key.as_bytes(), token);
        let due_ns = step.now.boottime_ns + nanos(delay);
        let Some(open) = self.open_mut().filter(|_| is_held) else {
            return self.answer(step, caller, Ok(Outcome::NotHolder { current: Token(0) }));
        };
        step.grants.remove(token);
        open.delays.by_token.insert(token, Delay { key, due_ns, needs_trim: true });
        open.delays.timers.insert((due_ns, token));
        self.trim(step, token, caller);
    }

    /// Returns whether `op` renews a grant whose release is delayed, which only a trim may do.
    pub(super) fn renews_delayed(&self, op: &Op) -> bool {
        let Op::Renew { token, .. } = op else { return false };
        self.open().is_some_and(|open| open.delays.by_token.contains_key(token))
    }

    fn delay_mut(&mut self, token: Token) -> Option<&mut Delay> {
        self.open_mut()?.delays.by_token.get_mut(&token)
    }

    fn trim(&mut self, step: &mut Step<C>, token: Token, caller: Option<C>) {
        let is_service = self.settings.has_per_grant_deadlines;
        let Some(delay) = self.delay_mut(token) else { return };
        delay.needs_trim = false;
        let rest = Duration::from_nanos(delay.due_ns.saturating_sub(step.now.boottime_ns));
        // The margin lets the release arrive first, so that the grant is not reported as lost. The
        // engine of a lock service ends a grant itself, after 99/101 of its TTL.
        let margin = if is_service { TTL_MIN + rest / 49 } else { TTL_MIN };
        let ttl_ms = nanos((rest + margin).min(TTL_MAX)).div_ceil(NS_PER_MS) as u32;
        let op = Op::Renew { key: delay.key.clone(), token, ttl_ms };
        self.push_overwrite(step, op, caller);
    }

    /// Notes that a renewal of the grant `token` has failed, but may have taken effect. Returns
    /// whether the grant must therefore be trimmed again.
    pub(super) fn doubt_trim(&mut self, token: Token) -> bool {
        self.delay_mut(token).map(|delay| delay.needs_trim = true).is_some()
    }

    /// Trims a grant again if that is needed, and no other write of the grant is left.
    pub(super) fn trim_if_idle(&mut self, step: &mut Step<C>, token: Token) {
        if !self.outbox.lanes.contains_key(&Lane::Overwrite(Target::Grant(token)))
            && self.delay_mut(token).is_some_and(|delay| delay.needs_trim)
        {
            self.trim(step, token, None);
        }
    }

    /// Ends the delay of a grant that is being released.
    pub(in crate::node::session) fn end_delay(&mut self, key: &Key, token: Token) {
        if self.delay_mut(token).is_some_and(|delay| delay.key == *key)
            && let Some(open) = self.open_mut()
        {
            open.delays.remove(token);
        }
    }

    pub(super) fn release_if_due(&mut self, step: &mut Step<C>) {
        while let Some(open) = self.open_mut()
            && let Some(&(due_ns, token)) = open.delays.timers.first()
            && due_ns <= step.now.boottime_ns
            && let Some(delay) = open.delays.remove(token)
        {
            self.release(step, self.id(), delay.key, token, None);
        }
    }
}
