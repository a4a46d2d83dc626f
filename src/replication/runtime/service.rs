//! [`ReplicationService`]: the thread and the lifetime behind a `Shards` handle, or
//! behind all `Replica` handles of a node.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use super::core::{ReplicationCore, ServiceHosts};
use super::open_host::OpenHost;
use super::probe::ReplicaHealth;
use super::reads::ReplicaReads;
use crate::base::sync::lock;
use crate::base::thread::{self, JoinHandle};
use crate::base::{Error, Result, Status, process};
use crate::node::delivery::check_may_block;
use crate::node::subsystems::NodeSubsystem;
use crate::node::wake::{Deadline, WakeSignal};
use crate::node::{Node, NotReady};
use crate::replication::{GroupStatus, ReplicationOptions};

/// A *round* is one iteration of the `tenure-groups` thread. If a round takes longer than this
/// duration, the thread pauses before the next round.
const SHORT_ROUND: Duration = Duration::from_millis(5);

/// Maximum pause after a round that took longer than `SHORT_ROUND`.
const MAX_ROUND_PAUSE: Duration = Duration::from_millis(20);

pub(super) struct ReplicationService {
    pub(super) core: Arc<ReplicationCore>,
    thread: Mutex<Option<JoinHandle>>,
    pub(super) reads: Mutex<ReplicaReads>,
}

/// The core through which a node stores replicas.
#[derive(Default)]
struct HostingCore(Mutex<Weak<ReplicationCore>>);

impl Node {
    fn hosting_core(&self) -> Option<Arc<ReplicationCore>> {
        self.0.context.check().ok()?;
        lock(&self.attached::<HostingCore>().0).upgrade().filter(|core| core.check_open().is_ok())
    }

    /// Returns what this server knows about its own groups, sorted by name.
    pub(crate) fn own_groups(&self) -> Option<Vec<GroupStatus>> {
        let mut groups = self.hosting_core()?.own_groups();
        groups.sort_by(|a, b| a.name.cmp(&b.name));
        (!groups.is_empty()).then_some(groups)
    }

    /// Judges this server's replica of `group`. With `max_lag`, may wait briefly for the ledger.
    pub(crate) fn probe_replica(&self, group: &str, max_lag: Option<Duration>) -> ReplicaHealth {
        self.hosting_core().map_or(ReplicaHealth::Absent, |core| core.probe(group, max_lag))
    }
}

impl std::fmt::Debug for ReplicationService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReplicationService")
            .field("node", &self.core.session.name())
            .finish_non_exhaustive()
    }
}

impl ReplicationService {
    pub(super) fn open(
        node: &Node,
        hosts: ServiceHosts<'_>,
        options: &ReplicationOptions,
    ) -> Result<Arc<ReplicationService>> {
        let context = &node.0.context;

        context.check()?;
        options.check()?;
        context.engine.check_can_store("replica groups")?;
        let has_host = !matches!(hosts, ServiceHosts::None);

        if has_host && context.config.number("gate.watchdog_timeout_ms")? != 0 {
            return Err(Error::invalid(
                "gate.watchdog_timeout_ms",
                "does not apply to replica groups, which have their own health checks; remove it \
                 from the node's settings, and set it on the gates that need it",
            ));
        }
        if has_host && context.has_replication_hosts.swap(true, SeqCst) {
            return Err(Error::new(
                Status::Misuse,
                "cannot add a host: the node already has a replica host or a shard host",
            ));
        }

        let opened = ReplicationCore::new(node, hosts, options).and_then(|core| {
            let core = Arc::new(core);
            let weak = Arc::downgrade(&core);
            let wake = core.wake.clone();
            let thread = process::spawn("tenure-groups", move || run_loop(&weak, &wake))?;
            Ok(Arc::new(ReplicationService {
                core,
                thread: Mutex::new(Some(thread)),
                reads: Mutex::default(),
            }))
        });
        if opened.is_err() && has_host {
            context.has_replication_hosts.store(false, SeqCst);
        }
        let opened = opened?;
        opened.core.serve_requests();
        if has_host {
            *lock(&node.attached::<HostingCore>().0) = Arc::downgrade(&opened.core);
        }
        let subsystem: Weak<ReplicationService> = Arc::downgrade(&opened);
        context.subsystems.add(subsystem);
        Ok(opened)
    }

    pub(super) fn start(&self, host: &OpenHost) -> Result<()> {
        let core = &self.core;
        core.check_open()?;
        host.check_open()?;
        host.is_started.store(true, SeqCst);
        core.started.store(true, SeqCst);
        core.wake.raise();
        Ok(())
    }

    pub(super) fn close(&self, timeout: Duration) -> Result<()> {
        check_may_block()?;
        self.shutdown(timeout)
    }

    /// Closes without a switchover, for a caller that cannot receive an error.
    fn abandon(&self) {
        if let Err(error) = self.shutdown(Duration::ZERO) {
            tracing::warn!(node = self.core.session.name(), %error, "closed without a switchover");
        }
    }

    pub(super) fn join(&self) {
        self.abandon();
        if !self.core.session.context.is_forked() {
            self.core.writes.join_callbacks(None);
            self.core.pool.wait(Duration::MAX);
        }
    }

    fn shutdown(&self, timeout: Duration) -> Result<()> {
        let context = &self.core.session.context;
        // A forked child has none of the threads, and their mutexes may stay locked forever.
        if context.is_forked() || self.core.closed.load(SeqCst) {
            return Ok(());
        }
        let deadline = Deadline::after(timeout);
        self.core.hand_over_and_deregister(&self.core.hosts(), timeout);
        let secured = self.stop();
        self.wait_for_threads(&deadline);
        secured
    }

    /// Shuts down without waiting. The node can then open another service with hosts.
    pub(super) fn stop(&self) -> Result<()> {
        if self.core.closed.swap(true, SeqCst) {
            return Ok(());
        }
        self.core.wake.stop();
        let secured = self.core.shutdown();
        if self.core.has_hosts() {
            self.core.session.context.has_replication_hosts.store(false, SeqCst);
        }
        secured
    }

    pub(super) fn wait_for_threads(&self, deadline: &Deadline) {
        let core = &self.core;
        let thread = lock(&self.thread).take().filter(|thread| !thread.is_current());
        // A thread that is still waiting for the ledger exits on its own later.
        core.session.context.wait_for_cluster(deadline, || {
            thread.as_ref().is_none_or(JoinHandle::is_finished) && !core.pool.has_threads()
        });
        core.hosts().iter().for_each(|host| host.wait_for_callbacks(deadline.remaining()));
    }
}

impl NodeSubsystem for ReplicationService {
    fn close(self: Arc<Self>, timeout: Duration) -> Result<()> {
        self.shutdown(timeout)
    }

    fn stores_replicas(&self) -> bool {
        self.core.has_hosts()
    }

    fn serves_without_quorum(&self) -> bool {
        self.core.has_armed_group()
    }

    fn is_awaiting_writes(&self) -> bool {
        let driver = &lock(&self.core.state).driver;
        driver.leases().any(|group| driver.is_awaiting_writes(group))
    }

    fn not_ready(&self) -> Option<NotReady> {
        self.core.not_ready()
    }

    fn drain_changed(&self) {
        self.core.wake.raise();
    }

    fn drain(&self, deadline: &Deadline) -> Vec<String> {
        self.core.wait_for_switchovers(deadline.remaining())
    }
}

impl Drop for ReplicationService {
    fn drop(&mut self) {
        self.abandon();
    }
}

/// Main loop of the `tenure-groups` thread. It holds a strong reference to the shared state,
/// `ReplicationCore`, only during a round.
fn run_loop(core: &Weak<ReplicationCore>, wake: &WakeSignal) {
    loop {
        let (next, elapsed) = {
            let Some(core) = core.upgrade() else { return };
            if core.session.context.check().is_err() || core.closed.load(SeqCst) {
                return;
            }
            let start = core.now();
            let next = core.round();
            (next, core.now() - start)
        };
        // Rounds are expensive with many groups. Pause, so that the next round batches more
        // changes.
        thread::sleep(elapsed.saturating_sub(SHORT_ROUND).min(MAX_ROUND_PAUSE));
        if !wake.wait(next) {
            return;
        }
    }
}
