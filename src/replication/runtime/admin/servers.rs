//! [`Servers`]: the operations of `tenure server`.

use std::time::Duration;

use super::errors::rejection_error;
use super::{Administrator, refresh_table};
use crate::base::Result;
use crate::ledger::replication::{GroupPhase, NodeState, ReplicationCommand, ReplicationRejection};
use crate::node::Node;
use crate::replication::{ExplainSubject, ServerStatus, TableView};

/// Administers the servers that store replicas. The thread rules and errors are those of
/// [`super::Groups`].
#[derive(Clone, Debug)]
pub struct Servers(Administrator);

impl Node {
    /// Returns the handle that administers the servers of replica groups.
    pub fn servers(&self) -> Servers {
        Servers(Administrator(self.clone()))
    }
}

impl Servers {
    /// Starts moving all primary roles off a server. The server keeps its replicas.
    ///
    /// # Errors
    /// [`crate::Status::Refused`] if the server has been decommissioned.
    pub fn evacuate(&self, node: &str) -> Result<()> {
        self.0.execute(ReplicationCommand::Evacuate(node.to_owned())).map(drop)
    }

    /// Returns an evacuated or decommissioned server to service.
    ///
    /// # Errors
    /// See [`super::Groups`].
    pub fn restore(&self, node: &str) -> Result<()> {
        self.0.execute(ReplicationCommand::Restore(node.to_owned())).map(drop)
    }

    /// Starts moving all replicas off servers, so that they can be shut down permanently.
    ///
    /// # Errors
    /// [`crate::Status::Unsafe`] if too few servers would remain, or if others are being
    /// decommissioned.
    pub fn decommission(&self, nodes: impl IntoIterator<Item = impl Into<String>>) -> Result<()> {
        let nodes = Vec::from_iter(nodes.into_iter().map(Into::into));
        let command = ReplicationCommand::Decommission(nodes.clone());
        let (table, _) = refresh_table(&self.0.0, self.0.engine()?)?;
        // The ledger rejects the other mistakes itself, and sees the servers that the ACL hides.
        if let Err(
            reason @ (ReplicationRejection::TooFewNodes | ReplicationRejection::NotPermitted),
        ) = table.check_decommission(&nodes)
        {
            return Err(rejection_error(reason, Some(&command), &table));
        }
        self.0.execute(command).map(drop)
    }

    /// Waits until a server's evacuation or decommission is complete.
    ///
    /// # Errors
    /// [`crate::Status::Timeout`], listing each remaining group and the reason.
    pub fn wait(&self, node: &str, timeout: Duration) -> Result<()> {
        let subject = ExplainSubject::Server(node);
        self.0.wait(subject, timeout, |view| match subject.check(view.table) {
            Ok(()) => has_converged(view, node).then_some(Ok(())),
            Err(unknown) => Some(Err(unknown)),
        })
    }

    /// Returns the registered servers, sorted by name.
    ///
    /// # Errors
    /// See [`super::Groups`].
    pub fn list(&self) -> Result<Vec<ServerStatus>> {
        Ok(self.0.read()?.view().servers())
    }
}

/// Returns whether a node's evacuation or decommission is complete.
fn has_converged(view: TableView<'_>, node: &str) -> bool {
    // A former primary still counts as a primary until its successor has been promoted, because the
    // group may need the former primary again if the promotion fails.
    let is_primary = view.table.groups_of(node).any(|group| match &group.phase {
        GroupPhase::Elected(elect) => group.is_last_primary(node) || elect.node == node,
        _ => view.is_primary(group, node),
    });
    match view.table.nodes.get(node).map(|node| node.state) {
        None | Some(NodeState::Decommissioned) => true,
        Some(NodeState::Decommissioning) => false,
        Some(NodeState::Evacuating | NodeState::Active) => !is_primary,
    }
}
