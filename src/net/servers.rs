//! A second endpoint of a process, on which database servers connect to each other.
//!
//! It shares the identity, credentials and transport of the process's cluster endpoint, but none of
//! its connections. It carries only [`ConnectionClass::Server`], which a cluster endpoint rejects.
//! Either side may be a client of the cluster.

use std::sync::Arc;
use std::time::Duration;

use super::{
    Admission, ConnectionClass, ConnectionHandler, ConnectionLimits, ConnectionRejection, Hello,
    Net, NetCore, NetSettings, NetSetup,
};
use crate::base::sync::lock;
use crate::base::{Result, Rng};

/// Admits every authenticated process of the cluster. The handler authorizes each request.
struct ServerAdmission;

impl Admission for ServerAdmission {
    fn admit(&self, _: &Hello) -> std::result::Result<(), ConnectionRejection> {
        Ok(())
    }

    fn is_member(&self, _: &Hello) -> bool {
        false
    }
}

/// Draws from another endpoint's generator. A generator that was merely seeded from it would make
/// the authentication nonces predictable.
struct SharedRng(Net);

impl Rng for SharedRng {
    fn next_u64(&mut self) -> u64 {
        lock(&self.0.0.rng).next_u64()
    }

    fn secret(&mut self) -> Result<u128> {
        lock(&self.0.0.rng).secret()
    }
}

impl NetCore {
    pub(super) fn is_for_servers(&self) -> bool {
        lock(&self.hello).class == ConnectionClass::Server
    }
}

impl Net {
    /// Creates this process's endpoint for connections between database servers. It must be closed
    /// separately.
    ///
    /// # Errors
    /// Same as [`Net::new`].
    pub fn for_servers(&self, handler: Arc<dyn ConnectionHandler>) -> Result<Net> {
        let hello = Hello {
            class: ConnectionClass::Server,
            // Servers learn of a recovery at different times, and must stay connected meanwhile.
            incarnation: 0,
            address: String::new(),
            ..self.0.own_hello()
        };
        // A primary may depend on these connections to keep its gate open, so they are replaced
        // sooner than the kernel's retransmissions would revive them.
        let settings = NetSettings {
            connect_timeout: Duration::from_millis(500),
            backoff_max: Duration::from_millis(100),
            limits: ConnectionLimits {
                ping_after: Duration::from_millis(250),
                dead_after: Duration::from_secs(1),
                ..ConnectionLimits::default()
            },
            ..self.0.settings.clone()
        };
        Net::new(NetSetup {
            transport: self.0.transport.clone(),
            security: self.0.security.clone(),
            hello,
            settings,
            handler,
            admission: Arc::new(ServerAdmission),
            rng: Box::new(SharedRng(self.clone())),
        })
    }
}
