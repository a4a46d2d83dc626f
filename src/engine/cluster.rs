//! [`ClusterEngine`]: operations that members and clients support in addition to
//! [`super::Backend`].

use super::{ClientEngine, RaftEngine};
use crate::base::Result;
use crate::consensus::SnapshotFile;
use crate::net::{AdminCommand, Net};

/// The engine of a node that belongs to a cluster.
#[derive(Clone, Copy, Debug)]
pub enum ClusterEngine<'a> {
    /// The node is a member.
    Member(&'a RaftEngine),
    /// The node is a client.
    Client(&'a ClientEngine),
}

impl<'a> ClusterEngine<'a> {
    /// Returns the member engine, or `None` on a client.
    pub fn member(self) -> Option<&'a RaftEngine> {
        match self {
            ClusterEngine::Member(engine) => Some(engine),
            ClusterEngine::Client(_) => None,
        }
    }

    /// Returns the client engine, or `None` on a member.
    pub fn client(self) -> Option<&'a ClientEngine> {
        match self {
            ClusterEngine::Member(_) => None,
            ClusterEngine::Client(engine) => Some(engine),
        }
    }

    /// Executes an administrative command on the Raft leader. Blocks.
    ///
    /// # Errors
    /// The leader's error if it rejects the command, or [`crate::base::Status::Unavailable`].
    pub fn admin(self, command: AdminCommand) -> Result<()> {
        match self {
            ClusterEngine::Member(engine) => engine.consensus().admin(command),
            ClusterEngine::Client(engine) => engine.admin(command),
        }
    }

    /// Takes a snapshot of the ledger, and returns it as the contents of a snapshot file. The file
    /// records `now_us` (Unix µs) as its creation time. Blocks.
    ///
    /// # Errors
    /// [`crate::base::Status::Forbidden`] or [`crate::base::Status::Unavailable`].
    pub fn snapshot(self, now_us: u64) -> Result<Vec<u8>> {
        let (cluster, parts) = match self {
            ClusterEngine::Member(engine) => {
                (engine.cluster(), engine.consensus().export_snapshot()?)
            }
            ClusterEngine::Client(engine) => (engine.cluster(), engine.download_snapshot()?),
        };
        SnapshotFile::encode(cluster, now_us, &parts)
    }

    /// Returns the node's network endpoint, or `None` if its transport has none.
    pub fn endpoint(self) -> Option<Net> {
        match self {
            ClusterEngine::Member(engine) => engine.consensus().endpoint(),
            ClusterEngine::Client(engine) => engine.endpoint(),
        }
    }

    /// Returns the engine's network runtime. The runtime is single-threaded and must not be
    /// blocked.
    pub fn runtime(self) -> &'a tokio::runtime::Handle {
        match self {
            ClusterEngine::Member(engine) => engine.consensus().runtime(),
            ClusterEngine::Client(engine) => engine.runtime(),
        }
    }

    /// Returns the names of the members that are unreachable, as shown by their open circuit
    /// breakers.
    pub fn unreachable_members(self) -> Vec<String> {
        match self {
            ClusterEngine::Member(engine) => {
                engine.net().map(|net| net.unreachable).unwrap_or_default()
            }
            ClusterEngine::Client(engine) => {
                // A client's circuit breakers are keyed by address, so map the addresses to member
                // names.
                let addresses =
                    engine.status().map(|link| link.net.unreachable).unwrap_or_default();
                let (_, mut members) = engine.known_members();
                members.retain(|member| addresses.contains(&member.address));
                members.into_iter().map(|member| member.name).collect()
            }
        }
    }

    /// Returns the likely cause of a failure to open a session, with a remedy, or `None` if no
    /// cause is known.
    pub fn explain_unavailable(self) -> Option<String> {
        let (failures, remedy) = match self {
            ClusterEngine::Member(engine) => {
                let (status, failures) = (engine.status(), engine.failures());
                let waiting_reason = status.waiting_reason.filter(|_| failures.is_empty());
                if let Some(cause) = status.rejections.into_values().next().or(waiting_reason) {
                    return Some(format!("cannot open the session: {cause}"));
                }
                let remedy = "check that a quorum of members is running and listed in \
                              `peers` or `seeds`";
                (failures, remedy)
            }
            ClusterEngine::Client(engine) => (
                engine.failures(),
                "check that the members are running and that `connect` lists their addresses",
            ),
        };
        let unreachable: Vec<String> = failures
            .iter()
            .map(|(member, error)| format!("{member} ({})", error.message()))
            .collect();
        let unreachable =
            Some(unreachable.join(", ")).filter(|unreachable| !unreachable.is_empty())?;
        Some(format!("cannot open the session: no response from {unreachable}; {remedy}"))
    }
}
