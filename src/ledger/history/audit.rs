//! Attribution of administrative operations.
//!
//! The node that admits such an operation wraps it together with its sender. The ledger applies the
//! operation and records it in one step, so no command takes effect without its record.

use super::super::acl::{Acl, ClientOp};
use super::super::bounds::check_bytes;
use super::super::catalog::CatalogOutcome;
use super::super::command::{Op, Request};
use super::super::components::{ComponentOp, ComponentOutcome};
use super::super::gates::GateOutcome;
use super::super::gossip::GossipOutcome;
use super::super::outcome::Outcome;
use super::super::replication::ReplicationOutcome;
use super::super::schedules::OrchOutcome;
use super::command_line::{acl_changes, command_event};
use super::entry::HistoryEvent;
use crate::base::ids::NODE_ID_MAX;
use crate::base::{Key, Result, SessionId, Token, codec, tagged};

/// Maximum length of [`CommandSource::address`], in bytes.
const ADDRESS_MAX: usize = 512;

/// The process that has sent a command.
#[derive(Clone, Debug, PartialEq, Eq, tagged::Encode, tagged::Decode)]
pub struct CommandSource {
    /// Its node ID.
    #[n(0)]
    pub name: String,
    /// False for a client that has presented no certificate.
    #[n(1)]
    pub is_verified: bool,
    /// The address from which it connected; `None` if it has a copy of the ledger itself.
    #[n(2)]
    pub address: Option<String>,
}

tagged::embed!(CommandSource);

impl CommandSource {
    /// Returns the source of the commands that the node `name` admits for its own process.
    pub fn local(name: &str) -> CommandSource {
        CommandSource { name: name.to_owned(), is_verified: true, address: None }
    }

    pub(in crate::ledger) fn check(&self) -> Result<()> {
        check_bytes("caller", &self.name, NODE_ID_MAX)?;
        self.address.iter().try_for_each(|address| check_bytes("address", address, ADDRESS_MAX))
    }
}

/// The variants of [`Op`] that can be administrative. If [`AuditedOp`] contained an `Op`, a deeply
/// nested message could overflow the decoder's stack.
#[derive(Clone, Debug, PartialEq, Eq, codec::Encode, codec::Decode)]
enum AdministrativeOp {
    ForceRelease { key: Key, token: Option<Token>, delay_ms: Option<u32> },
    Revoke { key: Key, token: Option<Token>, reason: String, force_after_ms: Option<u32> },
    Component(ComponentOp),
    Client(Box<ClientOp>),
    EndSessions { name: String, from: SessionId },
    ForceReleaseUpTo { key: Key, max_token: Token, delay_ms: u32 },
    RevokeUpTo { key: Key, max_token: Token, reason: String, force_after_ms: Option<u32> },
    EndSessionsUpTo { name: String, from: SessionId, max_session: SessionId },
}

/// An administrative operation and its sender.
#[derive(Clone, Debug, PartialEq, Eq, codec::Encode, codec::Decode)]
pub struct AuditedOp {
    pub(in crate::ledger) source: CommandSource,
    op: AdministrativeOp,
}

impl AuditedOp {
    pub(in crate::ledger) fn to_op(&self) -> Op {
        match self.op.clone() {
            AdministrativeOp::ForceRelease { key, token, delay_ms } => {
                Op::ForceRelease { key, token, delay_ms }
            }
            AdministrativeOp::Revoke { key, token, reason, force_after_ms } => {
                Op::Revoke { key, token, reason, force_after_ms }
            }
            AdministrativeOp::Component(op) => Op::Component(op),
            AdministrativeOp::Client(op) => Op::Client(op),
            AdministrativeOp::EndSessions { name, from } => Op::EndSessions { name, from },
            AdministrativeOp::ForceReleaseUpTo { key, max_token, delay_ms } => {
                Op::ForceReleaseUpTo { key, max_token, delay_ms }
            }
            AdministrativeOp::RevokeUpTo { key, max_token, reason, force_after_ms } => {
                Op::RevokeUpTo { key, max_token, reason, force_after_ms }
            }
            AdministrativeOp::EndSessionsUpTo { name, from, max_session } => {
                Op::EndSessionsUpTo { name, from, max_session }
            }
        }
    }

    /// Returns the event that records the operation. `acl` is the state before it.
    pub(in crate::ledger) fn event(&self, acl: &Acl) -> Option<HistoryEvent> {
        let op = self.to_op();
        let mut event = command_event(&op)?;
        let component = match &op {
            Op::Component(op) => Some(op),
            Op::Client(client) => Some(&client.op),
            _ => None,
        };
        if let (Some(ComponentOp::Acl(op)), Some(note)) = (component, &mut event.note) {
            *note += &acl_changes(op, acl);
        }
        Some(HistoryEvent { source: Some(self.source.clone()), ..event })
    }
}

impl Request {
    /// Returns the request with its sender attached; `None` if it is not administrative.
    pub fn audited(&self, source: impl FnOnce() -> CommandSource) -> Option<Request> {
        command_event(&self.op)?;
        let op = match self.op.clone() {
            Op::ForceRelease { key, token, delay_ms } => {
                AdministrativeOp::ForceRelease { key, token, delay_ms }
            }
            Op::Revoke { key, token, reason, force_after_ms } => {
                AdministrativeOp::Revoke { key, token, reason, force_after_ms }
            }
            Op::Component(op) => AdministrativeOp::Component(op),
            Op::Client(op) => AdministrativeOp::Client(op),
            Op::EndSessions { name, from } => AdministrativeOp::EndSessions { name, from },
            Op::ForceReleaseUpTo { key, max_token, delay_ms } => {
                AdministrativeOp::ForceReleaseUpTo { key, max_token, delay_ms }
            }
            Op::RevokeUpTo { key, max_token, reason, force_after_ms } => {
                AdministrativeOp::RevokeUpTo { key, max_token, reason, force_after_ms }
            }
            Op::EndSessionsUpTo { name, from, max_session } => {
                AdministrativeOp::EndSessionsUpTo { name, from, max_session }
            }
            _ => return None,
        };
        Some(Request { op: Op::Audited(Box::new(AuditedOp { source: source(), op })), ..*self })
    }
}

/// Returns false if the ledger has rejected an administrative operation.
pub(in crate::ledger) fn has_succeeded(outcome: Outcome) -> bool {
    match outcome {
        Outcome::Component(ComponentOutcome::Schedules(outcome)) => matches!(
            outcome,
            OrchOutcome::Written { .. } | OrchOutcome::Triggered { .. } | OrchOutcome::Done
        ),
        Outcome::Rejected(_)
        | Outcome::SessionsEnded { count: 0, .. }
        | Outcome::Component(
            ComponentOutcome::Replication(ReplicationOutcome::Rejected(_))
            | ComponentOutcome::Gates(GateOutcome::NotHolder)
            | ComponentOutcome::Gossip(GossipOutcome::Rejected(_))
            | ComponentOutcome::Catalog(CatalogOutcome::Rejected { .. }),
        ) => false,
        _ => true,
    }
}
