//! Outgoing connections to one process: one per traffic class, each reconnected automatically.
//!
//! A *traffic class* ([`ConnectionClass`]) is a kind of message that gets its own connection. A
//! *link* keeps one class connected, and outlives the individual connections.
//!
//! # Why it is safe
//! - A link's state has one writer, its [`LinkTask`]. Callers hold only the receiving end of the
//!   channel, so they cannot overwrite the result of a connection attempt.
//! - An open connection is replaced only by another connection.
//! - Whenever a call has to wait, an attempt is in progress or due within the normal backoff.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::OptionFuture;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::base::sync::lock;
use crate::base::{Error, NodeId, Result, Status, task};

use super::breaker::CircuitBreaker;
use super::connection::Connection;
use super::handshake::{self, HandshakeError};
use super::hello::{ConnectionClass, ConnectionRejectionReason, Party};
use super::names::{LOOKUP_TIMEOUT, PeerAddress};
use super::{NetCore, Tls, TransportSecurity, now};

/// Grace period for in-flight requests on a connection that was replaced because of its age.
const RETIRE_TIMEOUT: Duration = Duration::from_secs(30);

/// A link is idle after this long without a call. Idle links are redialled less often.
const IDLE_AFTER: Duration = Duration::from_secs(60);
/// Reconnect interval of an idle link. The next call triggers an immediate attempt.
const IDLE_RECONNECT_INTERVAL: Duration = Duration::from_secs(30);

/// Connection state for one traffic class.
#[derive(Clone, Debug)]
pub enum LinkState {
    /// The initial connection attempt, or the first attempt after a disconnect, is in progress.
    /// Calls wait for its result.
    Connecting,
    /// Connected.
    Up(Connection),
    /// The last connection attempt failed. Calls fail immediately with its error while the link
    /// keeps retrying in the background.
    Down {
        /// The error from the last attempt.
        error: Error,
    },
    /// Like `Down`, but the link is idle. It is rarely redialled, so the error is out of date. A
    /// call triggers a new attempt and waits for its result.
    Idle {
        /// The error from the last attempt.
        error: Error,
    },
}

impl LinkState {
    fn is_open(&self) -> bool {
        matches!(self, LinkState::Up(connection) if connection.is_open())
    }
}

struct PeerTarget {
    node: Option<NodeId>,
    addresses: Vec<PeerAddress>,
}

impl PeerTarget {
    fn describe_addresses(&self) -> String {
        Vec::from_iter(self.addresses.iter().map(|address| address.text.as_str())).join(", ")
    }
}

struct ReconnectingLink {
    class: ConnectionClass,
    state: watch::Receiver<LinkState>,
    /// Signals a new state. It wakes callers in arrival order, whereas the channel's own order is
    /// random.
    changed: Notify,
    /// Ends the backoff between two attempts.
    wakeup: Notify,
    /// When a caller last requested this link's connection.
    last_used: Mutex<Instant>,
    /// Only the client traffic class has a circuit breaker.
    breaker: Option<Arc<CircuitBreaker>>,
}

impl ReconnectingLink {
    fn is_idle(&self) -> bool {
        lock(&self.last_used).elapsed() > IDLE_AFTER
    }
}

pub(super) struct PeerCore {
    shared: Arc<NetCore>,
    target: Arc<PeerTarget>,
    links: [OnceLock<(Arc<ReconnectingLink>, AbortHandle)>; ConnectionClass::ALL.len()],
}

impl Drop for PeerCore {
    fn drop(&mut self) {
        for (link, task) in self.links.iter().filter_map(OnceLock::get) {
            task.abort();
            if let LinkState::Up(connection) = &*link.state.borrow() {
                connection.close(Error::new(Status::Closed, "the local peer handle was dropped"));
            }
        }
    }
}

impl PeerCore {
    /// Skips the reconnect backoff if this peer is `node`. The caller knows that `node` is alive.
    pub fn retry_now(&self, node: &str) {
        if self.target.node.as_ref().is_some_and(|id| id.as_str() == node) {
            self.links
                .iter()
                .filter_map(OnceLock::get)
                .for_each(|(link, _)| link.wakeup.notify_one());
        }
    }

    /// If a link's breaker is open, returns that link and its breaker.
    fn open_breaker(&self) -> Option<(&ReconnectingLink, &CircuitBreaker)> {
        let links = self.links.iter().filter_map(OnceLock::get);
        let mut breakers = links.filter_map(|(link, _)| Some((&**link, link.breaker.as_deref()?)));
        breakers.find(|(_, breaker)| breaker.is_open())
    }

    /// If the peer's breaker is open, returns the peer's name. A peer without a name is identified
    /// by its addresses instead.
    pub fn unreachable_name(&self) -> Option<String> {
        let name = || self.target.node.as_ref().map(|node| node.as_str().to_owned());
        self.open_breaker().map(|_| name().unwrap_or_else(|| self.target.describe_addresses()))
    }
}

/// Pings peers with an open breaker in round-robin order, to detect recovery even when no calls are
/// made. A reply closes the breaker. A peer without an open connection is redialled instead of
/// pinged.
pub(super) async fn ping_unreachable(shared: Weak<NetCore>) {
    for round in 1.. {
        let Some((settings, mut closing)) =
            shared.upgrade().map(|s| (s.settings.breaker, s.closing.subscribe()))
        else {
            return;
        };
        tokio::select! {
            biased;
            _ = closing.wait_for(|closing| *closing) => return,
            () = sleep(settings.probe_interval) => {}
        }
        let Some(peers) = shared.upgrade().map(|shared| shared.live_peers()) else { return };
        let mut unreachable: Vec<_> = peers.iter().filter_map(|peer| peer.open_breaker()).collect();
        unreachable.sort_by_key(|(_, breaker)| breaker.last_ping_round.load(Relaxed));
        for (link, breaker) in unreachable.into_iter().take(settings.probe_peers) {
            breaker.last_ping_round.store(round, Relaxed);
            match &*link.state.borrow() {
                LinkState::Up(connection) if connection.is_open() => connection.ping(),
                _ => link.wakeup.notify_one(),
            }
        }
    }
}

/// A handle to a remote process, reachable at one or more addresses. Clones share the same
/// connections, which close when the last clone is dropped.
#[derive(Clone)]
pub struct Peer(pub(super) Arc<PeerCore>);

impl fmt::Debug for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Peer({:?} at {})", self.0.target.node, self.0.target.describe_addresses())
    }
}

impl Peer {
    pub(super) fn new(shared: Arc<NetCore>, node: Option<NodeId>, addresses: Vec<String>) -> Peer {
        let known = |address| PeerAddress::new(address, &shared.transport, &shared.runtime);
        let addresses = addresses.into_iter().map(known).collect();
        let target = Arc::new(PeerTarget { node, addresses });
        Peer(Arc::new(PeerCore { shared, target, links: Default::default() }))
    }

    fn link(&self, class: ConnectionClass) -> &Arc<ReconnectingLink> {
        let (link, _) = self.0.links[class as usize].get_or_init(|| {
            let (sender, state) = watch::channel(LinkState::Connecting);
            let link = Arc::new(ReconnectingLink {
                class,
                state,
                changed: Notify::new(),
                wakeup: Notify::new(),
                last_used: Mutex::new(now()),
                breaker: (class == ConnectionClass::Client)
                    .then(|| Arc::new(CircuitBreaker::new(self.0.shared.settings.breaker))),
            });
            let task = LinkTask {
                shared: self.0.shared.clone(),
                target: self.0.target.clone(),
                link: link.clone(),
                state: sender,
            };
            (link, task::spawn_on(&self.0.shared.runtime, task.run()).abort_handle())
        });
        let last_used = std::mem::replace(&mut *lock(&link.last_used), now());
        if last_used.elapsed() > IDLE_AFTER {
            link.wakeup.notify_one();
        }
        link
    }

    /// Returns the connection state for `class`. The first use of a class starts connecting.
    pub fn state(&self, class: ConnectionClass) -> LinkState {
        self.link(class).state.borrow().clone()
    }

    /// Returns the connection for `class`, if it is open and its circuit breaker is closed.
    pub fn healthy_connection(&self, class: ConnectionClass) -> Option<Connection> {
        let link = self.link(class);
        let LinkState::Up(connection) = &*link.state.borrow() else { return None };
        let is_healthy =
            connection.is_open() && !link.breaker.as_ref().is_some_and(|b| b.is_open());
        is_healthy.then(|| connection.clone())
    }

    /// Returns the error from the last connection attempt. Returns `None` if any connection is
    /// open, or if the first attempt has not finished.
    pub fn failure(&self) -> Option<Error> {
        let mut failure = None;
        for (link, _) in self.0.links.iter().filter_map(OnceLock::get) {
            match &*link.state.borrow() {
                LinkState::Up(connection) if connection.is_open() => return None,
                LinkState::Down { error } | LinkState::Idle { error } => {
                    failure = Some(error.clone())
                }
                LinkState::Up(_) | LinkState::Connecting => {}
            }
        }
        failure
    }

    /// Returns the connection for `class`, to be used for one call. Waits up to `limit` while the
    /// first attempt is in progress, but fails immediately if the last attempt failed.
    ///
    /// # Errors
    /// [`Status::Refused`] if either side rejects the handshake, [`Status::Unavailable`] if the
    /// peer is unreachable or its circuit breaker is open, or [`Status::Closed`] after
    /// [`super::Net::close`].
    pub async fn connection(&self, class: ConnectionClass, limit: Duration) -> Result<Connection> {
        let deadline = now() + limit;
        let link = self.link(class);
        loop {
            let changed = link.changed.notified();
            match &*link.state.borrow() {
                LinkState::Up(connection) if connection.is_open() => {
                    if link.breaker.as_ref().is_none_or(|breaker| breaker.admit()) {
                        return Ok(connection.clone());
                    }
                    return Err(Error::new(
                        Status::Unavailable,
                        format!(
                            "{} is unreachable (circuit breaker open); the request was not sent",
                            connection.remote().hello.party
                        ),
                    ));
                }
                LinkState::Down { error, .. } => return Err(error.clone()),
                LinkState::Up(_) | LinkState::Connecting | LinkState::Idle { .. } => {}
            }
            if timeout_at(deadline, changed).await.is_err() {
                return Err(Error::new(
                    Status::Unavailable,
                    format!(
                        "cannot connect to {} within {} ms",
                        self.0.target.describe_addresses(),
                        limit.as_millis()
                    ),
                ));
            }
        }
    }
}

/// Keeps one link connected, and publishes its state.
struct LinkTask {
    shared: Arc<NetCore>,
    target: Arc<PeerTarget>,
    link: Arc<ReconnectingLink>,
    state: watch::Sender<LinkState>,
}

impl LinkTask {
    fn publish(&self, state: LinkState) {
        debug_assert!(
            matches!(state, LinkState::Up(_))
                || !self.state.borrow().is_open()
                || self.shared.is_closing(),
            "an open connection must stay available to callers"
        );
        self.state.send_replace(state);
        self.link.changed.notify_waiters();
    }

    fn publish_failure(&self, error: Error) {
        // The attempt may be replacing an aged connection that is still open. Calls keep using that
        // connection.
        if self.state.borrow().is_open() {
            return;
        }
        if self.link.is_idle() {
            self.publish(LinkState::Idle { error });
        } else {
            self.publish(LinkState::Down { error });
        }
    }

    async fn attempt(
        &self,
        address_index: usize,
    ) -> std::result::Result<Connection, HandshakeError> {
        let LinkTask { shared, target, link, .. } = self;
        let Some(address) = target.addresses.get(address_index % target.addresses.len().max(1))
        else {
            return Err(Error::new(Status::Unavailable, "the peer has no address").into());
        };
        let settings = &shared.settings;
        let (lookup, address) = (address.resolve(), &address.text);
        let step_name = format!("the DNS lookup of {address}");
        let mut resolved = self.slow_step(&step_name, LOOKUP_TIMEOUT, lookup).await??;
        // Start with a different DNS record after each failure. Otherwise the link could get stuck
        // on a record whose machine accepts connections but fails every handshake, for example
        // because the IP address was reassigned.
        let first = address_index / target.addresses.len() % resolved.len().max(1);
        resolved.rotate_left(first);
        if matches!(shared.security, TransportSecurity::Loopback) {
            for at in &resolved {
                if !shared.transport.is_local(at).await {
                    let text = format!(
                        "{address} is not a loopback address; configure TLS, or set `insecure` to \
                     allow plaintext"
                    );
                    return Err(Error::new(Status::InvalidArgument, text).into());
                }
            }
        }
        // Keep this timeout short. The kernel retransmits a lost SYN with exponential backoff. When
        // the network recovers, an old attempt may still be waiting for its next retransmission,
        // whereas a new attempt connects at once.
        let limit = settings.connect_timeout;
        let dial = async {
            if matches!(shared.own_hello().party, Party::Client(_))
                && link.class == ConnectionClass::Client
            {
                return shared.transport.dial_watched(&resolved).await;
            }
            Ok((shared.transport.dial(&resolved).await?, None))
        };
        let (stream, input_watch) = timeout(limit, dial).await.map_err(|_| {
            Error::new(Status::Unavailable, format!("cannot connect to {address} within {limit:?}"))
        })??;
        let handshake = handshake::dial(shared, stream, address, target.node.as_ref(), link.class);
        let step_name = format!("the handshake with {address}");
        let (stream, remote) =
            self.slow_step(&step_name, settings.handshake_timeout, handshake).await??;
        Ok(shared.establish(
            (stream, input_watch),
            remote,
            super::ConnectionSide::Dialler,
            link.breaker.clone(),
        ))
    }

    /// Runs a potentially slow connection step, such as a DNS lookup, under two timeouts. After the
    /// connect timeout, the link is marked down, so calls that are waiting for the link fail with
    /// an error that names the step. The step itself keeps running, and is abandoned only after
    /// `limit`.
    async fn slow_step<T>(
        &self,
        step_name: &str,
        limit: Duration,
        step: impl Future<Output = T>,
    ) -> Result<T> {
        let timed_out = |time| {
            Error::new(Status::Unavailable, format!("{step_name} did not complete within {time:?}"))
        };
        let (mut step, first_wait) =
            (std::pin::pin!(step), self.shared.settings.connect_timeout.min(limit));
        if let Ok(result) = timeout(first_wait, &mut step).await {
            return Ok(result);
        }
        self.publish_failure(timed_out(first_wait));
        timeout(limit - first_wait, step).await.map_err(|_| timed_out(limit))
    }

    async fn run(self) {
        let LinkTask { shared, target, link, .. } = &self;
        let (mut failures, mut address_index) = (0u32, 0usize);
        let mut old: Option<Connection> = None;
        loop {
            if shared.is_closing() {
                self.publish(LinkState::Down { error: Status::Closed.into() });
                return;
            }
            let renewal = OptionFuture::from(shared.tls().map(Tls::renewal));
            let reloads = shared.tls().map(Tls::reload_count);
            match self.attempt(address_index).await {
                Ok(connection) => {
                    self.publish(LinkState::Up(connection.clone()));
                    if let Some(old) = old.take() {
                        task::spawn(retire(old));
                    }
                    let since = now();
                    tokio::select! {
                        biased;
                        _ = connection.closed() => self.publish(LinkState::Connecting),
                        // The peer learns of a new certificate only from a handshake.
                        Some(()) = renewal => {
                            old = Some(connection);
                            continue;
                        }
                        () = sleep(shared.dialler_age(&connection)) => {
                            old = Some(connection);
                            continue;
                        }
                    };
                    // Count a short-lived connection as a failed attempt, to avoid a reconnect
                    // loop. A long-lived connection is redialled without backoff.
                    failures = if since.elapsed() < shared.settings.backoff_max {
                        failures + 1
                    } else {
                        0
                    };
                }
                // The files may have been renewed since they were last read. Callers then do not
                // see the refusal, which would end their waits.
                Err(HandshakeError::Rejected(rejection))
                    if rejection.reason == ConnectionRejectionReason::Certificate
                        && shared.tls().map(Tls::reload_after_refusal) != reloads =>
                {
                    continue;
                }
                Err(error) => {
                    failures = failures.saturating_add(1);
                    address_index += 1;
                    self.publish_failure(error.error());
                }
            }
            if failures > 0 {
                let tries = u32::try_from(target.addresses.len().max(1)).unwrap_or(1);
                // The backoff doubles once per pass over all addresses, not once per address.
                let mut delay = shared.backoff(failures.div_ceil(tries));
                if link.is_idle() {
                    // For example, the member was removed.
                    delay = delay.max(IDLE_RECONNECT_INTERVAL);
                }
                tokio::select! {
                    biased;
                    () = link.wakeup.notified() => {}
                    () = sleep(delay) => {}
                }
            }
        }
    }
}

/// Waits up to [`RETIRE_TIMEOUT`] for in-flight requests to finish, then closes the connection.
async fn retire(connection: Connection) {
    let deadline = now() + RETIRE_TIMEOUT;
    while connection.is_open() && connection.in_flight() > 0 && now() < deadline {
        sleep(Duration::from_millis(100)).await;
    }
    connection
        .close(Error::new(Status::Unavailable, "the connection was replaced because of its age"));
}
