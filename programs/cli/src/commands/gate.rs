//! `tenure gate`: lists gate leases.

use std::time::Duration;

use serde_json::{Value, json};
use tenure::node::GateLease;

use crate::context::Context;
use crate::error::{Exit, Result};
use crate::name::Name;

const COLUMNS: [&str; 7] =
    ["gate", "lease_key", "holder", "state", "epoch", "remaining", "candidates"];

#[derive(clap::Subcommand)]
pub enum Action {
    /// List gate leases, their holders and candidates
    List {
        /// Also list the internal gates of replica groups
        #[arg(long)]
        all: bool,
    },
}

pub fn run(action: Action, context: &Context) -> Result<Exit> {
    match action {
        Action::List { all } => list(all, context),
    }
}

fn list(all: bool, context: &Context) -> Result<Exit> {
    let row = |lease: GateLease| {
        let candidates: Vec<Name> = lease.candidates.iter().map(Name::new).collect();
        json!({
            "gate": Name::new(lease.gate),
            "lease_key": Name::new(lease.key.as_bytes()),
            "state": lease.state,
            "holder": lease.holder.map(Name::new),
            "epoch": lease.epoch,
            "remaining": Duration::from_millis(lease.remaining_ms).as_secs_f64(),
            "candidates":
                if context.out.is_json() { json!(candidates) } else { json!(candidates.len()) },
        })
    };
    let leases = context.connect()?.gate_leases()?.into_iter();
    let rows: Vec<Value> =
        leases.filter(|lease| all || !lease.key.is_reserved()).map(row).collect();
    context.out.table(&rows, &COLUMNS, "no gates")?;
    Ok(Exit::SUCCESS)
}
