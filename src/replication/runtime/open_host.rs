//! [`OpenHost`]: a host from when it is opened until its last callback has returned.

use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use super::host::HostKind;
use crate::base::sync::{Condvar, lock};
use crate::base::{Result, Status};
use crate::ledger::replication::{HostSpec, Persistence, ReplicaId, ReplicationMode};
use crate::node::Gate;
use crate::node::session::Session;
use crate::replication::{ReplicationDriver, ReplicationOptions};

#[derive(Default)]
struct CallbackCount {
    running: usize,
    is_closed: bool,
}

/// The part of a [`HostSpec`] that the host can change while it runs.
pub(super) struct HostSettings {
    pub(super) priority: u32,
    pub(super) persistence: Option<Persistence>,
}

pub(super) struct OpenHost {
    pub(super) kind: HostKind,
    pub(super) spec: HostSpec,
    pub(super) settings: Mutex<HostSettings>,
    /// The gate of a replica host.
    pub(super) gate: Option<Gate>,
    /// True once the host has allowed calls to its callbacks.
    pub(super) is_started: AtomicBool,
    /// True once a replica host can serve, until it is known to lack the group's data.
    pub(super) is_ready: AtomicBool,
    /// Why the host has reported itself unhealthy.
    pub(super) unhealthy: Mutex<Option<String>>,
    callbacks: Mutex<CallbackCount>,
    returned: Condvar,
}

/// Returns a random ID that hosts can pass on as a signed integer or a JSON number.
pub(super) fn new_replica_id(session: &Session) -> ReplicaId {
    ReplicaId(1 + session.context.with_rng(|rng| rng.below((1 << f64::MANTISSA_DIGITS) - 1)))
}

impl OpenHost {
    pub(super) fn new(
        session: &Session,
        kind: HostKind,
        options: &ReplicationOptions,
    ) -> Result<OpenHost> {
        let declared = kind.replica().modes();
        let modes = ReplicationMode::ALL.iter().copied().filter(|mode| declared.contains(mode));
        let spec = options.host_spec(kind.only_group(), new_replica_id(session), modes.collect());
        spec.check()?;
        Ok(OpenHost {
            kind,
            settings: Mutex::new(HostSettings { priority: spec.priority, persistence: None }),
            spec,
            gate: None,
            is_started: AtomicBool::new(false),
            is_ready: AtomicBool::new(false),
            unhealthy: Mutex::default(),
            callbacks: Mutex::default(),
            returned: Condvar::default(),
        })
    }

    /// Returns the name by which the driver knows the host.
    pub(super) fn group(&self) -> Option<&str> {
        self.spec.group.as_deref()
    }

    /// Tells the driver what the host can change while it runs.
    pub(super) fn configure(&self, driver: &mut ReplicationDriver) {
        driver.set_unhealthy(self.group(), lock(&self.unhealthy).as_deref());
        let settings = lock(&self.settings);
        driver.configure_host(self.group(), settings.priority, settings.persistence);
    }

    pub(super) fn check_open(&self) -> Result<()> {
        if lock(&self.callbacks).is_closed { Err(Status::Closed.into()) } else { Ok(()) }
    }

    /// Runs a callback, unless the host has been closed. `callback` must not panic.
    pub(super) fn call<R>(&self, callback: impl FnOnce(&HostKind) -> Result<R>) -> Result<R> {
        {
            let mut callbacks = lock(&self.callbacks);
            if callbacks.is_closed {
                return Err(Status::Closed.into());
            }
            callbacks.running += 1;
        }
        let result = callback(&self.kind);
        let mut callbacks = lock(&self.callbacks);
        callbacks.running -= 1;
        if callbacks.is_closed {
            self.returned.notify_all();
        }
        result
    }

    /// Lets no further callback start. Returns true for the first caller only.
    pub(super) fn close(&self) -> bool {
        !std::mem::replace(&mut lock(&self.callbacks).is_closed, true)
    }

    /// Waits up to `timeout` until no callback of the closed host is running.
    pub(super) fn wait_for_callbacks(&self, timeout: Duration) {
        drop(self.returned.wait_while(&self.callbacks, timeout, |callbacks| callbacks.running > 0));
    }
}
