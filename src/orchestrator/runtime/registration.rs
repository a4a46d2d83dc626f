//! Keeps the ledger's record of this worker up to date.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use super::OrchestratorCore;
use crate::base::sync::lock;
use crate::base::{Error, Result, SessionId, Status};
use crate::ledger::schedules::{OrchOp, OrchOutcome, WorkerSpec};

/// What can change in a worker's registration.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Registration {
    session: SessionId,
    /// Handlers are never removed, so their number identifies the set of task kinds.
    kinds: usize,
    is_draining: bool,
}

#[derive(Default)]
pub(super) struct WorkerRegistration {
    confirmed: Option<Registration>,
    is_in_flight: bool,
    /// The session to which the ledger may assign runs, judging by the responses so far.
    assignable: Option<SessionId>,
}

impl WorkerRegistration {
    pub(super) fn check_invariants(&self) {
        assert!(!self.is_in_flight || self.confirmed.is_none(), "a request outdates the last one");
    }

    fn record_response(&mut self, sent: Registration, response: &Result<OrchOutcome>) {
        self.is_in_flight = false;
        match response.as_ref().map_err(Error::status) {
            Ok(OrchOutcome::Done) => {
                self.confirmed = Some(sent);
                self.assignable = (!sent.is_draining).then_some(sent.session);
            }
            Err(Status::Unavailable) if !sent.is_draining => self.assignable = Some(sent.session),
            // The ledger assigns nothing to a worker without the permission.
            Err(Status::Forbidden) => self.assignable = None,
            _ => {}
        }
    }

    pub(super) fn may_get_runs(&self, session: SessionId) -> bool {
        self.is_in_flight || self.assignable == Some(session)
    }
}

impl OrchestratorCore {
    /// Returns whether the worker's name is the one that a client makes up if it has neither a
    /// `node_id` nor a certificate.
    fn has_generated_name(&self) -> bool {
        let node = &self.session.context;
        node.engine.is_client()
            && node.config.get("node_id").is_ok_and(str::is_empty)
            && node.config.get("tls_cert").is_ok_and(str::is_empty)
            && self.session.name() == node.id.as_str()
    }

    /// Registers this node as a worker, unless its registration is up to date.
    pub(super) fn register_worker(self: &Arc<Self>) {
        let kinds: Vec<String> = lock(&self.callbacks).handlers.keys().cloned().collect();
        // A worker must know cluster time, or it would stop runs when their windows are still open.
        if !self.has_reported_clock() || kinds.is_empty() || self.is_closed() {
            return;
        }
        let session = self.session.id();
        let mut state = self.worker.lock();
        let registration = &mut state.registration;
        // Read under the mutex, so that a drain sees any request that does not announce it.
        let is_draining = self.host.is_leaving_service();
        let current = Registration { session, kinds: kinds.len(), is_draining };
        if registration.confirmed == Some(current) || registration.is_in_flight {
            return;
        }
        // The request may be applied even if it fails.
        (registration.confirmed, registration.is_in_flight) = (None, true);
        drop(state);
        let spec = WorkerSpec {
            kinds,
            labels: self.options.labels.clone(),
            version: self.options.version,
            capacity: self.options.capacity,
            is_draining: current.is_draining,
            has_generated_name: self.has_generated_name(),
            has_joined_before: self.session.context.has_joined_as_worker.swap(true, SeqCst),
        };
        let op = OrchOp::Join { spec, now_ms: self.worker.wall_ms() };
        self.submit_with_callback(current.session, op, move |core, response| {
            core.on_register_response(current, response)
        });
    }

    fn on_register_response(
        self: &Arc<Self>,
        registration: Registration,
        response: Result<OrchOutcome>,
    ) {
        self.worker.lock().registration.record_response(registration, &response);
        match response {
            Ok(OrchOutcome::Done) => {
                self.wake.raise();
                if self.is_closed() {
                    // The orchestrator closed while the registration was in flight.
                    self.deregister();
                }
            }
            Ok(other) => {
                let (node, error) = (self.session.name(), Error::from(other));
                tracing::warn!(node, %error, "cannot register as a worker");
            }
            Err(error) => {
                let node = self.session.name();
                if error.status() == Status::Forbidden {
                    self.session.context.log_denial(&error);
                } else {
                    tracing::warn!(node, %error, "cannot register as a worker");
                }
                if self.is_closed() && !self.session.state.has_orchestrator.load(SeqCst) {
                    // The registration may have committed despite the error.
                    self.deregister();
                }
            }
        }
    }

    /// Resigns as driver and deregisters as a worker, without waiting.
    pub(super) fn deregister(&self) {
        if self.session.context.check().is_err() {
            return;
        }
        lock(&self.follower).election.resign();
        let session = self.session.id();
        if session.0 != 0 {
            self.session.state.deregister(session, OrchOp::Leave.into(), Box::new(drop));
        }
    }
}
