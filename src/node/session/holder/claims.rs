//! Hands a grant to a wait, once the grant has the wait's options and enough time left.
//!
//! A lease starts at the send time of the last request that extended it. After a long wait in the
//! ledger's queue, a new grant may therefore be close to expiry in the holder's view. It may also
//! have the TTL and the metadata of a wait that has since ended. The head of the queue *claims*
//! such a grant, and *refreshes* it: it renews and annotates the grant, and then looks at it again.

use super::outbox::{Lane, Purpose, Row, RowId};
use super::{AcquireId, Effect, Holder, Step};
use crate::base::clock::NS_PER_MS;
use crate::base::{Error, Moment, Result, Status, Token};
use crate::ledger::{Op, Outcome};
use crate::node::convert::unexpected;
use crate::node::options::Renew;
use crate::node::session::grants::LeaseStart;

/// A grant is passed to the caller only if half its TTL is left. If each response takes longer than
/// that, no refresh can succeed, so their number must be limited.
const REFRESHES_MAX: u32 = 5;

/// A grant on its way to a wait.
pub(super) struct Claim {
    /// The request that was granted.
    pub(super) op: Op,
    pub(super) request: RowId,
    /// The token of the first key. The others follow it.
    first: Token,
    /// The send time of the request, or of the last refresh.
    pub(super) sent: Moment,
    /// See [`super::Response::lease`].
    lease: Option<(Moment, u32)>,
    refreshes: u32,
    /// The number of requests of the current refresh that have no response yet.
    pub(super) pending: usize,
}

impl Claim {
    /// Returns `None` unless `op` is a lock request.
    pub(super) fn new(
        op: Op,
        first: Token,
        sent: Moment,
        lease: Option<(Moment, u32)>,
    ) -> Option<Claim> {
        let (Op::Acquire { req, .. } | Op::AcquireAll { req, .. }) = op else { return None };
        Some(Claim { op, request: RowId(req), first, sent, lease, refreshes: 0, pending: 0 })
    }
}

#[cold]
pub(in crate::node::session) fn lost_before_delivery() -> Error {
    Error::new(
        Status::Unavailable,
        "the lock was granted, but was lost before the grant could be returned",
    )
}

impl<C> Holder<C> {
    /// Delivers a grant to the wait `id`, or starts a refresh of the grant.
    pub(super) fn claim(&mut self, step: &mut Step<C>, id: AcquireId, mut claim: Claim) {
        let Some(wait) = self.waits.get_mut(&id) else { return };
        let (keys, terms) = (&wait.request.keys, wait.request.options.terms());
        let tokens = || (claim.first.0..).map(Token);
        let (Op::Acquire { spec, .. } | Op::AcquireAll { spec, .. }) = &mut claim.op else {
            return;
        };
        let ttl_ms = terms.ttl_ms as u32;
        let (start, lease_ms) = match claim.lease {
            Some((renewed, lease_ms)) => (LeaseStart::Own(renewed), lease_ms),
            None if terms.renew == Renew::Manual => (LeaseStart::Own(claim.sent), ttl_ms),
            None => (LeaseStart::Session { requested_at: claim.sent }, ttl_ms),
        };
        let lease_ns = u64::from(lease_ms) * NS_PER_MS;
        // The engine of a lock service renews its grants itself.
        let is_fresh = self.settings.has_per_grant_deadlines
            || step.grants.is_fresh(lease_ns, start, step.now);

        if is_fresh && spec.ttl_ms == ttl_ms && spec.metadata == terms.metadata {
            let renew = wait.request.renewal_mode();
            let mut grants = keys.iter().zip(tokens());
            if !grants
                .all(|(key, token)| step.grants.add(key.clone(), token, lease_ns, start, renew))
            {
                tokens().take(keys.len()).for_each(|token| _ = step.grants.remove(token));
                return self.abandon_claim(step, id, &claim, lost_before_delivery());
            }
            if terms.owner != 0 {
                step.grants.set_owner(claim.first, terms.owner);
            }
            let granted = Outcome::Granted { token: claim.first, remaining_ms: lease_ms.into() };
            let ended = self.remove_wait(step, id);
            return step
                .effects
                .extend(ended.map(|(caller, _)| Effect::Complete(caller, Ok(granted))));
        }

        if claim.refreshes == REFRESHES_MAX {
            wait.claim = Some(claim);
            let message = format!(
                "cannot acquire the lock: too little of the {ttl_ms} ms TTL remained when the \
                 response arrived; use a longer TTL"
            );
            self.fail_wait(step, id, Error::new(Status::Unavailable, message));
            return;
        }
        let mut ops = Vec::new();
        for (key, token) in keys.iter().zip(tokens()) {
            ops.push(Op::Renew { key: key.clone(), token, ttl_ms });
            if spec.metadata != terms.metadata {
                let metadata = terms.metadata.to_vec();
                ops.push(Op::Annotate { key: key.clone(), token, metadata });
            }
        }
        if step.grants.session_needs_refresh(step.now) {
            ops.push(Op::RenewSession);
        }
        // If any of these requests fails, the grant is given up.
        (spec.ttl_ms, spec.metadata) = (ttl_ms, terms.metadata.to_vec());
        let purpose = Purpose::Refresh { wait: id, request: claim.request };
        let refreshes = claim.refreshes + 1;
        wait.claim = Some(Claim { sent: step.now, refreshes, pending: ops.len(), ..claim });
        for op in ops {
            self.submit(step, self.id(), Row::new(op, Lane::Direct, purpose.clone()));
        }
    }

    pub(super) fn on_refresh(
        &mut self,
        step: &mut Step<C>,
        id: AcquireId,
        request: RowId,
        row: &Row<C>,
        result: Result<Outcome>,
    ) {
        if row.op == Op::RenewSession {
            self.on_renewal(step, row.since, &result);
        }
        let Some(wait) = self.waits.get_mut(&id) else { return };
        let Some(mut claim) = wait.claim.take_if(|claim| claim.request == request) else { return };
        claim.pending -= 1;
        let error = match result {
            Ok(Outcome::Renewed { .. } | Outcome::Annotated) if claim.pending == 0 => {
                return self.claim(step, id, claim);
            }
            Ok(Outcome::Renewed { .. } | Outcome::Annotated) => return wait.claim = Some(claim),
            Ok(Outcome::NotHolder { .. }) => lost_before_delivery(),
            Ok(other) => unexpected(other),
            Err(error) => error,
        };
        self.abandon_claim(step, id, &claim, error);
    }

    fn abandon_claim(&mut self, step: &mut Step<C>, id: AcquireId, claim: &Claim, error: Error) {
        self.cancel_request(step, &claim.op);
        self.rejoin(step, id, error);
    }
}
