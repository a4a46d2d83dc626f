//! Tells which process is behind a client's session.
//!
//! A session has the name in its client's certificate, which many processes may share. Each client
//! therefore states its host and process ID when it connects. The ledger does not record them, so
//! only the member that serves the session knows them. That is normally the Raft leader, to which
//! all clients connect.

use crate::base::{Error, Result, SessionId};
use crate::engine::CallOrigin;
use crate::ledger::Permission;
use crate::node::Node;
use crate::node::context::NodeContext;
use crate::node::rpc::{self, NodeCall};

/// Maximum number of sessions in one call.
const SESSIONS_MAX: usize = 1_024;

/// Handles [`NodeCall::Processes`].
pub(in crate::node) fn handle_call(
    context: &NodeContext,
    origin: &CallOrigin,
    sessions: &[SessionId],
) -> Result<Vec<u8>> {
    if let CallOrigin::Client { name, acl } = origin {
        acl.require(name.as_deref(), Permission::Read, b"")?;
    }
    if sessions.len() > SESSIONS_MAX {
        return Err(Error::invalid("sessions", format_args!("more than {SESSIONS_MAX}")));
    }
    let member = context.engine.as_cluster().and_then(|cluster| cluster.member());
    let processes = sessions.iter().map(|session| member?.client_process(*session));
    rpc::encode(&Vec::from_iter(processes))
}

impl Node {
    /// On a client, returns the process of each session as `HOST pid N`, as that process states it.
    ///
    /// An entry is `None` if the process is unknown: the session belongs to a member, or is not
    /// connected to the same member as this node, or either of the two runs an older release. All
    /// are unknown to a client that may not read every lock.
    pub fn session_processes(&self, sessions: &[SessionId]) -> Vec<Option<String>> {
        let ask = |sessions: &[SessionId]| {
            self.0.context.check().ok()?;
            let call = rpc::encode(&NodeCall::Processes(sessions.to_vec())).ok()?;
            let response = self.0.context.engine.call_cluster(call)?.ok()?;
            rpc::decode::<Vec<Option<String>>>(&response).ok()
        };
        let mut processes = Vec::from_iter(sessions.chunks(SESSIONS_MAX).map_while(ask).flatten());
        processes.resize(sessions.len(), None);
        processes
    }
}
