//! A [`LockService`] backed by an existing etcd cluster.
//!
//! [`lock`] implements the protocol, [`marker`] protects it from leases that end early, [`leases`]
//! cleans up after it, [`tokens`] derives the fencing tokens, [`client`] fails over between etcd's
//! members, [`auth`] authenticates, and [`rpc`] declares the gRPC messages. This module runs that
//! async code on a private thread, and offers a blocking API.

mod auth;
mod client;
mod leases;
mod lock;
mod marker;
mod rpc;
mod tokens;

use std::future::Future;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::{Notify, oneshot};

use self::auth::Login;
use self::client::{CONNECT_TIMEOUT, EtcdClient, TlsContents};
use self::lock::{EtcdLock, Renewal};
use self::rpc::RangeRequest;
use self::tokens::TokenHistory;
use super::{AcquireOutcome, Capabilities, HandoverService, LockService, ReportedHolder};
use crate::base::{Config, Error, NodeId, Result, Status, process, task};

/// A thread-safe lock service backed by etcd 3.4 or later.
pub struct Etcd {
    client: EtcdClient,
    tokens: Arc<TokenHistory>,
    runtime: Handle,
    node: String,
    prefix: String,
    waits_ended: Arc<Notify>,
    /// Dropping this sender stops the runtime thread.
    _stop: oneshot::Sender<()>,
}

impl std::fmt::Debug for Etcd {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Etcd")
            .field("node", &self.node)
            .field("prefix", &self.prefix)
            .finish_non_exhaustive()
    }
}

impl Etcd {
    /// Connects using the settings `etcd` (comma-separated `http://` or `https://` endpoints),
    /// `etcd_prefix`, `etcd_user`, `etcd_password_file`, `tls_ca`, `tls_cert` and `tls_key`. `node`
    /// is the node ID reported to other nodes. One reachable endpoint is sufficient.
    ///
    /// # Errors
    /// [`Status::Unavailable`] if no endpoint responds; [`Status::ServiceFailed`] if etcd denies
    /// access to the prefix; [`Status::Io`] if a TLS or password file cannot be read;
    /// [`Status::InvalidArgument`].
    pub fn connect(config: &Config, node: &str) -> Result<Etcd> {
        NodeId::new(node)?;
        let config = &config.with_absolute_paths()?;
        let tls = TlsContents::read(config)?;
        let endpoints = client::endpoints(config, &tls)?;
        let login = Login::configured(config)?;
        let prefix = config.get("etcd_prefix")?.to_owned();
        let runtime = Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|e| Error::io("cannot start the etcd client runtime", &e))?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel::<()>();
        process::spawn("tenure-etcd", move || _ = runtime.block_on(stopped))?;
        // A serializable read needs no quorum, so a node can open during an etcd election.
        let probe = RangeRequest { serializable: true, ..RangeRequest::key(format!("{prefix}@")) };
        let config = config.clone();
        let client = run(&handle, CONNECT_TIMEOUT, async move {
            let client = EtcdClient::new(&endpoints, login.as_ref());
            client.send(probe.clone()).await?;
            if tls.can_reload(&config) {
                task::spawn(client.clone().follow_tls_files(config, tls, probe));
            }
            Ok(client)
        })?;
        let tokens = Arc::new(TokenHistory::new(&prefix));
        let (node, waits_ended) = (node.to_owned(), Arc::default());
        Ok(Etcd { client, tokens, runtime: handle, node, prefix, waits_ended, _stop: stop })
    }

    fn lock(&self, key: &[u8]) -> EtcdLock {
        let tokens = Arc::clone(&self.tokens);
        EtcdLock::new(self.client.clone(), tokens, self.node.clone(), &self.prefix, key)
    }
}

/// Runs `work` on the runtime thread, and cancels it after `timeout`.
fn run<T: Send + 'static>(
    runtime: &Handle,
    timeout: Duration,
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    let (tx, rx) = sync_channel(1);
    // Boxing keeps the large future off the stack of the host's thread while the future is being
    // spawned.
    let work = Box::pin(work);
    task::spawn_on(runtime, async move {
        let timed_out = || {
            Error::new(
                Status::Unavailable,
                format!("etcd is unavailable: no response in {timeout:?}"),
            )
        };
        let result = tokio::time::timeout(timeout, work).await.unwrap_or_else(|_| Err(timed_out()));
        let _ = tx.send(result);
    });
    rx.recv().map_err(|_| Error::from(Status::Closed))?
}

impl LockService for Etcd {
    fn node_id(&self) -> Result<String> {
        Ok(self.node.clone())
    }

    fn capabilities(&self) -> Capabilities {
        let second = Duration::from_secs(1);
        Capabilities {
            fencing: true,
            renew: true,
            wait: true,
            // Only one waiter of each node is in etcd's queue, and none while the node holds the
            // lock.
            fair: false,
            linearizable_reads: true,
            ttl_granularity: second,
            ttl_min: second,
            ..Capabilities::default()
        }
    }

    fn try_acquire(&self, key: &[u8], ttl: Duration, timeout: Duration) -> Result<AcquireOutcome> {
        run(&self.runtime, timeout, self.lock(key).try_acquire(ttl))
    }

    fn release(&self, key: &[u8], token: u64, timeout: Duration) -> Result<bool> {
        run(&self.runtime, timeout, self.lock(key).release(token))
    }

    fn release_refused(&self, key: &[u8], token: u64, timeout: Duration) -> Result<bool> {
        run(&self.runtime, timeout, self.lock(key).release_refused(token))
    }

    fn renew(&self, key: &[u8], token: u64, ttl: Duration, timeout: Duration) -> Result<bool> {
        run(&self.runtime, timeout, self.lock(key).renew(token, ttl, Renewal::Continuing))
    }

    fn trim(&self, key: &[u8], token: u64, ttl: Duration, timeout: Duration) -> Result<bool> {
        run(&self.runtime, timeout, self.lock(key).renew(token, ttl, Renewal::Last))
    }

    fn holder(&self, key: &[u8], timeout: Duration) -> Result<Option<ReportedHolder>> {
        run(&self.runtime, timeout, self.lock(key).holder())
    }

    fn acquire(&self, key: &[u8], ttl: Duration, wait: Duration) -> Result<AcquireOutcome> {
        let (lock, waits_ended) = (self.lock(key), Arc::clone(&self.waits_ended));
        let acquire = async move {
            // Both the timer and the notification count from here, not from their first poll.
            let deadline = tokio::time::timeout(wait, waits_ended.notified());
            lock.acquire(ttl, deadline).await
        };
        // The extra time is for joining and leaving the queue.
        run(&self.runtime, wait.saturating_add(CONNECT_TIMEOUT), acquire)
    }

    fn end_waits(&self) {
        self.waits_ended.notify_waiters();
    }

    fn handover(&self) -> Option<&dyn HandoverService> {
        Some(self)
    }
}

impl HandoverService for Etcd {
    fn record(&self, key: &[u8], timeout: Duration) -> Result<Vec<u8>> {
        run(&self.runtime, timeout, self.lock(key).record())
    }

    fn set_record(&self, key: &[u8], token: u64, record: &[u8], timeout: Duration) -> Result<bool> {
        run(&self.runtime, timeout, self.lock(key).set_record(token, record.to_vec()))
    }

    fn preempt(&self, key: &[u8], token: u64, timeout: Duration) -> Result<()> {
        run(&self.runtime, timeout, self.lock(key).preempt(token))
    }
}
