//! Cluster administration: membership, leadership, ACLs, gossip keys and join tokens.

use std::fmt::Write;
use std::time::Duration;

use super::Node;
use super::delivery::check_may_block;
use super::reports::cluster_status;
use crate::base::{Error, LedgerLimit, NodeId, Result, Status};
use crate::client::Member;
use crate::engine::{ClusterEngine, LedgerReader};
use crate::ledger::gossip::{
    GOSSIP_KEYS_MAX, GossipKeyOp, GossipOp, GossipOpRejection, GossipOutcome,
};
use crate::ledger::queries::{AclText, AclUsage};
use crate::ledger::{AclOp, AclOutcome, AclTable, ClientUsage, ComponentOutcome, Outcome};
use crate::net::{AdminCommand, Connection, Party};

/// Minimum TTL of a join token.
pub const JOIN_TOKEN_TTL_MIN: Duration = Duration::from_secs(1);
/// Maximum TTL of a join token.
pub const JOIN_TOKEN_TTL_MAX: Duration = Duration::from_secs(7 * 86_400);

/// A change to the keys that encrypt gossip datagrams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GossipKeyChange {
    /// Adds a new key, which is accepted for decryption from now on.
    Install,
    /// Encrypts with the key that has this ID from now on.
    Use(u32),
    /// Removes the key with this ID.
    Remove(u32),
    /// Adds a new key, starts encrypting with it after a minute, and removes the old keys after a
    /// day.
    Rotate,
}

/// Cluster administration.
///
/// All calls except [`Node::members`] and [`Node::restricts_access`] are forwarded to the leader,
/// and fail with [`Status::Unavailable`] if the leader does not respond within
/// `request_timeout_ms`. A call is safe to retry, but may take effect twice. For example, retrying
/// [`GossipKeyChange::Install`] may add a second key.
///
/// Common administration errors: [`Status::Misuse`] if the node is neither a member nor a client of
/// a cluster, and [`Status::WouldDeadlock`] inside a callback.
impl Node {
    /// Returns the engine, through which a benchmark sends the requests of a hostile client.
    #[doc(hidden)]
    pub fn cluster_engine(&self) -> Result<ClusterEngine<'_>> {
        check_may_block()?;
        let context = &self.0.context;
        context.check()?;
        context.engine.check_can_store("a cluster's administration")?;
        let cluster = context.engine.as_cluster();
        cluster.ok_or_else(|| {
            Error::new(Status::Misuse, "this node is neither a member nor a client of a cluster")
        })
    }

    /// Returns the members known to this node. The list is empty until the node has made contact
    /// with the cluster. A client queries the member that it is connected to.
    ///
    /// # Errors
    /// The common administration errors.
    pub fn members(&self) -> Result<Vec<Member>> {
        match self.cluster_engine()? {
            ClusterEngine::Member(engine) => {
                Ok(cluster_status::cluster(self.0.context.id.as_str(), engine).members)
            }
            ClusterEngine::Client(engine) => Ok(engine.members()?.1),
        }
    }

    /// Transfers Raft leadership to the member `to`, and waits for the transfer to complete. If
    /// `to` is `None`, the voter with the most up-to-date log is chosen.
    ///
    /// # Errors
    /// [`Status::NotFound`] if `to` is not a member; [`Status::InvalidArgument`] if it is not a
    /// voter; [`Status::Misuse`] if there is no other voter; the common administration errors.
    pub fn transfer_leader(&self, to: Option<&str>) -> Result<()> {
        self.cluster_engine()?.admin(AdminCommand::TransferLeader(to.map(str::to_owned)))
    }

    /// Finishes a rolling upgrade: raises the ledger's feature level to that of the members, so
    /// that the rules of their release apply. No member can be downgraded afterwards. Also works on
    /// a durable node. Does nothing if the ledger has that level.
    ///
    /// # Errors
    /// [`Status::Unsupported`] if a member runs an older release than another;
    /// [`Status::Unavailable`] if a member is offline; [`Status::WouldDeadlock`] inside a callback.
    pub fn finish_upgrade(&self) -> Result<()> {
        check_may_block()?;
        self.0.context.check()?;
        self.0.context.engine.finish_upgrade()
    }

    /// Raises `max_locks`, `max_sessions` or `max_waiters_per_key` in a running cluster or durable
    /// node. Safe to retry.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] for another setting, or a value that is out of range or below
    /// the limit; [`Status::Misuse`] on a node that stores no ledger; [`Status::WouldDeadlock`]
    /// inside a callback.
    pub fn raise_limit(&self, setting: &str, value: u64) -> Result<()> {
        check_may_block()?;
        self.0.context.check()?;
        let Some(limit) = LedgerLimit::ALL.into_iter().find(|limit| limit.setting() == setting)
        else {
            let known = LedgerLimit::ALL.map(LedgerLimit::setting).join(", ");
            return Err(Error::invalid("setting", format_args!("must be one of {known}")));
        };
        limit.check(value)?;
        self.0.context.engine.raise_limit(limit, value)
    }

    /// Permanently removes a member. The member is notified, and its data directory can no longer
    /// be used. A node with an empty directory may reuse the name. To replace a machine, remove its
    /// member and let the new machine join.
    ///
    /// The leader rejects the removal of a healthy voter while another voter is unhealthy. `force`
    /// skips that check. The cluster may then be unavailable until the unhealthy voter recovers.
    ///
    /// # Errors
    /// [`Status::NotFound`] if there is no such member; [`Status::Misuse`] for the last
    /// voter; [`Status::Unsafe`] if the removal would endanger the quorum; the common
    /// administration errors.
    pub fn remove_member(&self, name: &str, force: bool) -> Result<()> {
        self.cluster_engine()?.admin(AdminCommand::RemoveMember { name: name.to_owned(), force })
    }

    /// Returns the contents of a [`super::SnapshotFile`]: a backup that contains every operation
    /// acknowledged before this call. It includes secrets, such as the gossip keys. The call may
    /// take longer than `request_timeout_ms` if the ledger is large.
    ///
    /// # Errors
    /// [`Status::Forbidden`] if a client lacks `admin`; the common administration errors.
    pub fn snapshot(&self) -> Result<Vec<u8>> {
        self.cluster_engine()?.snapshot(self.0.context.clock.realtime_ns() / 1_000)
    }

    /// Reloads the TLS files without waiting for the periodic check. The log and the status report
    /// the outcome. Does nothing without TLS.
    #[doc(hidden)]
    pub fn reload_tls(&self) {
        if let Some(net) = self.cluster_engine().ok().and_then(ClusterEngine::endpoint) {
            net.reload_tls();
        }
    }

    /// Returns whether access to the cluster is restricted. That is the case if this node uses TLS
    /// or a shared secret, or is a member that enforces an ACL. A service that exposes this node's
    /// data must then authenticate its own users. A member can learn of an ACL at any time, so ask
    /// for each request. Never fails and contacts no other node.
    pub fn restricts_access(&self) -> bool {
        let context = &self.0.context;
        let is_set = |name| context.config.get(name).is_ok_and(|value| !value.is_empty());
        let engine = context.engine.as_cluster().filter(|_| !context.is_forked());
        let has_acl = || engine?.member().map(|member| !member.client_acl().allows_all());
        is_set("tls_cert") || is_set("secret_file") || has_acl().unwrap_or(false)
    }

    /// Returns whether [`Node::restricts_access`] may be false only because this member has not
    /// caught up with the log since it started.
    pub(crate) fn awaits_acl(&self) -> bool {
        let context = &self.0.context;
        let engine = context.engine.as_cluster().filter(|_| !context.is_forked());
        engine.and_then(ClusterEngine::member).is_some_and(|member| member.awaits_acl())
    }

    /// Returns the client ACL exactly as it was passed to [`Node::set_acl`], or an empty string
    /// if none is set.
    ///
    /// # Errors
    /// [`Status::Forbidden`] if this node is a client that has neither the `admin` permission nor
    /// the `read` permission on all names; the common administration errors.
    pub fn acl(&self) -> Result<String> {
        self.cluster_engine()?;
        self.0.context.engine.read(AclText)
    }

    /// Replaces the client ACL and quotas on all members at once. Each line has the form `CLIENT
    /// PREFIX PERMISSION...` or `CLIENT quota N%`. If `text` is empty, each member falls back to
    /// its `acl_file` setting, and if no member has one, every client has all permissions. See
    /// `docs/operations/security.md`.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`], naming the invalid line, or a replica group that would lose
    /// servers that it needs. The same for a text of only comments, and for one of only quotas if
    /// the stored ACL has permission rules. [`Status::Forbidden`] if a client lacks `admin`; the
    /// common administration errors.
    pub fn set_acl(&self, text: &str) -> Result<()> {
        let engine = self.cluster_engine()?;
        if AclTable::parse(text)?.is_empty() && !text.is_empty() {
            let reason = "has no rule; to remove the ACL, run `tenure acl remove`";
            return Err(Error::invalid("acl", reason));
        }
        // A client's request is checked by the member that receives it.
        if let Some(member) = engine.member() {
            member.prepare_acl(text)?;
        }
        let op = AclOp::Set(text.to_owned());
        match self.0.session.command(op)? {
            Outcome::Component(ComponentOutcome::Acl(AclOutcome::Set)) => Ok(()),
            other => Err(super::convert::unexpected(other)),
        }
    }

    /// Ends every session with the name `client`, and returns their number. Their locks are lost,
    /// and their registrations are removed. A gate's lease becomes free only when it has expired.
    /// From feature level 4, sessions that are opened after the call's first request are spared.
    ///
    /// # Errors
    /// [`Status::Forbidden`] if a client lacks `admin`; the common administration errors. Some
    /// sessions may have ended despite an error.
    pub fn end_sessions(&self, client: &str) -> Result<u64> {
        self.cluster_engine()?;
        super::eviction::end_sessions(&self.0.context.engine, client)
    }

    /// Changes the gossip encryption keys and returns the ID of the affected key. The cluster keeps
    /// at most 4 keys, and generates and rotates them automatically. This call never returns key
    /// material.
    ///
    /// # Errors
    /// [`Status::NotFound`] for an unknown key; [`Status::Unsafe`] if the key is in use;
    /// [`Status::Limit`] if there are already 4 keys; [`Status::Forbidden`] if a client lacks
    /// `admin`; the common administration errors.
    pub fn gossip_key(&self, change: GossipKeyChange) -> Result<u32> {
        self.cluster_engine()?;
        let context = &self.0.context;
        let op = match change {
            GossipKeyChange::Install => GossipKeyOp::Install(context.gossip_secret()?),
            GossipKeyChange::Use(key) => GossipKeyOp::Use(key),
            GossipKeyChange::Remove(key) => GossipKeyOp::Remove(key),
            GossipKeyChange::Rotate => GossipKeyOp::Rotate(context.gossip_secret()?),
        };
        let op = GossipOp::Keys(op);
        match self.0.session.command(op)? {
            Outcome::Component(ComponentOutcome::Gossip(GossipOutcome::Key(id))) => Ok(id),
            Outcome::Component(ComponentOutcome::Gossip(GossipOutcome::Rejected(rejection))) => {
                Err(match rejection {
                    GossipOpRejection::NoKey => {
                        Error::not_found("key", "no gossip key has this ID")
                    }
                    GossipOpRejection::KeyInUse => Error::new(
                        Status::Unsafe,
                        "cannot remove the gossip key: it is in use; switch to another key and \
                         wait one minute",
                    ),
                    GossipOpRejection::Full => {
                        let message = format!(
                            "cannot add a gossip key: the limit of {GOSSIP_KEYS_MAX} is \
                                 reached; remove a key first"
                        );
                        Error::new(Status::Limit, message)
                    }
                })
            }
            other => Err(super::convert::unexpected(other)),
        }
    }

    /// Returns the remote address and the peer's name for each open connection. A test's proxy
    /// cannot see through TLS, so it learns from this which client a connection belongs to.
    ///
    /// # Errors
    /// See [`Node::acl`].
    #[doc(hidden)]
    pub fn connected_peers(&self) -> Result<Vec<(String, String)>> {
        let connections = self.cluster_engine()?.endpoint().map(|net| net.connections());
        let describe = |connection: &Connection| {
            let remote = connection.remote();
            let (Party::Node(name) | Party::Client(name)) = &remote.hello.party;
            (remote.address.clone(), name.clone())
        };
        Ok(connections.iter().flatten().map(describe).collect())
    }

    /// Returns each client's ledger usage, sorted by name. A member's own sessions are listed under
    /// the member's name.
    ///
    /// # Errors
    /// See [`Node::acl`].
    pub fn client_usage(&self) -> Result<Vec<ClientUsage>> {
        self.cluster_engine()?;
        let mut usages: Vec<ClientUsage> = Vec::new();
        loop {
            let after = usages.last().map(|usage| usage.name.clone()).unwrap_or_default();
            let page = self.0.context.engine.read(AclUsage(after))?;
            let is_last = (page.len() as u64) < crate::ledger::PAGE_MAX;
            usages.extend(page);
            if is_last {
                return Ok(usages);
            }
        }
    }

    /// Creates a single-use token that lets `node_id` join the cluster within `ttl`. The TTL is
    /// measured on the ledger clock, and must be between [`JOIN_TOKEN_TTL_MIN`] and
    /// [`JOIN_TOKEN_TTL_MAX`]. The cluster stores only a digest of the token.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] for an invalid name or TTL; [`Status::Limit`] if too many tokens
    /// are outstanding; the common administration errors.
    pub fn join_token_create(&self, node_id: &str, ttl: Duration) -> Result<String> {
        let engine = self.cluster_engine()?;
        NodeId::new(node_id)?;
        if ttl < JOIN_TOKEN_TTL_MIN || ttl > JOIN_TOKEN_TTL_MAX {
            return Err(Error::invalid(
                "ttl",
                format_args!(
                    "{ttl:?} is not between {JOIN_TOKEN_TTL_MIN:?} and {JOIN_TOKEN_TTL_MAX:?}"
                ),
            ));
        }
        let mut token = String::with_capacity(64);
        for _ in 0..2 {
            let _ = write!(token, "{:032x}", self.0.context.secret()?);
        }
        let hash = crate::consensus::token_digest(&token);
        engine.admin(AdminCommand::CreateJoinToken {
            hash,
            node: node_id.to_owned(),
            ttl_ms: ttl.as_millis() as u64,
        })?;
        Ok(token)
    }
}
