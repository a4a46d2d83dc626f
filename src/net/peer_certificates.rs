//! Rechecks the certificates of open connections, and reports when those of clients expire.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::renewal::NextRenewal;
use super::tls::SignedCertificate;
use super::trust::{ChainEntry, ChainLink};
use super::{
    Connection, ConnectionRejection, ConnectionRejectionReason, Net, NetCore, Party, Tls, now,
};
use crate::base::sync::lock;
use crate::base::{Error, Status, thread};

/// Maximum number of connected clients in a status, and of expired ones.
const CLIENTS_SHOWN: usize = 100;
/// How long an expired client is reported after its last attempt to connect.
const EXPIRED_RETENTION: Duration = Duration::from_secs(3600);
/// Time between the two reads of `tls_ca` that must agree on the removal of a CA.
const CA_REMOVAL_DELAY: Duration = Duration::from_secs(1);

/// The expiry of a client's certificate chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientCertificate {
    /// The name in the certificate.
    pub name: String,
    /// Seconds until the chain expires. Not positive once it has expired.
    pub expires_s: i64,
    /// The certificate in the chain that expires first.
    pub link: ChainLink,
    /// Members before 0.4 omit it.
    renewal: Option<NextRenewal>,
}

impl ClientCertificate {
    /// Returns the certificate in the chain that must be renewed next.
    pub fn renewal(&self) -> NextRenewal {
        self.renewal.unwrap_or(NextRenewal::of_unknown_lifetime(self.link, self.expires_s))
    }
}

/// For each client that was rejected as expired, the expired certificate and the time of the last
/// rejection.
pub(super) type ExpiredClients = BTreeMap<String, (ChainEntry, Instant)>;

impl NetCore {
    /// Checks that a peer is trusted now. Remembers an expired client, so that the status can
    /// explain why it is absent.
    pub(super) fn check_peer(
        &self,
        tls: &Tls,
        peer: &SignedCertificate,
    ) -> Result<(), ConnectionRejection> {
        let checked = tls.check(peer);
        if let Party::Client(name) = &peer.identity.party {
            let expiry = tls.peer_expiry(peer);
            let mut expired = lock(&self.expired_clients);
            expired.remove(name);
            if expiry.expires_s(tls.now()) <= 0 && expired.len() < CLIENTS_SHOWN {
                expired.insert(name.clone(), (expiry, now()));
            }
        }
        checked.map_err(|cause| {
            ConnectionRejection::new(ConnectionRejectionReason::Certificate, cause)
        })
    }

    fn close_untrusted(&self, tls: &Tls) {
        let open: Vec<Connection> = lock(&self.connections).values().cloned().collect();
        for connection in open {
            let remote = connection.remote();
            if let Some(peer) = &remote.certificate
                && let Err(rejection) = self.check_peer(tls, peer)
            {
                self.record_rejection(&rejection, &remote.address, "closed a connection");
                // A request in flight may have been applied, so this is not a refusal.
                connection.close(Error::new(Status::Unavailable, rejection.message));
            }
        }
    }
}

impl Net {
    /// Reloads the TLS files, if any, and closes the connections that they no longer allow. Blocks
    /// while it reads the files.
    pub fn reload_tls(&self) {
        if let Some(tls) = self.0.tls() {
            if let Some(removal) = tls.reload(None) {
                thread::sleep(CA_REMOVAL_DELAY);
                tls.reload(Some(&removal));
            }
            self.0.close_untrusted(tls);
        }
    }

    /// Returns the expired clients, and then the connected clients that must renew first.
    pub(super) fn client_certificates(&self) -> Vec<ClientCertificate> {
        let Some(tls) = self.0.tls() else { return Vec::new() };
        let time = tls.now();
        let describe = |name: &String, expiry: ChainEntry, renewal| ClientCertificate {
            name: name.clone(),
            expires_s: expiry.expires_s(time),
            link: expiry.link,
            renewal: Some(renewal),
        };
        let mut clients: Vec<_> = lock(&self.0.expired_clients)
            .iter()
            .map(|(name, (expiry, _))| describe(name, *expiry, expiry.renewal(time)))
            .collect();
        let limit = clients.len() + CLIENTS_SHOWN;
        for connection in self.connections() {
            if let Some(peer) = &connection.remote().certificate
                && let Party::Client(name) = &peer.identity.party
            {
                clients.push(describe(name, tls.peer_expiry(peer), tls.peer_renewal(peer)));
            }
        }
        clients.sort_by_key(|client| client.renewal().urgency());
        let mut seen = BTreeSet::new();
        clients.into_iter().filter(|client| seen.insert(client.name.clone())).take(limit).collect()
    }
}

/// Reloads changed files and rechecks all connections, until the endpoint is dropped.
pub(super) async fn supervise(shared: Weak<NetCore>, tls: Arc<Tls>, interval: Duration) {
    loop {
        sleep(interval).await;
        if shared.strong_count() > 0
            && let Some(removal) = tls.reload_if_changed()
        {
            sleep(CA_REMOVAL_DELAY).await;
            tls.reload(Some(&removal));
        }
        let Some(shared) = shared.upgrade() else { return };
        shared.close_untrusted(&tls);
        lock(&shared.expired_clients).retain(|_, (_, at)| at.elapsed() < EXPIRED_RETENTION);
    }
}
