//! `tenure locks`: lists and force-releases locks.

use std::time::Duration;

use serde_json::{Value, json};
use tenure::base::Status;
use tenure::node::{Holder, LockInfo, LockMode, Node, Waiter};

use crate::context::Context;
use crate::error::{Exit, Result};
use crate::name::Name;

/// Number of locks per request. A page with fewer locks is the last page.
const PAGE_SIZE: usize = tenure::ledger::PAGE_MAX as usize;

const COLUMNS: [&str; 8] =
    ["key", "holder", "token", "mode", "remaining", "held_for", "waiters", "metadata"];
const WAITER_COLUMNS: [&str; 2] = ["waiter", "waited"];

#[derive(clap::Subcommand)]
pub enum Action {
    /// List locks, their holders and waiters
    List(ListArgs),
    /// Release a lock regardless of its holder
    ///
    /// The holder is notified, but may be in the middle of a write. Exit status 1: the lock is not
    /// held.
    Release {
        /// Name of the lock
        key: Name,
    },
}

#[derive(clap::Args)]
pub struct ListArgs {
    /// List only keys with this prefix; Tenure's own locks need the prefix tenure/
    prefix: Option<Name>,
    /// List at most N locks [default: all]
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    /// Also list waiters, in queue order
    #[arg(long)]
    waiters: bool,
}

pub fn run(action: Action, context: &Context) -> Result<Exit> {
    match action {
        Action::List(args) => list(args, context)?,
        Action::Release { key } => release(&key, context)?,
    }
    Ok(Exit::SUCCESS)
}

fn list(args: ListArgs, context: &Context) -> Result<()> {
    let (client, prefix) = (context.connect()?, args.prefix.unwrap_or_default());
    let mut rows = Vec::new();
    for lock in read_locks(&client, &prefix, args.limit.unwrap_or(usize::MAX))? {
        let key = Name::new(lock.key.as_bytes());
        if lock.holders.is_empty() {
            rows.push(json!({ "key": key, "holder": null }));
        }
        rows.extend(lock.holders.iter().map(|holder| holder_row(&key, holder)));
        if args.waiters {
            let waiters = client.session().contenders(key.as_bytes())?.waiters;
            rows.extend(waiters.iter().map(|waiter| waiter_row(&key, waiter)));
        }
    }
    let columns = [&COLUMNS[..], if args.waiters { &WAITER_COLUMNS } else { &[] }].concat();
    let empty = match prefix.as_bytes() {
        [] => "no locks".to_owned(),
        _ => format!("no locks with prefix {prefix}"),
    };
    context.out.table(&rows, &columns, &empty)
}

fn read_locks(node: &Node, prefix: &Name, limit: usize) -> Result<Vec<LockInfo>> {
    let mut locks: Vec<LockInfo> = Vec::new();
    let mut after = None;
    while locks.len() < limit {
        let page = node.locks_after(prefix.as_bytes(), after.as_ref(), PAGE_SIZE)?;
        let is_last = page.len() < PAGE_SIZE;
        after = page.last().map(|lock| lock.key.clone());
        let shown = page.into_iter().filter(|lock| !lock.key.is_hidden(prefix.as_bytes()));
        locks.extend(shown.take(limit - locks.len()));
        if is_last {
            break;
        }
    }
    Ok(locks)
}

fn holder_row(key: &Name, holder: &Holder) -> Value {
    let (units, limit) = match holder.mode {
        LockMode::Exclusive => (1, 1),
        LockMode::Shared => (1, 0),
        LockMode::Semaphore { units, limit } => (units, limit),
    };
    json!({
        "key": key,
        "holder": Name::new(&holder.node),
        "session": holder.session,
        "token": holder.token,
        "remaining": holder.remaining.as_secs_f64(),
        "held_for": holder.held_for.as_secs_f64(),
        "mode": mode_name(holder.mode),
        "units": units,
        "limit": limit,
        "metadata": Name::new(&holder.metadata),
        "waiters": holder.waiters,
    })
}

fn waiter_row(key: &Name, waiter: &Waiter) -> Value {
    json!({
        "key": key,
        "holder": null,
        "waiter": Name::new(&waiter.node),
        "mode": mode_name(waiter.mode),
        "waited": waiter.waited.as_secs_f64(),
    })
}

fn mode_name(mode: LockMode) -> &'static str {
    match mode {
        LockMode::Exclusive => "exclusive",
        LockMode::Shared => "shared",
        LockMode::Semaphore { .. } => "semaphore",
    }
}

fn release(key: &Name, context: &Context) -> Result<()> {
    let client = context.connect()?;
    if client.session().force_release(key.as_bytes(), Duration::ZERO)? {
        let value = json!({ "key": key, "released": true });
        return context.out.value(&value, format_args!("{key}: force-released"));
    }
    // The list is needed only to suggest a similar key. If the client may not list locks, ignore
    // that error, so that it does not hide the "not held" error.
    let held = client.locks(b"", PAGE_SIZE).unwrap_or_default();
    let hint = key.did_you_mean(held.iter().map(|lock| lock.key.as_bytes()));
    let message = format!("cannot force-release {key}: the lock is not held{hint}");
    Err(tenure::base::Error::new(Status::NotFound, message).into())
}
