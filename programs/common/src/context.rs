//! What every command is given: its output, its settings and a way to reach the cluster.

use std::ops::Deref;
use std::time::Duration;

use tenure::base::Config;
use tenure::base::interrupt::uninterruptible;
use tenure::node::Node;

use crate::error::{Error, Result};
use crate::output::Output;
use crate::settings::{Settings, Sources};

/// How long a client waits for the cluster to close its session. After that, the session expires.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The environment of one command. Settings are read on demand, so that an invalid setting does not
/// break the commands that need no settings.
pub struct Context {
    /// Standard output and standard error.
    pub out: Output,
    sources: Sources,
}

impl Context {
    pub(crate) fn new(sources: Sources, out: Output) -> Context {
        Context { out, sources }
    }

    /// Returns the settings for a member, or for a command that works on a member's data directory.
    ///
    /// # Errors
    /// A usage error that names the source of an invalid setting.
    pub fn member_settings(&self) -> Result<Settings> {
        self.sources.for_member()
    }

    /// Returns the settings for a client of the cluster.
    ///
    /// # Errors
    /// A usage error that names the source of an invalid setting.
    pub fn client_settings(&self) -> Result<Settings> {
        self.sources.for_client()
    }

    /// Opens a client of the cluster, without waiting for a connection.
    ///
    /// # Errors
    /// See [`Client::open`].
    pub fn connect(&self) -> Result<Client> {
        Client::open(&self.client_settings()?)
    }

    /// Like [`Context::connect`], but ignores `ops_listen`. A command that waits for a member must
    /// not take that member's port.
    ///
    /// # Errors
    /// See [`Client::open`].
    pub fn connect_without_endpoint(&self) -> Result<Client> {
        let mut settings = self.client_settings()?;
        settings.remove("ops_listen");
        Client::open(&settings)
    }
}

/// A client of the cluster, which closes its session when it is dropped.
pub struct Client(Node);

impl Client {
    /// Opens a client, without waiting for a connection.
    ///
    /// # Errors
    /// A usage error if neither `connect` nor `etcd` is set; any error from [`Node::open`].
    pub fn open(settings: &Settings) -> Result<Client> {
        if settings.get("connect").or(settings.get("etcd")).is_none() {
            return Err(Error::usage(
                "cannot connect: no cluster address is configured; pass --connect HOST:PORT,... \
                 or set TENURE_CONNECT",
            ));
        }
        Ok(Client(open_node(&settings.to_config()?)?))
    }
}

impl Deref for Client {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.0
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        // An interrupted command must still release its locks and leave the wait queues.
        if let Err(error) = uninterruptible(|| self.0.close(CLOSE_TIMEOUT)) {
            tracing::debug!(%error, "cannot close the client");
        }
    }
}

/// Opens a node, and its HTTP endpoint if `ops_listen` is set.
pub fn open_node(config: &Config) -> Result<Node> {
    Ok(tenure::http::open(config, || Node::open(config))?)
}
