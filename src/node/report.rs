//! Reports for operators: what this process knows of itself, what the other members answer, and the
//! part of the ledger that operators look at.

use std::any::{Any, TypeId};
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::Serialize;
use serde_json::Value;

use super::Node;
use super::calls::{self, NodeCall};
use super::context::NodeContext;
use super::core::NodeCore;
use super::history::RecentEvent;
use super::ledger_events::LedgerEvent;
use super::options::{Contenders, contenders};
use super::shards::format_runs;
use super::status::{self, NodeStatus};
use super::table_feed::{TableUpdate, read_table};
use crate::base::clock::NS_PER_MS;
use crate::base::histogram::DurationSummary;
use crate::base::sync::lock;
use crate::base::{Clock, Error, Key, Result, Status};
use crate::client::MemberReport;
use crate::consensus::MemberResponse;
use crate::engine::{CallOrigin, ClusterEngine, LedgerReader, LocalLedger};
use crate::ledger::catalog::CatalogHostRow;
use crate::ledger::routes::{MoveKind, MoveRow, RouteTable, office_of};
use crate::ledger::schedules::{HistoryRecord, OrchestratorStatus, Schedule, ScheduleInfo};
use crate::ledger::{BusiestLocks, PAGE_MAX, Query, QueryResult, Verb};
use crate::orchestrator::calendar::Calendar;

/// Gates in a report for another process, at most.
const GATES_SENT: usize = 500;
/// Schedules in an overview, at most.
const SCHEDULES_SHOWN: u32 = 200;
/// History records of each schedule in an overview, at most.
const RECORDS_SHOWN: u32 = 12;
/// Next ticks of each schedule in an overview, at most.
const TICKS_SHOWN: usize = 48;
/// Groups in an overview, at most. Also the number of shards up to which each has its owner there.
const GROUPS_SHOWN: usize = 64;
const DAY_MS: i64 = 86_400_000;

/// Report of one process for operators.
#[derive(Clone, Debug, Serialize)]
pub struct NodeReport {
    /// The node's status.
    pub status: NodeStatus,
    /// Wall clock of the process, UTC ms.
    pub now_ms: u64,
    /// Time that 99 % of the log's syncs of the last one to two minutes took at most, us, rounded up.
    /// The 4 longest are left out in any case; `None` if there were no others.
    pub fsync_p99_us: Option<u64>,
    /// Set while the disk has too little space for new sessions and locks.
    pub disk_full: bool,
    /// Reason for which no probe is answered at the address of `ops_listen`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ops_listen_error: Option<String>,
    /// Names of objects for which the host's check of a change takes longer than half of the setting
    /// `request_timeout_ms`.
    pub hanging_checks: Vec<String>,
    /// The latest events, the newest last.
    pub events: Vec<RecentEvent>,
}

/// Answer of a member to [`Node::member_answers`].
#[derive(Clone, Debug, Default)]
pub struct MemberAnswer {
    /// The member's node id; empty if nobody who answered knows who is at the address.
    pub name: String,
    /// Address at which the member was asked.
    pub address: String,
    /// Time until the answer came; `None` if the member is silent.
    pub round_trip: Option<Duration>,
    /// The member's [`NodeReport`], in the form of its version. `None` if the member is silent, of a
    /// version without reports, or does not allow this client to read it.
    pub report: Option<Value>,
    /// Reason for the silence; empty otherwise.
    pub error: String,
}

/// Figures of this process that only metrics show.
#[derive(Clone, Debug, Default)]
pub struct NodeFigures {
    /// Durations of the log's syncs; `None` without a log.
    pub syncs: Option<DurationSummary>,
    /// Times from requests for locks that may wait to their grants.
    pub acquires: DurationSummary,
    /// Times from ticks of schedules to the starts of their runs here; `None` without an
    /// orchestrator.
    pub start_lags: Option<DurationSummary>,
    /// Numbers of locks that were lost, by reason.
    pub lost: BTreeMap<&'static str, u64>,
}

/// Lock in a [`LedgerOverview`].
#[derive(Clone, Debug)]
pub struct BusyLock {
    /// Name of the lock.
    pub key: Key,
    /// Holders and waiters.
    pub contenders: Contenders,
    /// Ttl of the first grant; zero if nobody holds the lock.
    pub ttl: Duration,
}

/// Schedule in a [`LedgerOverview`].
#[derive(Clone, Debug)]
pub struct ScheduleOverview {
    /// The schedule with its runs.
    pub state: ScheduleInfo,
    /// The latest history records, oldest first.
    pub records: Vec<HistoryRecord>,
    /// Next ticks, UTC ms: the first one, and further ones within a day, at most 49.
    pub next: Vec<i64>,
    /// Reason for which no worker can do its runs; empty otherwise.
    pub unable: String,
}

/// Group of nodes that keep the same shards, in a [`RouteOverview`].
#[derive(Clone, Debug, Default)]
pub struct GroupOverview {
    /// Name of the group.
    pub name: String,
    /// Leader of the group; `None` while it has none.
    pub leader: Option<String>,
    /// Names of its members.
    pub members: Vec<String>,
    /// Wanted number of members.
    pub size: u32,
    /// Number of shards that the group owns.
    pub shards: u32,
}

/// Move of shards or of a member, in a [`RouteOverview`].
#[derive(Clone, Debug, Default)]
pub struct MoveOverview {
    /// Number of the move.
    pub id: u64,
    /// Subject of the move: shards such as `0-4095`, or empty for a member.
    pub shards: String,
    /// The group or the member that gives its place; empty for none.
    pub from: String,
    /// The group or the member that takes the place; empty for none.
    pub to: String,
    /// Present step, as in the ledger: `copy`, `fence`, `clean`, `learn`, `replace` or `undo`.
    pub step: &'static str,
    /// Bytes copied, and bytes to be copied as far as they are known.
    pub bytes: (u64, u64),
    /// Time since the order.
    pub age: Duration,
    /// Time since the last progress.
    pub idle: Duration,
    /// Explanation by the leader; empty for none.
    pub note: String,
}

/// Shards of the host's database, in a [`LedgerOverview`].
#[derive(Clone, Debug, Default)]
pub struct RouteOverview {
    /// Number of shards.
    pub shards: u32,
    /// Place in `groups` of the owner of each shard. Empty with more than 64 shards.
    pub owners: Vec<Option<usize>>,
    /// The first 64 groups.
    pub groups: Vec<GroupOverview>,
    /// Moves under way.
    pub moves: Vec<MoveOverview>,
}

/// Part of the ledger that operators look at, from this process's copy, which may be old.
#[derive(Clone, Debug, Default)]
pub struct LedgerOverview {
    /// Number of grants.
    pub held: u64,
    /// Number of requests that wait; `None` over a host's lock service.
    pub waiting: Option<u64>,
    /// Last fencing token given.
    pub last_token: u64,
    /// The locks with the longest queues; with few locks also those that nobody waits for.
    pub busiest: Vec<BusyLock>,
    /// Status of the orchestrator; `None` if it cannot be read.
    pub orchestrator: Option<OrchestratorStatus>,
    /// The first 200 schedules.
    pub schedules: Vec<ScheduleOverview>,
    /// The shards; `None` if none are defined.
    pub routes: Option<RouteOverview>,
    /// Events that the ledger remembers, oldest first.
    pub events: Vec<LedgerEvent>,
    /// Hosts of the catalog.
    pub hosts: Vec<CatalogHostRow>,
}

/// State that a node keeps between two looks of an operator.
#[derive(Default)]
pub(super) struct OperationsState {
    /// Copy of the table of routes.
    routes: Mutex<RouteTable>,
    /// Wall time minus the ledger's clock, ms; `None` before the first look.
    pub(super) wall_ahead_ms: Mutex<Option<u64>>,
    /// States of the layer above, by their types.
    attached: Mutex<HashMap<TypeId, Arc<dyn Any + Send + Sync>>>,
}

fn of(core: &NodeCore) -> NodeReport {
    let context = &core.context;
    let storage = context.storage();
    NodeReport {
        status: status::of(core),
        now_ms: context.clock.realtime_ns() / NS_PER_MS,
        fsync_p99_us: storage.as_ref().and_then(|s| s.sync_times.recent_p99_us()),
        disk_full: storage.is_some_and(|s| s.is_full),
        ops_listen_error: context.ops_listen.get().and_then(|failure| lock(failure).clone()),
        hanging_checks: super::catalog::hanging_checks(context),
        events: context.history.latest(),
    }
}

/// Encodes the report of this process for another one.
pub(super) fn handle_call(core: &NodeCore, origin: &CallOrigin) -> Result<Vec<u8>> {
    if let CallOrigin::Client { name, rights } = origin {
        rights.require(name.as_deref(), Verb::Read, b"")?;
    }
    let mut report = of(core);
    report.status.gates.truncate(GATES_SENT);
    serde_json::to_vec(&report)
        .map_err(|e| Error::new(Status::Internal, format!("cannot encode the report: {e}")))
}

/// Reports of a node for operators.
impl Node {
    /// Notes where the layer above keeps the reason for which no probe is answered.
    pub(crate) fn report_ops_listen(&self, failure: Arc<Mutex<Option<String>>>) {
        let _ = self.0.context.ops_listen.set(failure);
    }

    /// Returns the report of this process. Works in every state, and asks nobody.
    pub fn report(&self) -> NodeReport {
        of(&self.0.core)
    }

    /// Asks all other members for their reports, each by itself, for at most `limit`. A client asks
    /// all members.
    ///
    /// # Errors
    /// [`crate::base::Status::Misuse`] on a node that belongs to no cluster, and
    /// [`crate::base::Status::WouldDeadlock`] inside a callback.
    pub fn member_answers(&self, limit: Duration) -> Result<Vec<MemberAnswer>> {
        let call = calls::encode(&NodeCall::Report)?;
        Ok(match self.way()? {
            ClusterEngine::Member(engine) => engine
                .consensus()
                .call(None, call, limit)?
                .into_iter()
                .map(MemberAnswer::from)
                .collect(),
            ClusterEngine::Client(engine) => of_clients(engine.survey(call, limit)?),
        })
    }

    /// Returns figures that only metrics show.
    pub fn figures(&self) -> NodeFigures {
        let context = &self.0.context;
        NodeFigures {
            syncs: context.storage().map(|s| s.sync_times.summary()),
            acquires: context.acquire_times.summary(),
            start_lags: context.subsystems.start_lags(),
            lost: context.history.lost(),
        }
    }

    /// Returns the locks whose names begin with `prefix`, those with the longest queues first, at most
    /// `limit`. From this process's copy of the ledger, which may be old.
    ///
    /// # Errors
    /// The errors common to all calls; [`crate::base::Status::Unsupported`] over a lock service.
    pub fn busiest_locks(&self, prefix: &[u8], limit: usize) -> Result<Vec<BusyLock>> {
        self.0.context.check()?;
        Ok(busiest(&LocalLedger(&self.0.context.engine), prefix, limit)?.1)
    }

    /// Returns the part of the ledger that operators look at, with at most `locks` locks.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub fn ledger_overview(&self, locks: usize) -> Result<LedgerOverview> {
        let context = &self.0.context;
        context.check()?;
        let ledger = LocalLedger(&context.engine);
        let counts = ledger.counts()?;
        let (waiting, busiest) = busiest(&ledger, b"", locks).ok().unzip();
        let orchestrator = ledger.orchestrator_status().ok();
        let schedules = orchestrator.as_ref().map(|status| schedules(context, &ledger, status));
        Ok(LedgerOverview {
            held: counts.locks.saturating_sub(waiting.unwrap_or(0)),
            waiting,
            last_token: counts.last_token,
            busiest: busiest.unwrap_or_default(),
            schedules: schedules.unwrap_or_default(),
            orchestrator,
            routes: self.routes(&ledger).unwrap_or_default(),
            events: self.read_events(&ledger, 0).unwrap_or_default().events,
            hosts: super::catalog::read_hosts(&ledger).unwrap_or_default(),
        })
    }

    fn routes(&self, ledger: &LocalLedger<'_>) -> Result<Option<RouteOverview>> {
        let mut table = lock(&self.0.operations.routes);
        let clock_ms = match read_table(ledger, table.rev, RouteTable::put)? {
            TableUpdate::Changes(page) => {
                page.rows.into_iter().for_each(|row| table.put(row));
                table.rev = page.rev;
                page.clock_ms
            }
            TableUpdate::Copy(copy, page) => {
                *table = copy;
                table.rev = page.rev;
                page.clock_ms
            }
        };
        if table.settings.shards == 0 {
            return Ok(None);
        }
        let leader = |group: &str| {
            let read = ledger.0.lock_local(&office_of(group)?).ok()?;
            read.value?.holders.into_iter().next().map(|holder| holder.name)
        };
        let groups = table.groups.values().take(GROUPS_SHOWN).map(|group| GroupOverview {
            name: group.name.clone(),
            leader: leader(&group.name),
            members: group.members.iter().map(|member| member.node.clone()).collect(),
            size: group.size,
            shards: table.owned(group.number),
        });
        let shards = table.settings.shards;
        let place = |owner: u32| table.groups.keys().take(GROUPS_SHOWN).position(|n| *n == owner);
        let each = if shards as usize <= GROUPS_SHOWN { 0..shards } else { 0..0 };
        Ok(Some(RouteOverview {
            shards,
            owners: each.map(|shard| table.owner(shard).and_then(place)).collect(),
            groups: groups.collect(),
            moves: table.moves.values().map(|row| move_overview(&table, row, clock_ms)).collect(),
        }))
    }

    /// Returns the node's clocks.
    pub(crate) fn clock(&self) -> &dyn Clock {
        &*self.0.context.clock
    }

    /// Returns the state of this type that the layer above keeps for the node, made at the first
    /// call.
    pub(crate) fn attached<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        let mut attached = lock(&self.0.operations.attached);
        let state = attached.entry(TypeId::of::<T>()).or_insert_with(|| Arc::<T>::default());
        state.clone().downcast().unwrap_or_default()
    }
}

impl From<MemberResponse> for MemberAnswer {
    fn from(peer: MemberResponse) -> MemberAnswer {
        let (name, address) = (peer.name, peer.address);
        match peer.result {
            Ok((report, round_trip)) => MemberAnswer {
                name,
                address,
                round_trip: Some(round_trip),
                report: serde_json::from_slice(&report).ok(),
                error: String::new(),
            },
            Err(error) => MemberAnswer {
                name,
                address,
                error: error.message().to_owned(),
                ..MemberAnswer::default()
            },
        }
    }
}

/// Converts the answers to a client. The members that answer name those that are silent.
fn of_clients(surveyed: Vec<(String, Result<MemberReport>)>) -> Vec<MemberAnswer> {
    let latest = surveyed.iter().filter_map(|(_, seen)| seen.as_ref().ok()).max_by_key(|m| m.term);
    let names: BTreeMap<String, String> = latest
        .into_iter()
        .flat_map(|member| &member.members)
        .map(|member| (member.address.clone(), member.name.clone()))
        .collect();
    let answer = |(address, seen): (String, Result<MemberReport>)| match seen {
        Ok(member) => MemberAnswer {
            name: member.name,
            address,
            round_trip: Some(member.round_trip),
            report: member.report.and_then(|report| serde_json::from_slice(&report).ok()),
            error: String::new(),
        },
        Err(error) => MemberAnswer {
            name: names.get(&address).cloned().unwrap_or_default(),
            address,
            error: error.message().to_owned(),
            ..MemberAnswer::default()
        },
    };
    surveyed.into_iter().map(answer).collect()
}

fn busiest(ledger: &LocalLedger<'_>, prefix: &[u8], limit: usize) -> Result<(u64, Vec<BusyLock>)> {
    let found = ledger
        .query(Query::Busiest { prefix: prefix.to_vec(), limit: PAGE_MAX.min(limit as u64) })?;
    let QueryResult::Busiest(BusiestLocks { waiting, locks }) = found else {
        return Ok((0, Vec::new()));
    };
    let locks = locks.into_iter().map(|(view, ttl_ms)| BusyLock {
        key: view.key.clone(),
        contenders: contenders(view),
        ttl: Duration::from_millis(ttl_ms.into()),
    });
    Ok((waiting, locks.collect()))
}

fn schedules(
    context: &NodeContext,
    ledger: &LocalLedger<'_>,
    status: &OrchestratorStatus,
) -> Vec<ScheduleOverview> {
    if status.schedules == 0 {
        return Vec::new();
    }
    let now_ms = (context.clock.realtime_ns() / NS_PER_MS) as i64;
    let overview = |state: ScheduleInfo| ScheduleOverview {
        records: ledger.schedule_history(&state.definition.id, RECORDS_SHOWN).unwrap_or_default(),
        next: next_ticks(&state.definition, now_ms),
        unable: status.unable.get(&state.definition.id).cloned().unwrap_or_default(),
        state,
    };
    ledger.list_schedules("", SCHEDULES_SHOWN).into_iter().flatten().map(overview).collect()
}

/// Returns the next tick of a schedule, and the further ones within a day.
pub(crate) fn next_ticks(schedule: &Schedule, now_ms: i64) -> Vec<i64> {
    let Ok(calendar) = Calendar::new(schedule) else { return Vec::new() };
    let ticks = std::iter::successors(calendar.next(now_ms), |tick| {
        calendar.next(*tick).filter(|next| *next < now_ms + DAY_MS)
    });
    ticks.take(TICKS_SHOWN + 1).collect()
}

/// Returns a move of the table, for people.
pub(super) fn move_overview(table: &RouteTable, row: &MoveRow, clock_ms: u64) -> MoveOverview {
    let (shards, from, to) = match &row.kind {
        MoveKind::Shards { runs, from, to } => {
            let name = |group: &u32| table.group_name(*group).to_owned();
            (format_runs(runs), name(from), name(to))
        }
        MoveKind::Member { node, replaces, .. } => (String::new(), replaces.clone(), node.clone()),
    };
    let since = |then_ms: u64| Duration::from_millis(clock_ms.saturating_sub(then_ms));
    MoveOverview {
        id: row.id,
        shards,
        from,
        to,
        step: row.step.as_str(),
        bytes: (row.bytes, row.total),
        age: since(row.began_ms),
        idle: since(row.progress_ms),
        note: row.note.clone(),
    }
}
