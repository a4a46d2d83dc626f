//! Connections to the members of an etcd cluster, with failover between them.
//!
//! A request goes to the member that responded last. If that member fails, or is slow to respond,
//! the request is also sent to the next member, and the first response wins. These are the hedged
//! requests of Dean and Barroso, "The Tail at Scale". Unlike a timeout per attempt, hedging
//! bypasses a partitioned member quickly and still lets a slow cluster complete the request.
//!
//! etcd may therefore execute a request more than once, even after the caller has received a
//! response. Every request must be safe under such duplicates.

use std::error::Error as _;
use std::future::Future;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tonic::Code;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};

use super::auth::{Login, MemberChannel};
use super::rpc::{LeaseGrantRequest, RangeRequest, UnaryRequest};
use crate::base::permissions::Protection;
use crate::base::sync::lock;
use crate::base::text::excerpt;
use crate::base::user_file::UserFile;
use crate::base::{Config, Error, Result, Status};
use crate::net::{CertificateUsage, check_external_chain};

pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before the first hedged attempt. It doubles with each further attempt.
const HEDGE_DELAY: Duration = Duration::from_millis(200);
/// Interval and timeout of the HTTP/2 pings that detect a dead connection. By default, etcd
/// disconnects a client that pings more often than every 5 s.
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// How often the TLS files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// The result of a request to one member.
pub(super) type MemberResult<T> = std::result::Result<T, tonic::Status>;

/// A client of one etcd cluster. Clones share their connections.
#[derive(Clone)]
pub(super) struct EtcdClient {
    /// The URL and connection of each member. Never empty.
    members: Arc<[(String, Mutex<MemberChannel>)]>,
    /// Index of the member that receives the first attempt.
    preferred: Arc<AtomicUsize>,
    /// Whether the log already says that etcd is full.
    has_warned: Arc<AtomicBool>,
}

/// If a request fails or is cancelled, this guard makes the client prefer the member that follows
/// member `index`. A caller whose timeout is shorter than [`HEDGE_DELAY`] never reaches a second
/// attempt. Without the guard, that caller would send every retry to the same unreachable member.
struct RotateOnDrop<'a> {
    client: &'a EtcdClient,
    index: usize,
}

impl Drop for RotateOnDrop<'_> {
    fn drop(&mut self) {
        let next = (self.index + 1) % self.client.members.len();
        let _ = self.client.preferred.compare_exchange(self.index, next, Relaxed, Relaxed);
        // An auth token names a Raft index, and etcd waits for that index before it checks the
        // token. A rebuilt cluster therefore does not reject an old token: it never responds.
        self.client.channel(self.index).forget_token();
    }
}

impl EtcdClient {
    /// Creates a client that connects on first use, and reconnects after a failure. Must be called
    /// inside the Tokio runtime.
    pub(super) fn new(endpoints: &[Endpoint], login: Option<&Arc<Login>>) -> EtcdClient {
        let members = endpoints.iter().map(|endpoint| {
            let url = endpoint.uri().to_string();
            let channel = MemberChannel { channel: endpoint.connect_lazy(), login: login.cloned() };
            (url.trim_end_matches('/').to_owned(), Mutex::new(channel))
        });
        EtcdClient {
            members: members.collect(),
            preferred: Arc::default(),
            has_warned: Arc::default(),
        }
    }

    /// Returns the connection to the member that responded last.
    pub(super) fn preferred_channel(&self) -> MemberChannel {
        self.channel(self.preferred.load(Relaxed))
    }

    fn channel(&self, index: usize) -> MemberChannel {
        lock(&self.members[index].1).clone()
    }

    /// Reconnects whenever the TLS files differ from `loaded`. Never returns.
    pub(super) async fn follow_tls_files(
        self,
        config: Config,
        mut loaded: TlsContents,
        probe: RangeRequest,
    ) {
        let mut last_error = None;
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let error = self.reload(&config, &mut loaded, &probe).await.err();
            if error != last_error
                && let Some(error) = &error
            {
                tracing::warn!(
                    "cannot reload the TLS files for etcd; keeping their previous version: {}",
                    error.message()
                );
            }
            last_error = error;
        }
    }

    /// Uses changed files only once etcd has answered `probe` with them, so that a faulty or
    /// half-written file cannot cut the node off.
    async fn reload(
        &self,
        config: &Config,
        loaded: &mut TlsContents,
        probe: &RangeRequest,
    ) -> Result<()> {
        let files = TlsContents::read(config)?;
        if files == *loaded {
            return Ok(());
        }
        let new = EtcdClient::new(&endpoints(config, &files)?, self.channel(0).login.as_ref());
        tokio::time::timeout(CONNECT_TIMEOUT, new.send(probe.clone()))
            .await
            .map_err(|_| Error::new(Status::Unavailable, "etcd did not respond"))??;
        for (index, (_, channel)) in self.members.iter().enumerate() {
            *lock(channel) = new.channel(index);
        }
        *loaded = files;
        tracing::info!("reloaded the TLS files for etcd");
        Ok(())
    }

    pub(super) async fn send<R: UnaryRequest>(&self, request: R) -> Result<R::Response> {
        let request = &request;
        self.hedge(|channel| async move { channel.send(request.clone()).await }).await
    }

    /// Like [`EtcdClient::send`], but returns `None` if etcd is full.
    pub(super) async fn send_unless_full<R: UnaryRequest>(
        &self,
        request: R,
    ) -> Result<Option<R::Response>> {
        let request = &request;
        self.hedge(|channel| async move { unless_full(channel.send(request.clone()).await) }).await
    }

    /// Returns the ID of a new lease of `ttl` seconds, or `None` if etcd is full.
    pub(super) async fn grant_unless_full(&self, ttl: i64) -> Result<Option<i64>> {
        let lease = self.send_unless_full(LeaseGrantRequest { ttl }).await?;
        if !self.has_warned.swap(lease.is_none(), Relaxed) && lease.is_none() {
            tracing::warn!("{}", full().message());
        }
        Ok(lease.map(|lease| lease.id))
    }

    /// Runs `attempt` on one member after another, and returns the first successful result. Fails
    /// when every member has been tried and no attempt can still succeed. The caller sets the
    /// timeout.
    pub(super) async fn hedge<T, F>(&self, attempt: impl Fn(MemberChannel) -> F) -> Result<T>
    where
        F: Future<Output = MemberResult<T>>,
    {
        let (first, count) = (self.preferred.load(Relaxed), self.members.len());
        let rotation = RotateOnDrop { client: self, index: first };
        let (mut in_flight, mut failures) = (FuturesUnordered::new(), Vec::new());
        let (mut started, mut delay) = (0, HEDGE_DELAY);
        let mut is_recovering = false;
        loop {
            let index = (first + started) % count;
            let response = attempt(self.channel(index));
            in_flight.push(async move { (index, response.await) });
            started += 1;
            // Hedging continues after every member has been tried. A member forwards a write to the
            // leader, and does not resend it if that leader fails. Only a new attempt can then
            // succeed.
            let mut timer = std::pin::pin!(tokio::time::sleep(delay));
            loop {
                let (index, result) = tokio::select! {
                    biased;
                    Some(completed) = in_flight.next() => completed,
                    () = &mut timer => {
                        delay = delay.saturating_mul(2);
                        break;
                    }
                };
                let status = match result {
                    Ok(response) => {
                        std::mem::forget(rotation);
                        self.preferred.store(index, Relaxed);
                        return Ok(response);
                    }
                    Err(status) => status,
                };
                // The alarm applies to the whole cluster.
                if is_full(&status) {
                    return Err(full());
                }
                let failure = format!("{}: {}", self.members[index].0, cause(&status));
                if is_permanent(&status) {
                    let message = format!("etcd rejected the request: {failure}");
                    return Err(Error::new(Status::ServiceFailed, message));
                }
                if !failures.contains(&failure) {
                    failures.push(failure);
                }
                // A status without a source error comes from etcd itself, not from the transport.
                // An example is "leader changed". The cluster may recover soon, so keep trying.
                is_recovering |= status.code() == Code::Unavailable && status.source().is_none();
                if started < count {
                    break;
                }
                if in_flight.is_empty() && !is_recovering {
                    let message = format!("etcd is unavailable: {}", failures.join("; "));
                    return Err(Error::new(Status::Unavailable, message));
                }
            }
        }
    }
}

/// etcd uses the same code if it has too many requests.
fn is_full(status: &tonic::Status) -> bool {
    status.code() == Code::ResourceExhausted && status.message().contains("database space exceeded")
}

pub(super) fn unless_full<T>(result: MemberResult<T>) -> MemberResult<Option<T>> {
    match result {
        Err(status) if is_full(&status) => Ok(None),
        result => result.map(Some),
    }
}

/// Returns the error of a write to a full etcd. Its outcome is unknown, because etcd still applies
/// the write that exceeds its quota.
pub(super) fn full() -> Error {
    let message = "etcd is full (database space exceeded); compact and defragment it, and then run \
                   `etcdctl alarm disarm`";
    Error::new(Status::Unavailable, message)
}

fn is_permanent(status: &tonic::Status) -> bool {
    matches!(
        status.code(),
        Code::InvalidArgument
            | Code::PermissionDenied
            | Code::Unimplemented
            | Code::Unauthenticated
    )
}

/// Returns the root cause, because the message of a transport failure is only "transport error".
fn cause(status: &tonic::Status) -> String {
    let root = std::iter::successors(status.source(), |&error| error.source()).last();
    root.map_or_else(|| status.message().to_owned(), ToString::to_string)
}

/// Parses the `etcd` setting. Returns at least one endpoint.
pub(super) fn endpoints(config: &Config, files: &TlsContents) -> Result<Vec<Endpoint>> {
    // Other errors quote the endpoint, which would reveal the password.
    if config.get("etcd")?.contains('@') {
        let cause = "must not contain credentials; set etcd_user and etcd_password_file";
        return Err(Error::invalid("etcd", cause));
    }
    let tls = tls(files)?;
    config.get("etcd")?.split(',').map(|address| endpoint(address.trim(), tls.as_ref())).collect()
}

fn endpoint(address: &str, tls: Option<&ClientTlsConfig>) -> Result<Endpoint> {
    let invalid =
        |cause: &str| Error::invalid("etcd", format_args!("{:?} {cause}", excerpt(address)));
    // Neither a scheme nor a host name has a letter case.
    let address = address.to_ascii_lowercase();
    let url = match (address.split_once("://"), tls) {
        (None, None) => format!("http://{address}"),
        (None, Some(_)) => format!("https://{address}"),
        (Some(("http", _)), None) | (Some(("https", _)), Some(_)) => address.clone(),
        (Some(("http", _)), Some(_)) => {
            return Err(invalid("is not encrypted, but tls_ca is set; use https://"));
        }
        (Some(("https", _)), None) => return Err(invalid("requires tls_ca")),
        (Some(_), _) => return Err(invalid("must start with http:// or https://")),
    };
    let endpoint = Endpoint::from_shared(url)
        .map_err(|_| invalid("is not a valid URL"))?
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_INTERVAL);
    let Some(tls) = tls else { return Ok(endpoint) };
    endpoint.tls_config(tls.clone()).map_err(|error| {
        let cause = error.source().unwrap_or(&error);
        invalid(&format!("cannot be used with tls_ca, tls_cert and tls_key: {cause}"))
    })
}

/// The contents of the TLS files that are configured.
#[derive(PartialEq, Eq)]
pub(super) struct TlsContents {
    ca: Option<Vec<u8>>,
    certificate: Option<Vec<u8>>,
    key: Option<Vec<u8>>,
}

impl TlsContents {
    /// Returns whether TLS is in use, with regular files. Reading a pipe again would block.
    pub(super) fn can_reload(&self, config: &Config) -> bool {
        let mut paths = ["tls_ca", "tls_cert", "tls_key"].into_iter().flat_map(|s| config.get(s));
        self.ca.is_some() && paths.all(|path| path.is_empty() || Path::new(path).is_file())
    }

    pub(super) fn read(config: &Config) -> Result<TlsContents> {
        let read = |name: &str, protection| match config.get(name)? {
            "" => Ok(None),
            path => UserFile::open(Path::new(path), protection)
                .and_then(|file| file.lossy_text())
                .map(|pem| Some(pem.into_bytes()))
                .map_err(|e| {
                    Error::new(e.status(), format!("{name}: {}", e.message()))
                        .with_errno(e.os_errno())
                }),
        };
        Ok(TlsContents {
            certificate: read("tls_cert", Protection::Integrity)?,
            key: read("tls_key", Protection::Secret)?,
            ca: read("tls_ca", Protection::Integrity)?,
        })
    }
}

fn tls(files: &TlsContents) -> Result<Option<ClientTlsConfig>> {
    let identity = match (&files.certificate, &files.key) {
        (Some(certificate), Some(key)) => {
            // tonic reports malformed PEM.
            let chain: Vec<_> =
                CertificateDer::pem_slice_iter(certificate).map_while(|der| der.ok()).collect();
            check_external_chain(&chain, CertificateUsage::Client)
                .map_err(|cause| Error::invalid("tls_cert", cause))?;
            Some(Identity::from_pem(certificate, key))
        }
        (Some(_), None) => return Err(Error::invalid("tls_cert", "requires tls_key")),
        (None, Some(_)) => return Err(Error::invalid("tls_key", "requires tls_cert")),
        (None, None) => None,
    };
    let tls = ClientTlsConfig::new().timeout(CONNECT_TIMEOUT);
    match (files.ca.as_ref().map(Certificate::from_pem), identity) {
        (Some(ca), Some(identity)) => Ok(Some(tls.ca_certificate(ca).identity(identity))),
        (Some(ca), None) => Ok(Some(tls.ca_certificate(ca))),
        (None, Some(_)) => Err(Error::invalid("tls_cert", "requires tls_ca")),
        (None, None) => Ok(None),
    }
}
