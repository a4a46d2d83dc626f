//! `tenure acl`: shows and changes the permissions and quotas of clients, and ends their sessions.

use serde_json::{Value, json};
use tenure::base::{Status, suggestions};
use tenure::ledger::ACL_MAX;

use crate::context::Context;
use crate::error::{Error, Exit, Result};
use crate::files::InputFile;
use crate::name::Name;
use crate::output::notice;

const NO_ACL: &str = "no ACL is set in the cluster, so the members' `acl_file` applies, such as \
                      default.acl, or else the cluster's record of that file; without either, \
                      every client has all permissions";

#[derive(clap::Subcommand)]
pub enum Action {
    /// Print the ACL that is stored in the cluster
    #[command(visible_alias = "list")]
    Show,
    /// Replace the ACL
    ///
    /// Each line is `CLIENT PREFIX PERMISSION...` or `CLIENT quota PERCENT%`.
    Set {
        /// The new ACL, or - for standard input
        #[arg(value_hint = clap::ValueHint::FilePath)]
        file: InputFile,
    },
    /// Remove the stored ACL and its quotas, and return to the members' `acl_file`
    ///
    /// If no running member has that setting, every client then has all permissions.
    Remove,
    /// End all sessions of a client, with its locks and registrations
    ///
    /// A gate's lease passes on only after it has expired. A running client opens new sessions, so
    /// first take away its permissions. Exit status 1: the client has no sessions.
    EndSessions {
        /// The client's name, as in `tenure status --clients`
        client: Name,
    },
}

pub fn run(action: Action, context: &Context) -> Result<Exit> {
    match action {
        Action::Show => show(context)?,
        Action::Set { file } => set(&file, context)?,
        Action::Remove => {
            context.connect()?.set_acl("")?;
            context.out.value(&Value::Null, NO_ACL)?;
        }
        Action::EndSessions { client } => end_sessions(&client, context)?,
    }
    Ok(Exit::SUCCESS)
}

fn show(context: &Context) -> Result<()> {
    let (acl, out) = (context.connect()?.acl()?, &context.out);
    if out.is_json() {
        out.value(&(!acl.is_empty()).then_some(acl), "")
    } else if acl.is_empty() {
        notice(NO_ACL);
        Ok(())
    } else {
        // The text is not escaped, so that `acl set` accepts it unchanged.
        out.raw(format!("{}\n", acl.trim_end_matches('\n')))
    }
}

fn set(file: &InputFile, context: &Context) -> Result<()> {
    let acl = file.read_text(ACL_MAX)?;
    // An empty text removes the ACL. An empty file is usually the output of a failed shell
    // pipeline, so reject it.
    if acl.trim().is_empty() {
        return Err(Error::usage(format!(
            "cannot replace the ACL: {file} is empty; to remove the ACL, run `{}`",
            suggestions::command("tenure acl remove")
        )));
    }
    context.connect()?.set_acl(&acl)?;
    context.out.value(&acl, "ACL replaced")
}

fn end_sessions(client: &Name, context: &Context) -> Result<()> {
    let count = context.connect()?.end_sessions(client.to_str()?)?;
    if count == 0 {
        let message = format!(
            "cannot end the sessions of {client}: it has none; see `{}`",
            suggestions::command("tenure status --clients")
        );
        return Err(tenure::base::Error::new(Status::NotFound, message).into());
    }
    let value = json!({ "client": client, "sessions": count });
    context.out.value(&value, format_args!("{client}: sessions ended: {count}"))
}
