//! The *campaign window*: bounds the requests for gates' leases that the ledger has yet to answer.
//!
//! A node may have thousands of gates, which all lose their leases in the same outage. If each sent
//! its request at once, the requests would time out in the leader's queue. Each timeout causes a
//! cancellation and a new request, so the load would grow and the outage would never end.
//!
//! Campaigns and their cancellations therefore wait here, in order, for one of [`PLACES`] places. A
//! request's timeout starts only when it has a place. The place is free once the ledger answers,
//! even if the answer is that the request is queued for the lock: a standby waits there for ever.
//! Nothing else uses the window, so it delays no renewal, no release and no lock of the host.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use super::state::SessionState;
use crate::base::Status;
use crate::base::sync::lock;
use crate::engine::Completion;
use crate::ledger::{Op, Outcome, Rejection, Request};

/// Few enough that the leader of a fleet works off the cancellations of one timeout in a few
/// commits, and enough that a server with hundreds of groups needs only a few round trips.
const PLACES: usize = 16;

/// Whose lock a request is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::node) enum Requester {
    Host,
    Gate,
}

#[derive(Default)]
pub(super) struct CampaignWindow {
    unsent: VecDeque<(Request, Completion)>,
    occupied: usize,
    /// Set while a thread is sending. A single sender preserves the order, and does not recurse if
    /// the engine fails each request at once.
    is_sending: bool,
}

/// A place in the window, which is free once this value is dropped.
struct Place(Arc<SessionState>);

impl Drop for Place {
    fn drop(&mut self) {
        lock(&self.0.window).occupied -= 1;
        self.0.fill_window();
    }
}

impl SessionState {
    /// Submits a request, through the window if it belongs to a gate's campaign.
    pub(in crate::node) fn submit_for(
        self: &Arc<SessionState>,
        requester: Requester,
        request: Request,
        done: Completion,
    ) {
        // The cancellations of a closed session must be sent before its node stops.
        if requester == Requester::Host
            || !self.context.engine.outcome_may_be_unknown()
            || self.closed.load(SeqCst)
        {
            return self.context.engine.submit(&request, done);
        }
        lock(&self.window).unsent.push_back((request, done));
        self.fill_window();
    }

    /// Cancels the acquisition `id` if it is still waiting for a place. Returns whether it was.
    pub(super) fn cancel_unsent(&self, id: u64) -> bool {
        let is_it = |request: &Request| matches!(request.op, Op::Acquire { req, .. } if req == id);
        let mut window = lock(&self.window);
        let position = window.unsent.iter().position(|(request, _)| is_it(request));
        let Some((_, done)) = position.and_then(|at| window.unsent.remove(at)) else {
            return false;
        };
        drop(window);
        done(Err(Status::Cancelled.into()));
        true
    }

    fn fill_window(self: &Arc<SessionState>) {
        let mut window = lock(&self.window);
        if std::mem::replace(&mut window.is_sending, true) {
            return;
        }
        while window.occupied < PLACES
            && let Some((request, done)) = window.unsent.pop_front()
        {
            window.occupied += 1;
            drop(window);
            self.send_in(Place(self.clone()), &request, done);
            window = lock(&self.window);
        }
        window.is_sending = false;
    }

    fn send_in(&self, place: Place, request: &Request, done: Completion) {
        if request.session != self.id() {
            // The campaigns of the next ledger session must not wait for these round trips.
            return done(Ok(Outcome::Rejected(Rejection::NoSession)));
        }
        self.context.engine.submit_with_receipt(request, Box::new(place), done);
    }
}
