//! Administration of a cluster: members, leadership and join tokens.

use std::fmt::Write;
use std::time::Duration;

use super::Node;
use super::calls::{self, NodeCall};
use super::cluster_status::{self, SurveyedMember};
use super::delivery::check_may_block;
use crate::base::{Error, NodeId, Result, SessionId, Status};
use crate::client::Member;
use crate::engine::{ClusterEngine, LedgerReader};
use crate::ledger::gossip::{GOSSIP_KEYS_MAX, GossipKeyOp, GossipOp, GossipOutcome, GossipRefusal};
use crate::ledger::{
    ClientUsage, ComponentOutcome, Outcome, RightsOp, RightsOutcome, RightsQuery,
    RightsQueryResult, RightsTable,
};
use crate::net::AdminCommand;

/// Shortest life of a join token.
pub const JOIN_TOKEN_TTL_MIN: Duration = Duration::from_secs(1);
/// Longest life of a join token.
pub const JOIN_TOKEN_TTL_MAX: Duration = Duration::from_secs(7 * 86_400);

/// Change of the keys that seal the datagrams of gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GossipKeyChange {
    /// Adds a new key, with which datagrams can be opened from now on.
    Install,
    /// Seals datagrams with the key of this number from now on.
    Use(u32),
    /// Removes the key of this number.
    Remove(u32),
    /// Adds a new key, uses it after a minute, and removes the former ones after a day.
    Rotate,
}

/// Administration of a cluster.
///
/// The leader carries out all calls but [`Node::members`] and [`Node::survey`], wherever it
/// runs. They wait for the leader for at most `request_timeout_ms` and then fail with
/// [`Status::Unavailable`]. Repeating a call changes nothing that has been done.
///
/// Errors common to these calls: [`Status::Misuse`] on a node that is neither a member nor a
/// client of a cluster, and [`Status::WouldDeadlock`] inside a callback.
impl Node {
    pub(super) fn way(&self) -> Result<ClusterEngine<'_>> {
        check_may_block()?;
        let context = &self.0.context;
        context.check()?;
        let cluster = context.engine.as_cluster();
        cluster.ok_or_else(|| Error::new(Status::Misuse, "this node belongs to no cluster"))
    }

    /// Returns the members that this node knows: none until it has heard of the cluster. A
    /// client asks the member that it is connected to.
    ///
    /// # Errors
    /// The errors common to these calls.
    pub fn members(&self) -> Result<Vec<Member>> {
        match self.way()? {
            ClusterEngine::Member(engine) => {
                Ok(cluster_status::cluster(self.0.context.id.as_str(), engine).members)
            }
            ClusterEngine::Client(engine) => Ok(engine.members()?.1),
        }
    }

    /// Asks each member separately for the list of members and whether a majority works. Waits
    /// for at most `limit` per member. For clients only.
    ///
    /// # Errors
    /// [`Status::Misuse`] unless the node is a client, and the errors common to these calls.
    pub fn survey(&self, limit: Duration) -> Result<Vec<SurveyedMember>> {
        match self.way()? {
            ClusterEngine::Member(_) => Err(Error::new(
                Status::Misuse,
                "a member does not ask the others: connect a client",
            )),
            ClusterEngine::Client(engine) => Ok(engine
                .survey(calls::encode(&NodeCall::Report)?, limit)?
                .into_iter()
                .map(|(address, seen)| SurveyedMember::new(address, seen))
                .collect()),
        }
    }

    /// Transfers the leadership to the member `to`, or to the voter with the most complete log,
    /// and waits until the leader has handed it over.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] when `to` is not a voter, [`Status::Misuse`] when there is no
    /// other voter, and the errors common to these calls.
    pub fn transfer_leader(&self, to: Option<&str>) -> Result<()> {
        self.way()?.admin(AdminCommand::TransferLeader(to.map(str::to_owned)))
    }

    /// Removes a member from the cluster for good. The member is told, and its data directory is
    /// refused from then on. A node with an empty directory may use its name. To replace a lost
    /// or worn machine, remove its member and let the new machine join.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] when there is no such member, [`Status::Misuse`] for the last
    /// voter, and the errors common to these calls.
    pub fn remove_member(&self, name: &str) -> Result<()> {
        self.way()?.admin(AdminCommand::RemoveMember(name.to_owned()))
    }

    /// Returns the rights of the cluster's clients as they were written, see [`Node::set_rights`];
    /// empty if none were set.
    ///
    /// # Errors
    /// [`Status::Forbidden`] for a client that may neither `read` all names nor `operate`, and the errors common to
    /// these calls.
    pub fn rights(&self) -> Result<String> {
        self.way()?;
        match self.0.context.engine.rights(RightsQuery::Text)? {
            RightsQueryResult::Text(text) => Ok(text),
            other => Err(Error::new(Status::Internal, format!("not a text of rights: {other:?}"))),
        }
    }

    /// Replaces the rights of the cluster's clients and their shares of its limits, for all
    /// members at once. Each line is `CLIENT NAMES VERB...` or `CLIENT share PERCENT%`; an empty
    /// text lets the setting `rights` of each member count again. See `docs/security.md`.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] with the line at fault, [`Status::Forbidden`] for a client that
    /// may not `operate`, and the errors common to these calls.
    pub fn set_rights(&self, text: &str) -> Result<()> {
        self.way()?;
        RightsTable::parse(text)?;
        let op = RightsOp::Set(text.to_owned());
        match self.0.context.engine.execute_op(SessionId(0), op)? {
            Outcome::Component(ComponentOutcome::Rights(RightsOutcome::Set)) => Ok(()),
            other => Err(super::convert::unexpected(other)),
        }
    }

    /// Changes the keys that seal the datagrams of gossip, of which there are at most 4. The cluster
    /// makes and rotates them by itself. Returns the number of the key that is concerned. No key
    /// ever leaves the cluster by this call.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] when there is no such key, [`Status::Unsafe`] when it is in use,
    /// [`Status::Limit`] when there are 4, [`Status::Forbidden`] for a client that may not
    /// `operate`, and the errors common to these calls.
    pub fn gossip_key(&self, change: GossipKeyChange) -> Result<u32> {
        self.way()?;
        let context = &self.0.context;
        let op = match change {
            GossipKeyChange::Install => GossipKeyOp::Install(context.gossip_secret()),
            GossipKeyChange::Use(key) => GossipKeyOp::Use(key),
            GossipKeyChange::Remove(key) => GossipKeyOp::Remove(key),
            GossipKeyChange::Rotate => GossipKeyOp::Rotate(context.gossip_secret()),
        };
        let op = GossipOp::Keys(op);
        match context.engine.execute_op(SessionId(0), op)? {
            Outcome::Component(ComponentOutcome::Gossip(GossipOutcome::Key(id))) => Ok(id),
            Outcome::Component(ComponentOutcome::Gossip(GossipOutcome::Refused(why))) => {
                Err(match why {
                    GossipRefusal::NoKey => Error::invalid("key", "there is none of this number"),
                    GossipRefusal::KeyInUse => Error::new(
                        Status::Unsafe,
                        "the key is in use: use another one first, and wait for a minute",
                    ),
                    GossipRefusal::Full => {
                        let text = format!("there are {GOSSIP_KEYS_MAX} keys: remove one first");
                        Error::new(Status::Limit, text)
                    }
                })
            }
            other => Err(super::convert::unexpected(other)),
        }
    }

    /// Returns the use that each client makes of the ledger, ordered by name. Members' own
    /// sessions are listed under the members' names.
    ///
    /// # Errors
    /// As [`Node::rights`].
    pub fn client_usage(&self) -> Result<Vec<ClientUsage>> {
        self.way()?;
        match self.0.context.engine.rights(RightsQuery::Usage)? {
            RightsQueryResult::Usage(usage) => Ok(usage),
            other => Err(Error::new(Status::Internal, format!("not a list of use: {other:?}"))),
        }
    }

    /// Creates a token with which the node `node_id` can join the cluster once within `ttl`
    /// ([`JOIN_TOKEN_TTL_MIN`] to [`JOIN_TOKEN_TTL_MAX`], by the cluster's clock). The cluster
    /// stores only a digest of the token.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] for the name or the ttl, [`Status::Limit`] when too many
    /// tokens are valid at once, and the errors common to these calls.
    pub fn join_token_create(&self, node_id: &str, ttl: Duration) -> Result<String> {
        let way = self.way()?;
        NodeId::new(node_id)?;
        if ttl < JOIN_TOKEN_TTL_MIN || ttl > JOIN_TOKEN_TTL_MAX {
            return Err(Error::invalid(
                "ttl",
                format_args!("{ttl:?} is not in {JOIN_TOKEN_TTL_MIN:?}..={JOIN_TOKEN_TTL_MAX:?}"),
            ));
        }
        let mut token = String::with_capacity(64);
        for _ in 0..2 {
            let _ = write!(token, "{:032x}", self.0.context.nonce());
        }
        let hash = crate::consensus::token_digest(&token);
        way.admin(AdminCommand::CreateJoinToken {
            hash,
            node: node_id.to_owned(),
            ttl_ms: ttl.as_millis() as u64,
        })?;
        Ok(token)
    }
}
