//! `tenure locks`: lists and force-releases locks.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use serde::Serialize;
use serde_json::json;
use tenure::base::escape::escape;
use tenure::base::{SessionId, Status, Token, interrupt};
use tenure::node::{Holder, LockInfo, LockMode, Node, Waiter};
use tenure_program::table::Table;

use crate::context::Context;
use crate::error::{Error, Exit, Result};
use crate::name::Name;

/// Number of locks per request. A page with fewer locks is the last page. A member pauses a client
/// after a query that took long, so the largest pages would make the listing slower.
const PAGE_SIZE: usize = 1_024;

const COLUMNS: [&str; 9] =
    ["key", "holder", "token", "mode", "remaining", "held_for", "waiters", "process", "metadata"];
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
    let columns = [&COLUMNS[..], if args.waiters { &WAITER_COLUMNS } else { &[] }].concat();
    let mut table = Table::new(&context.out, &columns);
    let pages = read_ahead(client.clone(), prefix.clone(), args.limit.unwrap_or(usize::MAX))?;
    let mut processes = Processes::default();
    while let Some(page) = interrupt::receive(&pages)?? {
        processes.load(&client, page.iter().flat_map(|lock| &lock.holders).map(|h| h.session));
        for lock in page {
            let key = escape(lock.key.as_bytes());
            if lock.holders.is_empty() {
                table.push(&json!({ "key": key, "holder": null }))?;
            }
            for holder in &lock.holders {
                push_holder(&mut table, &key, holder, processes.get(holder.session))?;
            }
            if args.waiters && lock.holders.first().is_none_or(|holder| holder.waiters > 0) {
                let waiters = client.session().contenders(lock.key.as_bytes())?.waiters;
                processes.load(&client, waiters.iter().map(|waiter| waiter.session));
                for waiter in waiters {
                    table.push(&waiter_row(&key, &waiter, processes.get(waiter.session)))?;
                }
            }
        }
    }
    match prefix.as_bytes() {
        [] => table.finish("no locks"),
        _ => table.finish(&format!("no locks with prefix {prefix}")),
    }
}

/// The escaped host and process ID of each session so far. Many processes may share a name.
#[derive(Default)]
struct Processes(BTreeMap<SessionId, Option<String>>);

impl Processes {
    fn load(&mut self, node: &Node, sessions: impl Iterator<Item = SessionId>) {
        let new = BTreeSet::from_iter(sessions.filter(|session| !self.0.contains_key(session)));
        let new = Vec::from_iter(new);
        for (session, process) in new.iter().zip(node.session_processes(&new)) {
            self.0.insert(*session, process.map(|process| escape(process.as_bytes())));
        }
    }

    fn get(&self, session: SessionId) -> Option<&str> {
        self.0.get(&session)?.as_deref()
    }
}

/// A page of locks, or `None` after the last one.
type Page = tenure::base::Result<Option<Vec<LockInfo>>>;

/// Reads up to `limit` locks on another thread, which fetches a page while the previous one is
/// printed. The thread ends when the receiver is dropped or the node is closed.
fn read_ahead(node: Node, prefix: Name, mut limit: usize) -> Result<Receiver<Page>> {
    let (sender, receiver) = mpsc::sync_channel(1);
    let read = move || {
        let mut after = None;
        let end = loop {
            let mut page = match node.locks_after(prefix.as_bytes(), after.as_ref(), PAGE_SIZE) {
                Ok(page) => page,
                Err(error) => break Err(error),
            };
            let is_last = page.len() < PAGE_SIZE;
            after = page.last().map(|lock| lock.key.clone());
            page.retain(|lock| !lock.key.is_hidden(prefix.as_bytes()));
            page.truncate(limit);
            limit -= page.len();
            if sender.send(Ok(Some(page))).is_err() || is_last || limit == 0 {
                break Ok(None);
            }
        };
        // Fails only if the command has already ended.
        let _ = sender.send(end);
    };
    thread::Builder::new().spawn(read).map_err(|error| Error::io("start a thread", &error))?;
    Ok(receiver)
}

#[derive(Serialize)]
struct HolderRow<'a> {
    held_for: f64,
    holder: String,
    key: &'a str,
    limit: u32,
    metadata: String,
    mode: &'static str,
    process: Option<&'a str>,
    remaining: f64,
    session: SessionId,
    token: Token,
    units: u32,
    waiters: u32,
}

/// Seconds with one decimal. Formatting an `f64` would take as long as the rest of the row.
struct Tenths(Duration);

impl Display for Tenths {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tenths = (self.0.as_millis() as u64).saturating_add(50) / 100;
        write!(f, "{}.{}", tenths / 10, tenths % 10)
    }
}

fn push_holder(
    table: &mut Table<'_>,
    key: &str,
    holder: &Holder,
    process: Option<&str>,
) -> Result<()> {
    let (units, limit) = match holder.mode {
        LockMode::Exclusive => (1, 1),
        LockMode::Shared => (1, 0),
        LockMode::Semaphore { units, limit } => (units, limit),
    };
    let row = HolderRow {
        held_for: holder.held_for.as_secs_f64(),
        holder: escape(holder.node.as_bytes()),
        key,
        limit,
        metadata: escape(&holder.metadata),
        mode: mode_name(holder.mode),
        process,
        remaining: holder.remaining.as_secs_f64(),
        session: holder.session,
        token: holder.token,
        units,
        waiters: holder.waiters,
    };
    let (remaining, held_for) = (Tenths(holder.remaining), Tenths(holder.held_for));
    let HolderRow { holder, token, mode, waiters, metadata, .. } = &row;
    let process = process.unwrap_or("-");
    let cells: [&dyn Display; COLUMNS.len() + WAITER_COLUMNS.len()] = [
        &key, holder, &token.0, mode, &remaining, &held_for, waiters, &process, metadata, &"-",
        &"-",
    ];
    table.push_cells(&row, &cells)
}

fn waiter_row(key: &str, waiter: &Waiter, process: Option<&str>) -> serde_json::Value {
    json!({
        "key": key,
        "holder": null,
        "waiter": Name::new(&waiter.node),
        "process": process,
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
    let held = client.locks(b"", tenure::ledger::PAGE_MAX as usize).unwrap_or_default();
    let hint = key.did_you_mean(held.iter().map(|lock| lock.key.as_bytes()));
    let message = format!("cannot force-release {key}: the lock is not held{hint}");
    Err(tenure::base::Error::new(Status::NotFound, message).into())
}
