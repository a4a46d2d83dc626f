//! Connections to another process: one for each class, re-established when it breaks.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::base::sync::lock;
use crate::base::{Error, NodeId, Result, Status};

use super::breaker::CircuitBreaker;
use super::connection::Connection;
use super::handshake::{self, HandshakeError};
use super::hello::ConnectionClass;
use super::now;
use super::{NetCore, TransportSecurity};

/// Time for the requests in progress on a connection that was replaced because of its age.
const RETIRE: Duration = Duration::from_secs(30);

/// Time limit of a DNS lookup. Resolvers retry an unresponsive server after 5 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Time without a call after which a process that cannot be reached is dialled less often.
const UNUSED: Duration = Duration::from_secs(60);
/// Pause between the attempts to connect to such a process. The next call ends it.
const REST: Duration = Duration::from_secs(30);

/// State of the connection of one class.
#[derive(Clone, Debug)]
pub enum LinkState {
    /// The first attempt to connect is under way, or the first one after a connection was lost.
    /// Calls wait for its result.
    Connecting,
    /// Connected.
    Up(Connection),
    /// The last attempt to connect failed. Calls fail at once with its error, and further
    /// attempts follow by themselves.
    Down {
        /// Error of the last attempt.
        error: Error,
    },
}

struct PeerTarget {
    node: Option<NodeId>,
    addresses: Vec<String>,
}

struct ReconnectingLink {
    class: ConnectionClass,
    state: watch::Sender<LinkState>,
    nudged: Notify,
    /// Time at which somebody last asked for the connection.
    used: Mutex<Instant>,
    /// True during the long pause of a link that nobody uses.
    rests: AtomicBool,
    /// Breaker for the requests of clients. The messages of the other classes always pass.
    breaker: Option<Arc<CircuitBreaker>>,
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
                connection.close(Error::new(Status::Closed, "the peer was dropped"));
            }
        }
    }
}

impl PeerCore {
    /// Ends the pause before the next attempt if this peer is `node`, which is known to be alive.
    pub fn retry_now(&self, node: &str) {
        if self.target.node.as_ref().is_some_and(|id| id.as_str() == node) {
            self.links
                .iter()
                .filter_map(OnceLock::get)
                .for_each(|(link, _)| link.nudged.notify_one());
        }
    }

    /// Returns the link whose breaker is open, with the breaker.
    fn silent(&self) -> Option<(&ReconnectingLink, &CircuitBreaker)> {
        let links = self.links.iter().filter_map(OnceLock::get);
        let mut breakers = links.filter_map(|(link, _)| Some((&**link, link.breaker.as_deref()?)));
        breakers.find(|(_, breaker)| breaker.is_open())
    }

    /// Returns the name or the addresses of the process if its breaker is open.
    pub fn silent_name(&self) -> Option<String> {
        let name = || self.target.node.as_ref().map(|node| node.as_str().to_owned());
        self.silent().map(|_| name().unwrap_or_else(|| self.target.addresses.join(",")))
    }
}

/// Pings the processes whose breaker is open, in turn, because they may answer again without any
/// call to them. The answer closes the breaker. Processes without a connection are dialled.
pub(super) async fn reach(shared: Weak<NetCore>) {
    for round in 1.. {
        let Some((settings, mut closing)) =
            shared.upgrade().map(|s| (s.settings.breaker, s.closing.subscribe()))
        else {
            return;
        };
        tokio::select! {
            biased;
            _ = closing.wait_for(|closing| *closing) => return,
            () = sleep(settings.reach_interval) => {}
        }
        let Some(peers) = shared.upgrade().map(|shared| shared.living_peers()) else { return };
        let mut silent: Vec<_> = peers.iter().filter_map(|peer| peer.silent()).collect();
        silent.sort_by_key(|(_, breaker)| breaker.pinged.load(Relaxed));
        for (link, breaker) in silent.into_iter().take(settings.reach_peers) {
            breaker.pinged.store(round, Relaxed);
            match &*link.state.borrow() {
                LinkState::Up(connection) if connection.is_open() => connection.ping(),
                _ => link.nudged.notify_one(),
            }
        }
    }
}

/// Another process, reached at one of its addresses. Clones are the same peer. Its connections
/// close when the last clone is dropped.
#[derive(Clone)]
pub struct Peer(pub(super) Arc<PeerCore>);

impl fmt::Debug for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Peer({:?} at {:?})", self.0.target.node, self.addresses())
    }
}

impl Peer {
    pub(super) fn new(shared: Arc<NetCore>, node: Option<NodeId>, addresses: Vec<String>) -> Peer {
        let target = Arc::new(PeerTarget { node, addresses });
        Peer(Arc::new(PeerCore { shared, target, links: Default::default() }))
    }

    /// Addresses at which the process is dialled, one after the other.
    pub fn addresses(&self) -> &[String] {
        &self.0.target.addresses
    }

    fn link(&self, class: ConnectionClass) -> &Arc<ReconnectingLink> {
        let (link, _) = self.0.links[class as usize].get_or_init(|| {
            let link = Arc::new(ReconnectingLink {
                class,
                state: watch::Sender::new(LinkState::Connecting),
                nudged: Notify::new(),
                used: Mutex::new(now()),
                rests: AtomicBool::new(false),
                breaker: (class == ConnectionClass::Client)
                    .then(|| Arc::new(CircuitBreaker::new(self.0.shared.settings.breaker))),
            });
            let task = maintain(self.0.shared.clone(), self.0.target.clone(), link.clone());
            (link, self.0.shared.runtime.spawn(task).abort_handle())
        });
        *lock(&link.used) = now();
        if link.rests.swap(false, Relaxed) {
            // The last error is old, so calls wait for a new attempt.
            link.state.send_replace(LinkState::Connecting);
            link.nudged.notify_one();
        }
        link
    }

    /// Returns the state of the connection of a class. The first use of a class starts to connect.
    pub fn state(&self, class: ConnectionClass) -> LinkState {
        self.link(class).state.borrow().clone()
    }

    /// Returns the error of the last attempt to connect. `None` while a connection is open, and
    /// before the first attempt has ended.
    pub fn failure(&self) -> Option<Error> {
        let mut failure = None;
        for (link, _) in self.0.links.iter().filter_map(OnceLock::get) {
            match &*link.state.borrow() {
                LinkState::Up(connection) if connection.is_open() => return None,
                LinkState::Down { error, .. } => failure = Some(error.clone()),
                LinkState::Up(_) | LinkState::Connecting => {}
            }
        }
        failure
    }

    /// Returns the connection of a class, for one call. Waits while the first attempt is under
    /// way, but fails at once if the last attempt failed.
    ///
    /// # Errors
    /// [`Status::Refused`] when one side refuses the other, [`Status::Unavailable`] when the
    /// process cannot be reached or does not answer the requests of clients, [`Status::Closed`]
    /// after [`super::Net::close`].
    pub async fn connection(&self, class: ConnectionClass, limit: Duration) -> Result<Connection> {
        let deadline = now() + limit;
        let link = self.link(class);
        let mut state = link.state.subscribe();
        loop {
            match &*state.borrow_and_update() {
                LinkState::Up(connection) if connection.is_open() => {
                    if link.breaker.as_ref().is_none_or(|breaker| breaker.admit()) {
                        return Ok(connection.clone());
                    }
                    return Err(Error::new(
                        Status::Unavailable,
                        format!(
                            "{} does not answer, so nothing was sent",
                            connection.remote().hello.party
                        ),
                    ));
                }
                LinkState::Down { error, .. } => return Err(error.clone()),
                LinkState::Up(_) | LinkState::Connecting => {}
            }
            match timeout_at(deadline, state.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(Status::Closed.into()),
                Err(_) => {
                    return Err(Error::new(
                        Status::Unavailable,
                        format!(
                            "no connection to {} within {} ms",
                            self.addresses().join(", "),
                            limit.as_millis()
                        ),
                    ));
                }
            }
        }
    }
}

async fn attempt(
    shared: &Arc<NetCore>,
    target: &PeerTarget,
    link: &ReconnectingLink,
    turn: usize,
) -> std::result::Result<Connection, HandshakeError> {
    let Some(address) = target.addresses.get(turn % target.addresses.len().max(1)) else {
        return Err(Error::new(Status::Unavailable, "the peer has no address").into());
    };
    let settings = &shared.settings;
    let lookup = shared.transport.resolve(address);
    let what = format!("the DNS lookup of {address}");
    let resolved = slow_step(shared, link, &what, LOOKUP_TIMEOUT, lookup).await??;
    if matches!(shared.security, TransportSecurity::Loopback) {
        for at in &resolved {
            if !shared.transport.is_local(at).await {
                let text = format!(
                    "{address} is not a loopback address: use TLS, or choose insecure by name"
                );
                return Err(Error::new(Status::InvalidArgument, text).into());
            }
        }
    }
    // A short timeout, because the kernel retransmits a lost SYN at ever longer intervals.
    let limit = settings.connect_timeout;
    let wire = timeout(limit, shared.transport.dial(&resolved)).await.map_err(|_| {
        Error::new(Status::Unavailable, format!("no connection to {address} within {limit:?}"))
    })??;
    let handshake = handshake::dial(shared, wire, address, target.node.as_ref(), link.class);
    let what = format!("the handshake with {address}");
    let (wire, remote) =
        slow_step(shared, link, &what, settings.accept_timeout, handshake).await??;
    Ok(shared.establish(wire, remote, super::ConnectionSide::Dialler, link.breaker.clone()))
}

/// Runs a step of connecting that may be slow, for at most `limit`. After the connect timeout,
/// calls stop waiting for it and fail with an error that names the step, but the step continues.
async fn slow_step<T>(
    shared: &NetCore,
    link: &ReconnectingLink,
    what: &str,
    limit: Duration,
    step: impl Future<Output = T>,
) -> Result<T> {
    let late = |time| Error::new(Status::Unavailable, format!("{what} takes more than {time:?}"));
    let (mut step, first) = (std::pin::pin!(step), shared.settings.connect_timeout.min(limit));
    if let Ok(result) = timeout(first, &mut step).await {
        return Ok(result);
    }
    // While an old connection is being replaced, calls keep using it.
    if !matches!(&*link.state.borrow(), LinkState::Up(connection) if connection.is_open()) {
        link.state.send_replace(LinkState::Down { error: late(first) });
    }
    timeout(limit - first, step).await.map_err(|_| late(limit))
}

/// Waits for the requests in progress, at most [`RETIRE`], then closes the connection.
async fn retire(connection: Connection) {
    let deadline = now() + RETIRE;
    while connection.is_open() && connection.in_flight() > 0 && now() < deadline {
        sleep(Duration::from_millis(100)).await;
    }
    connection
        .close(Error::new(Status::Unavailable, "the connection was replaced by a younger one"));
}

async fn maintain(shared: Arc<NetCore>, target: Arc<PeerTarget>, link: Arc<ReconnectingLink>) {
    let (mut failures, mut turn) = (0u32, 0usize);
    let mut old: Option<Connection> = None;
    loop {
        if shared.is_closing() {
            link.state.send_replace(LinkState::Down { error: Status::Closed.into() });
            return;
        }
        match attempt(&shared, &target, &link, turn).await {
            Ok(connection) => {
                link.state.send_replace(LinkState::Up(connection.clone()));
                if let Some(old) = old.take() {
                    tokio::spawn(retire(old));
                }
                let since = now();
                tokio::select! {
                    biased;
                    _ = connection.closed() => link.state.send_replace(LinkState::Connecting),
                    () = sleep(shared.dialler_age(&connection)) => {
                        old = Some(connection);
                        continue;
                    }
                };
                // A connection that breaks soon after its start counts as a failed attempt. One
                // that lasted is replaced without a pause.
                failures =
                    if since.elapsed() < shared.settings.backoff_max { failures + 1 } else { 0 };
            }
            Err(unmet) => {
                failures = failures.saturating_add(1);
                turn += 1;
                if old.as_ref().is_none_or(|old| !old.is_open()) {
                    link.state.send_replace(LinkState::Down { error: unmet.error() });
                }
            }
        }
        if failures > 0 {
            let tries = u32::try_from(target.addresses.len().max(1)).unwrap_or(1);
            let mut pause = shared.backoff(failures.div_ceil(tries));
            if lock(&link.used).elapsed() > UNUSED {
                // Such as the address of a member that was removed.
                link.rests.store(true, Relaxed);
                pause = pause.max(REST);
            }
            tokio::select! {
                biased;
                () = link.nudged.notified() => {}
                () = sleep(pause) => {}
            }
        }
    }
}
