//! A [`LockService`] backed by an existing etcd cluster.
//!
//! Each lock is a key prefix, with one key for the holder and one for each waiter. Every key is
//! attached to its own etcd lease, and etcd deletes the key when that lease expires. The key with
//! the lowest create revision holds the lock, and that revision is the fencing token. Each waiter
//! watches only its predecessor, which gives FIFO order without a thundering herd. Each renewal
//! sends one keep-alive, and none are sent in the background for a held lock. The holder therefore
//! knows the send time from which to count its TTL.
//!
//! A waiter's lease can expire while it waits. It therefore checks that its own key still exists
//! before it considers the lock acquired.
//!
//! The algorithm is that of the mutex in etcd's `clientv3/concurrency` package.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::future::Future;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use etcd_client::{
    Certificate, Client, Compare, CompareOp, ConnectOptions, GetOptions, Identity, KeyValue,
    PutOptions, SortOrder, SortTarget, TlsOptions, Txn, TxnOp, TxnOpResponse, WatchOptions,
};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use super::{AcquireOutcome, Capabilities, LockService, ReportedHolder};
use crate::base::sync::lock;
use crate::base::{Config, Error, Result, Status, process};

/// Timeout for the initial connection. Also the slack added to the timeout of a blocking acquire.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A thread-safe lock service backed by etcd.
pub struct Etcd {
    client: Client,
    runtime: Handle,
    node: String,
    prefix: String,
    held: Arc<Mutex<HashMap<u64, EtcdGrant>>>,
    /// Dropping this stops the runtime thread.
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

fn etcd_error(what: &str, error: &etcd_client::Error) -> Error {
    let status = match error {
        etcd_client::Error::InvalidArgs(_) | etcd_client::Error::InvalidUri(_) => {
            Status::InvalidArgument
        }
        // INVALID_ARGUMENT, PERMISSION_DENIED, UNIMPLEMENTED and UNAUTHENTICATED are not retryable.
        etcd_client::Error::GRpcStatus(status)
            if [3, 7, 12, 16].contains(&(status.code() as i32)) =>
        {
            Status::ServiceFailed
        }
        _ => Status::Unavailable,
    };
    Error::new(status, format!("etcd: {what} request failed: {error}"))
}

/// Returns whether `error` means that the lease does not exist (gRPC code 5 is NOT_FOUND).
fn is_lease_not_found(error: &etcd_client::Error) -> bool {
    matches!(error, etcd_client::Error::GRpcStatus(status) if status.code() as i32 == 5)
        || matches!(error, etcd_client::Error::LeaseKeepAliveError(_))
}

fn read(config: &Config, name: &str) -> Result<Option<Vec<u8>>> {
    match config.get(name)? {
        "" => Ok(None),
        path => std::fs::read(path)
            .map(Some)
            .map_err(|e| Error::io(format_args!("cannot read {name} file {path}"), &e)),
    }
}

fn tls(config: &Config) -> Result<Option<TlsOptions>> {
    let (ca, certificate, key) =
        (read(config, "tls_ca")?, read(config, "tls_cert")?, read(config, "tls_key")?);
    let Some(ca) = ca else { return Ok(None) };
    let options = TlsOptions::new().ca_certificate(Certificate::from_pem(ca));
    Ok(Some(match (certificate, key) {
        (Some(certificate), Some(key)) => options.identity(Identity::from_pem(certificate, key)),
        _ => options,
    }))
}

/// An etcd lease that is revoked on drop unless `kept` is set.
struct EtcdLease {
    client: Client,
    id: i64,
    ttl: i64,
    kept: bool,
}

impl Drop for EtcdLease {
    fn drop(&mut self) {
        if self.kept {
            return;
        }
        let (mut client, id) = (self.client.clone(), self.id);
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move {
                if let Err(error) = client.lease_revoke(id).await {
                    tracing::debug!(%error, "cannot revoke an etcd lease; it will expire");
                }
            });
        }
    }
}

/// A lock held by this node, indexed by its token.
#[derive(Clone)]
struct EtcdGrant {
    /// The holder's etcd key.
    name: String,
    lease: i64,
    /// Lease TTL, in seconds.
    ttl: i64,
}

/// Lock operations, executed on the runtime thread.
#[derive(Clone)]
struct EtcdOperations {
    client: Client,
    node: String,
    held: Arc<Mutex<HashMap<u64, EtcdGrant>>>,
}

fn oldest(kvs: &[KeyValue]) -> Option<&KeyValue> {
    kvs.iter().min_by_key(|kv| kv.create_revision())
}

fn token(kv: &KeyValue) -> u64 {
    u64::try_from(kv.create_revision()).unwrap_or(0)
}

fn oldest_key_options() -> GetOptions {
    GetOptions::new().with_prefix().with_sort(SortTarget::Create, SortOrder::Ascend).with_limit(1)
}

impl EtcdOperations {
    fn held(&self) -> MutexGuard<'_, HashMap<u64, EtcdGrant>> {
        // Mutex poisoning is safe to ignore: every insertion or removal leaves the map consistent.
        lock(&self.held)
    }

    async fn oldest_key(&mut self, key_prefix: &str) -> Result<Option<KeyValue>> {
        let response = self
            .client
            .get(key_prefix, Some(oldest_key_options()))
            .await
            .map_err(|e| etcd_error("get", &e))?;
        Ok(response.kvs().first().cloned())
    }

    /// Creates a key for this node under the lock's prefix, with a new lease. Returns the lease,
    /// the key, its create revision, and the oldest key under the prefix at that revision.
    async fn enqueue(
        &mut self,
        key_prefix: &str,
        ttl: i64,
    ) -> Result<(EtcdLease, String, i64, Option<KeyValue>)> {
        let granted =
            self.client.lease_grant(ttl, None).await.map_err(|e| etcd_error("lease", &e))?;
        let lease = EtcdLease {
            client: self.client.clone(),
            id: granted.id(),
            ttl: granted.ttl(),
            kept: false,
        };
        let name = format!("{key_prefix}{:016x}", lease.id);
        let put = TxnOp::put(
            name.clone(),
            self.node.clone(),
            Some(PutOptions::new().with_lease(lease.id)),
        );
        let is_absent = Compare::create_revision(name.clone(), CompareOp::Equal, 0);
        let txn = Txn::new()
            .when([is_absent])
            .and_then([put, TxnOp::get(key_prefix, Some(oldest_key_options()))]);
        let response = self.client.txn(txn).await.map_err(|e| etcd_error("txn", &e))?;
        let revision = response.header().map_or(0, etcd_client::ResponseHeader::revision);
        if !response.succeeded() {
            return Err(Error::new(
                Status::ServiceFailed,
                format!("etcd: cannot create key {name}: it already exists"),
            ));
        }
        let first = response.op_responses().into_iter().find_map(|op| match op {
            TxnOpResponse::Get(get) => oldest(get.kvs()).cloned(),
            _ => None,
        });
        Ok((lease, name, revision, first))
    }

    fn record_grant(&self, mut lease: EtcdLease, name: String, revision: i64) -> AcquireOutcome {
        lease.kept = true;
        let token = u64::try_from(revision).unwrap_or(0);
        self.held().insert(token, EtcdGrant { name, lease: lease.id, ttl: lease.ttl });
        AcquireOutcome::Acquired { token }
    }

    async fn try_acquire(mut self, key_prefix: String, ttl: i64) -> Result<AcquireOutcome> {
        // Check for a holder first, to avoid creating a lease for an attempt that will fail.
        if let Some(holder) = self.oldest_key(&key_prefix).await? {
            return Ok(AcquireOutcome::Held { token: token(&holder) });
        }
        let (lease, name, revision, first) = self.enqueue(&key_prefix, ttl).await?;
        match first {
            Some(first) if first.create_revision() != revision => {
                Ok(AcquireOutcome::Held { token: token(&first) })
            }
            _ => Ok(self.record_grant(lease, name, revision)),
        }
    }

    async fn acquire(
        mut self,
        key_prefix: String,
        ttl: i64,
        wait: Duration,
    ) -> Result<AcquireOutcome> {
        let timeout = tokio::time::sleep(wait);
        tokio::pin!(timeout);
        let (lease, name, revision, _) = self.enqueue(&key_prefix, ttl).await?;
        let keep_alive_interval =
            Duration::from_secs(u64::try_from(lease.ttl).unwrap_or(1).max(1)) / 3;
        loop {
            let query = GetOptions::new()
                .with_prefix()
                .with_max_create_revision(revision - 1)
                .with_sort(SortTarget::Create, SortOrder::Descend)
                .with_limit(1);
            let response = self
                .client
                .get(key_prefix.clone(), Some(query))
                .await
                .map_err(|e| etcd_error("get", &e))?;
            let Some(predecessor) = response.kvs().first().cloned() else { break };
            let read_revision = response.header().map_or(0, etcd_client::ResponseHeader::revision);
            // Watch from the revision after the read, so that a deletion in between is not missed.
            let options = WatchOptions::new().with_start_revision(read_revision + 1);
            let mut watch = self
                .client
                .watch(predecessor.key(), Some(options))
                .await
                .map_err(|e| etcd_error("watch", &e))?;
            loop {
                tokio::select! {
                    () = &mut timeout => {
                        return Ok(AcquireOutcome::Held { token: token(&predecessor) });
                    }
                    () = tokio::time::sleep(keep_alive_interval) => {
                        if !self.keep_alive(lease.id).await? {
                            let message = "etcd: the lease expired during the wait";
                            return Err(Error::new(Status::Unavailable, message));
                        }
                    }
                    // On any event for the predecessor's key, read the queue again.
                    message = watch.message() => match message {
                        Ok(_) => break,
                        Err(error) => return Err(etcd_error("watch", &error)),
                    }
                }
            }
        }
        // The lease may have expired during the wait.
        let own_key =
            self.client.get(name.clone(), None).await.map_err(|e| etcd_error("get", &e))?;
        match own_key.kvs().first() {
            Some(kv) if kv.create_revision() == revision => {
                Ok(self.record_grant(lease, name, revision))
            }
            _ => Err(Error::new(Status::Unavailable, "etcd: the lease expired during the wait")),
        }
    }

    /// Renews a lease. Returns false if the lease no longer exists.
    async fn keep_alive(&mut self, lease: i64) -> Result<bool> {
        let (mut keeper, mut responses) = match self.client.lease_keep_alive(lease).await {
            Ok(opened) => opened,
            Err(error) if is_lease_not_found(&error) => return Ok(false),
            Err(error) => return Err(etcd_error("keep-alive", &error)),
        };
        keeper.keep_alive().await.map_err(|e| etcd_error("keep-alive", &e))?;
        match responses.message().await {
            Ok(Some(response)) => Ok(response.ttl() > 0),
            Ok(None) => Err(Error::new(Status::Unavailable, "etcd: no response to the keep-alive")),
            Err(error) if is_lease_not_found(&error) => Ok(false),
            Err(error) => Err(etcd_error("keep-alive", &error)),
        }
    }

    async fn renew(mut self, token: u64, ttl: i64) -> Result<bool> {
        let Some(grant) = self.held().get(&token).cloned() else { return Ok(false) };
        if ttl > grant.ttl {
            return self.extend(token, grant, ttl).await;
        }
        if !self.keep_alive(grant.lease).await? {
            return Ok(false);
        }
        // The lease exists, but an operator may have deleted the key.
        let check = Txn::new().when([is_current(&grant.name, token)]);
        Ok(self.client.txn(check).await.map_err(|e| etcd_error("txn", &e))?.succeeded())
    }

    /// Attaches the key to a new lease, because the TTL of an etcd lease cannot be changed. The key
    /// keeps its name and create revision.
    async fn extend(&mut self, token: u64, grant: EtcdGrant, ttl: i64) -> Result<bool> {
        let granted =
            self.client.lease_grant(ttl, None).await.map_err(|e| etcd_error("lease", &e))?;
        let mut lease = EtcdLease {
            client: self.client.clone(),
            id: granted.id(),
            ttl: granted.ttl(),
            kept: false,
        };
        let put = TxnOp::put(
            grant.name.clone(),
            self.node.clone(),
            Some(PutOptions::new().with_lease(lease.id)),
        );
        let txn = Txn::new().when([is_current(&grant.name, token)]).and_then([put]);
        if !self.client.txn(txn).await.map_err(|e| etcd_error("txn", &e))?.succeeded() {
            return Ok(false);
        }
        lease.kept = true;
        // Dropping the guard revokes the old lease.
        drop(EtcdLease {
            client: self.client.clone(),
            id: grant.lease,
            ttl: grant.ttl,
            kept: false,
        });
        self.held().insert(token, EtcdGrant { name: grant.name, lease: lease.id, ttl: lease.ttl });
        Ok(true)
    }

    async fn release(mut self, token: u64) -> Result<bool> {
        let Some(grant) = self.held().get(&token).cloned() else { return Ok(false) };
        let txn = Txn::new()
            .when([is_current(&grant.name, token)])
            .and_then([TxnOp::delete(grant.name.clone(), None)]);
        let deleted = self.client.txn(txn).await.map_err(|e| etcd_error("txn", &e))?.succeeded();
        self.held().remove(&token);
        drop(EtcdLease {
            client: self.client.clone(),
            id: grant.lease,
            ttl: grant.ttl,
            kept: false,
        });
        Ok(deleted)
    }

    async fn holder(mut self, key_prefix: String) -> Result<Option<ReportedHolder>> {
        let Some(first) = self.oldest_key(&key_prefix).await? else { return Ok(None) };
        let node = String::from_utf8_lossy(first.value()).into_owned();
        Ok(Some(ReportedHolder { node, token: token(&first), remaining: None }))
    }
}

fn is_current(name: &str, token: u64) -> Compare {
    Compare::create_revision(name, CompareOp::Equal, i64::try_from(token).unwrap_or(i64::MAX))
}

/// Rounds a TTL up to whole seconds.
fn seconds(ttl: Duration) -> i64 {
    i64::try_from(ttl.as_millis().div_ceil(1000)).unwrap_or(i64::MAX).max(1)
}

impl Etcd {
    /// Connects using the settings `etcd` (comma-separated `http://` or `https://` endpoints),
    /// `etcd_prefix`, `tls_ca`, `tls_cert` and `tls_key`. `node` is the holder name reported to
    /// other nodes.
    ///
    /// # Errors
    /// [`Status::Unavailable`] if no endpoint responds; [`Status::Io`] if a TLS file cannot be
    /// read; [`Status::InvalidArgument`].
    pub fn connect(config: &Config, node: &str) -> Result<Etcd> {
        let addresses: Vec<String> =
            config.get("etcd")?.split(',').map(|a| a.trim().to_owned()).collect();
        let tls = tls(config)?;
        let runtime = Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|e| Error::io("cannot start the etcd client runtime", &e))?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel::<()>();
        process::spawn("tenure-etcd", move || _ = runtime.block_on(stopped))?;
        let mut options = ConnectOptions::new().with_connect_timeout(CONNECT_TIMEOUT);
        if let Some(tls) = tls {
            options = options.with_tls(tls);
        }
        let client = run(&handle, CONNECT_TIMEOUT, async move {
            let mut client = Client::connect(addresses, Some(options))
                .await
                .map_err(|e| etcd_error("connect", &e))?;
            client.status().await.map_err(|e| etcd_error("status", &e))?;
            Ok(client)
        })?;
        let (node, prefix) = (node.to_owned(), config.get("etcd_prefix")?.to_owned());
        Ok(Etcd { client, runtime: handle, node, prefix, held: Arc::default(), _stop: stop })
    }

    fn operations(&self) -> EtcdOperations {
        EtcdOperations {
            client: self.client.clone(),
            node: self.node.clone(),
            held: self.held.clone(),
        }
    }

    /// Returns a lock's key prefix. The name is hex-encoded so that no lock's prefix is a prefix of
    /// another's.
    fn key_prefix(&self, key: &[u8]) -> String {
        let mut key_prefix = self.prefix.clone();
        for byte in key {
            let _ = write!(key_prefix, "{byte:02x}");
        }
        key_prefix.push('/');
        key_prefix
    }

    fn run<T: Send + 'static>(
        &self,
        timeout: Duration,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        run(&self.runtime, timeout, work)
    }
}

/// Runs `work` on the runtime thread. After `timeout`, the future is dropped, which revokes any
/// lease that it has not kept.
fn run<T: Send + 'static>(
    runtime: &Handle,
    timeout: Duration,
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    let (tx, rx) = sync_channel(1);
    runtime.spawn(async move {
        let timed_out = || Error::new(Status::Unavailable, "etcd: the request timed out");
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
            fair: true,
            linearizable_reads: true,
            ttl_granularity: second,
            ttl_min: second,
            ..Capabilities::default()
        }
    }

    fn try_acquire(&self, key: &[u8], ttl: Duration, timeout: Duration) -> Result<AcquireOutcome> {
        self.run(timeout, self.operations().try_acquire(self.key_prefix(key), seconds(ttl)))
    }

    fn release(&self, _key: &[u8], token: u64, timeout: Duration) -> Result<bool> {
        self.run(timeout, self.operations().release(token))
    }

    fn renew(&self, _key: &[u8], token: u64, ttl: Duration, timeout: Duration) -> Result<bool> {
        self.run(timeout, self.operations().renew(token, seconds(ttl)))
    }

    fn holder(&self, key: &[u8], timeout: Duration) -> Result<Option<ReportedHolder>> {
        self.run(timeout, self.operations().holder(self.key_prefix(key)))
    }

    fn acquire(&self, key: &[u8], ttl: Duration, wait: Duration) -> Result<AcquireOutcome> {
        self.run(
            wait.saturating_add(CONNECT_TIMEOUT),
            self.operations().acquire(self.key_prefix(key), seconds(ttl), wait),
        )
    }
}
