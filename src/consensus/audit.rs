//! Records in the history the commands that are not operations on the ledger.
//!
//! Such a command is recorded before it starts, because it may remove this member. If it fails,
//! that is recorded too.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::core::MemberCore;
use super::log::snapshot_file;
use super::members;
use crate::base::{Result, SessionId};
use crate::ledger::{CommandSource, HistoryOp, Outcome, Request};
use crate::net::AdminCommand;

/// How long a command waits for its record. It may be the remedy for a leader that cannot commit.
const RECORD_WAIT: Duration = Duration::from_secs(1);

pub(super) async fn admin(
    core: Arc<MemberCore>,
    command: AdminCommand,
    source: CommandSource,
) -> Result<()> {
    let text = match &command {
        AdminCommand::TransferLeader(None) => "member transfer-leadership".to_owned(),
        AdminCommand::TransferLeader(Some(to)) => format!("member transfer-leadership {to}"),
        AdminCommand::RemoveMember { name, force: false } => format!("member remove {name}"),
        AdminCommand::RemoveMember { name, force: true } => format!("member remove {name} --force"),
        AdminCommand::CreateJoinToken { node, .. } => format!("member join-token {node}"),
        AdminCommand::FinishUpgrade => "member finish-upgrade".to_owned(),
        AdminCommand::RaiseLimit { limit, value } => {
            format!("member raise-limit {} {value}", limit.setting())
        }
    };
    run(&core, source, text, members::admin(core.clone(), command)).await
}

pub(super) async fn export_snapshot(
    core: Arc<MemberCore>,
    source: CommandSource,
) -> Result<Vec<Vec<u8>>> {
    run(&core, source, "snapshot save".to_owned(), snapshot_file::export(core.clone())).await
}

async fn run<T>(
    core: &MemberCore,
    source: CommandSource,
    command: String,
    action: impl Future<Output = Result<T>>,
) -> Result<T> {
    let op = HistoryOp { source, command, error: None };
    // The command's own timeout follows, so keep the delay small in comparison.
    let wait = RECORD_WAIT.min(core.options.timeout / 5);
    let _ = tokio::time::timeout(wait, record(core, op.clone())).await;
    let result = action.await;
    if let Err(error) = &result {
        drop(record(core, HistoryOp { error: Some(error.message().to_owned()), ..op }));
    }
    result
}

/// Proposes a record. The result resolves once it is applied, or has been logged instead.
fn record(core: &MemberCore, op: HistoryOp) -> oneshot::Receiver<()> {
    let (sender, receiver) = oneshot::channel();
    let request = Request { session: SessionId(0), seq: 0, op: op.clone().into() };
    let done = move |result: Result<Outcome>| {
        if let Err(error) = result {
            tracing::warn!(
                caller = op.source.name,
                command = op.command,
                %error,
                "cannot record a command in the history"
            );
        }
        drop(sender);
    };
    core.submit(request, Box::new(done));
    receiver
}
