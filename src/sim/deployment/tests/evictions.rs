//! The commands that end others' grants or sessions: when they arrive late, when they arrive in
//! time, and during an upgrade. The command line and the bindings only wrap these calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::sleep;

use super::super::{APPLICATION, Deployment, GROUP, OPERATOR, SECOND, faults, run, run_unbooted};
use super::SYNC;
use crate::base::simulated_machine::SimulatedRelease;
use crate::base::sync::lock;
use crate::base::{FeatureLevel, Key, Result, SessionId, Status, Token};
use crate::engine::LedgerReader;
use crate::ledger::replication::group_lock_key;
use crate::ledger::{
    BOUNDED_COMMANDS, HistoryKind, HistoryQuery, HistoryRange, Ledger, LockMode, Op, Query,
};
use crate::node::{Event, LockOptions, Node, Session};
use crate::statements::Statements;

const PREVIOUS_LEVEL: FeatureLevel = FeatureLevel(BOUNDED_COMMANDS.0 - 1);
const SEMAPHORE: LockMode = LockMode::Semaphore { units: 1, limit: 5 };
const LONG_TTL: Duration = Duration::from_secs(600);
/// The one-way delay of the operator's links, which sets a command's requests apart in time.
const LATENCY: Duration = Duration::from_millis(40);
/// Longer than the request timeout, but too short for a member to close the connection.
const DELAY: Duration = Duration::from_millis(3_500);

#[derive(Clone, Copy)]
struct Command {
    /// Runs the command for a name, which is that of a lock and of its holders' sessions. Returns
    /// whether the command has found a holder.
    run: fn(&Node, &str) -> Result<bool>,
    /// The words with which the history records it, before the name.
    record: &'static str,
    /// False if the holders are only asked to release the lock.
    is_forced: bool,
    permissions: &'static str,
}

const COMMANDS: [Command; 6] = [
    Command {
        run: |node, name| node.session().force_release(name.as_bytes(), Duration::ZERO),
        record: "locks release",
        is_forced: true,
        permissions: "revoke",
    },
    Command {
        run: |node, name| Ok(node.session().revoke(name.as_bytes(), None, "", None)? > 0),
        record: "locks revoke",
        is_forced: false,
        permissions: "revoke",
    },
    Command {
        run: |node, name| {
            Ok(node.session().revoke(name.as_bytes(), None, "", Some(SECOND / 10))? > 0)
        },
        record: "locks revoke",
        is_forced: true,
        permissions: "revoke",
    },
    Command {
        run: |node, name| Ok(node.end_sessions(name)? > 0),
        record: "acl end-sessions",
        is_forced: true,
        permissions: "admin",
    },
    Command {
        run: |node, name| execute(node, &format!("RELEASE LOCK IF EXISTS '{name}'")),
        record: "locks release",
        is_forced: true,
        permissions: "read revoke",
    },
    Command {
        run: |node, name| execute(node, &format!("REVOKE LOCK IF EXISTS '{name}'")),
        record: "locks revoke",
        is_forced: false,
        permissions: "read revoke",
    },
];

fn execute(node: &Node, statement: &str) -> Result<bool> {
    Ok(!Statements::new(node).execute(statement)?.rows.is_empty())
}

/// A grant in a session of its own.
#[derive(Clone)]
struct Holder {
    session: Session,
    token: Token,
    is_asked: Arc<AtomicBool>,
}

/// Runs `scenario` against members of this release, and an operator of the current one.
fn run_members(release: SimulatedRelease, scenario: impl AsyncFnOnce(&Arc<Deployment>) + Send) {
    run_unbooted(SYNC, async move |deployment| {
        for member in deployment.members {
            *lock(&deployment.machine(member).release) = release;
        }
        deployment.heal(&deployment.members);
        for name in [OPERATOR, APPLICATION] {
            // Without the application, a client sends only what the scenario asks for.
            let (process, owner) =
                (deployment.machine(name).new_process(deployment), deployment.clone());
            process.spawn(move |process| {
                process.node.get_or_init(|| owner.machine(name).open_node(&owner, process, false));
            });
        }
        sleep(5 * SECOND).await;
        scenario(deployment).await;
    });
}

impl Deployment {
    async fn on_node<T: Send + 'static>(
        &self,
        machine: &str,
        call: impl FnOnce(&Node) -> T + Send + 'static,
    ) -> T {
        self.call(machine, |process| call(process.node.get().unwrap())).await
    }

    async fn add_holder(&self, name: &str, mode: LockMode) -> Holder {
        let name = name.to_owned();
        self.on_node(APPLICATION, move |node| {
            let session = node.open_session(&name, LONG_TTL).unwrap();
            let options = LockOptions { mode, ttl: LONG_TTL, ..LockOptions::default() };
            let token = session.try_acquire_token(name.as_bytes(), &options).unwrap();
            let is_asked = Arc::new(AtomicBool::new(false));
            let flag = is_asked.clone();
            let listener = move |event: &Event| {
                if matches!(event, Event::RevokeRequested { token: asked, .. } if *asked == token) {
                    flag.store(true, Relaxed);
                }
            };
            node.subscribe(Box::new(listener)).unwrap();
            Holder { session, token, is_asked }
        })
        .await
    }

    async fn evict(&self, machine: &str, command: Command, name: &str) -> Result<bool> {
        let name = name.to_owned();
        self.on_node(machine, move |node| (command.run)(node, &name)).await
    }

    /// Gives a command time to take effect. Then returns, for each holder, whether it has.
    async fn affected(&self, command: Command, name: &str, holders: &[Holder]) -> Vec<bool> {
        sleep(SECOND).await;
        let key = Key::new(name.as_bytes()).unwrap();
        let lock = self.read_ledger(|ledger| ledger.lock(&key)).unwrap();
        let held = Vec::from_iter(lock.into_iter().flat_map(|lock| lock.holders).map(|h| h.token));
        self.on_node(APPLICATION, |node| node.dispatch(usize::MAX)).await.unwrap();
        let is_affected = |holder: &Holder| {
            let is_lost = !held.contains(&holder.token);
            if command.is_forced { is_lost } else { holder.is_asked.load(Relaxed) }
        };
        holders.iter().map(is_affected).collect()
    }

    /// Checks that a command ends all holders of a shared lock, and is recorded with its sender.
    async fn assert_evicts(&self, machine: &str, command: Command, name: &str, mode: LockMode) {
        let holders = [self.add_holder(name, mode).await, self.add_holder(name, mode).await];
        assert!(self.evict(machine, command, name).await.unwrap(), "{name}");
        assert_eq!(self.affected(command, name, &holders).await, [true, true], "{name}");
        let query = HistoryQuery::Range(HistoryRange::latest(20));
        let read = |node: &Node| node.0.context.engine.read(query).unwrap();
        let entries = self.on_node(self.members[0], read).await.entries;
        let mut events = entries.into_iter().map(|entry| entry.event);
        let event = events.rfind(|event| event.kind == HistoryKind::Command).unwrap();
        assert!(event.note.unwrap().starts_with(&format!("{} {name}", command.record)), "{name}");
        assert_eq!(event.source.unwrap().name, machine);
    }

    /// Runs a command whose requests are delayed, except for the first `in_time` of them. A command
    /// that fails returns before its delayed request arrives.
    async fn evict_late(&self, command: Command, name: &str, in_time: u32) -> Result<bool> {
        self.network.set_latency(OPERATOR, if in_time == 0 { DELAY } else { LATENCY });
        let delay = async {
            // At this time the last response that is to be in time is on its way.
            sleep((2 * in_time * LATENCY).saturating_sub(LATENCY / 2)).await;
            self.network.set_latency(OPERATOR, DELAY);
        };
        let (result, ()) = tokio::join!(self.evict(OPERATOR, command, name), delay);
        self.network.set_latency(OPERATOR, Duration::ZERO);
        result
    }

    /// Waits until the operator is connected to the leader, and has heard from it.
    async fn reconnect_operator(&self) {
        for _ in 0..3 {
            sleep(2 * SECOND).await;
            self.on_node(OPERATOR, |node| node.session().holder(b"any")).await.unwrap();
        }
    }

    async fn restart_member(self: &Arc<Self>, name: &'static str, release: SimulatedRelease) {
        *lock(&self.machine(name).release) = release;
        self.inject(faults::KILL, name);
        self.heal(&self.members);
        sleep(5 * SECOND).await;
    }

    async fn assert_commands_keep_the_level(&self, stage: &str) {
        for (number, command) in COMMANDS.into_iter().enumerate() {
            for machine in [OPERATOR, self.members[0]] {
                let name = format!("{stage}-{number}-{machine}");
                self.assert_evicts(machine, command, &name, LockMode::Shared).await;
                assert_eq!(self.read_ledger(Ledger::level), Some(PREVIOUS_LEVEL), "{name}");
            }
        }
    }
}

#[test]
fn late_command_spares_the_holder_that_came_after_it_had_failed() {
    check_late_commands(SimulatedRelease::Unchanged, false);
}

/// This known limit also shows that the scenario can tell the difference.
#[test]
fn late_command_hits_the_next_holder_below_the_level() {
    check_late_commands(SimulatedRelease::AtLevel(PREVIOUS_LEVEL), true);
}

fn check_late_commands(release: SimulatedRelease, hits_next: bool) {
    run_members(release, async move |deployment| {
        for (number, command) in COMMANDS.into_iter().enumerate() {
            // Each of the command's requests is the late one in turn, up to its operation.
            let mut in_time = 0;
            loop {
                let name = format!("shared-{number}-{in_time}");
                let seen = deployment.add_holder(&name, LockMode::Shared).await;
                deployment.reconnect_operator().await;
                let error = deployment.evict_late(command, &name, in_time).await.unwrap_err();
                assert_eq!(error.status(), Status::Unavailable, "{name}: {error}");
                let next = deployment.add_holder(&name, LockMode::Shared).await;
                let affected = deployment.affected(command, &name, &[seen, next]).await;
                assert_eq!(affected[1], affected[0] && hits_next, "{name}");
                if affected[0] {
                    break;
                }
                in_time += 1;
            }

            let name = format!("exclusive-{number}");
            let seen = deployment.add_holder(&name, LockMode::Exclusive).await;
            deployment.reconnect_operator().await;
            deployment.evict_late(command, &name, in_time).await.unwrap_err();
            let key = name.clone();
            let release = move |_: &Node| seen.session.release(key.as_bytes(), seen.token);
            deployment.on_node(APPLICATION, release).await.unwrap();
            let next = deployment.add_holder(&name, LockMode::Exclusive).await;
            assert_eq!(deployment.affected(command, &name, &[next]).await, [hits_next], "{name}");
        }
    });
}

#[test]
fn command_affects_every_holder_and_needs_only_its_own_permissions() {
    run_members(SimulatedRelease::Unchanged, async |deployment| {
        for (number, command) in COMMANDS.into_iter().enumerate() {
            let (member, free) = (deployment.members[0], format!("free-{number}"));
            deployment
                .on_node(member, |node| node.set_acl("ops * admin\n* * read lock"))
                .await
                .unwrap();
            sleep(SECOND).await;
            assert!(deployment.evict(OPERATOR, command, &free).await.is_err(), "{free}");

            // The clients have no certificates, so the holders share the operator's permissions.
            let acl = format!("ops * admin\n* * lock {}", command.permissions);
            deployment.on_node(member, move |node| node.set_acl(&acl)).await.unwrap();
            sleep(SECOND).await;
            assert!(!deployment.evict(OPERATOR, command, &free).await.unwrap(), "{free}");
            for (kind, mode) in [("shared", LockMode::Shared), ("semaphore", SEMAPHORE)] {
                for machine in [OPERATOR, member] {
                    let name = format!("{kind}-{number}-{machine}");
                    deployment.assert_evicts(machine, command, &name, mode).await;
                }
            }
        }
    });
}

#[test]
fn commands_work_throughout_an_upgrade_and_leave_a_downgrade_possible() {
    let old = SimulatedRelease::AtLevel(PREVIOUS_LEVEL);
    run_members(old, async move |deployment| {
        // A simulated member could decode the query, so check that the client does not send it.
        let query = |node: &Node| node.0.context.engine.query(Query::LastIssued);
        let error = deployment.on_node(OPERATOR, query).await.unwrap_err();
        assert_eq!(error.status(), Status::Unsupported, "{error}");
        deployment.assert_commands_keep_the_level("old").await;

        let [first, second, third] = deployment.members;
        deployment.restart_member(first, SimulatedRelease::Unchanged).await;
        deployment.assert_commands_keep_the_level("mixed").await;
        deployment.restart_member(second, SimulatedRelease::Unchanged).await;
        deployment.restart_member(third, SimulatedRelease::Unchanged).await;
        deployment.assert_commands_keep_the_level("new").await;
        deployment.restart_member(first, old).await;
        deployment.assert_commands_keep_the_level("downgraded").await;

        // This is why the commands read the level: nothing else holds a bounded operation back.
        deployment.restart_member(first, SimulatedRelease::Unchanged).await;
        let op =
            Op::ForceReleaseUpTo { key: Key::new(b"k").unwrap(), max_token: Token(0), delay_ms: 0 };
        let propose = |node: &Node| node.0.context.engine.execute_op(SessionId(0), op);
        deployment.on_node(OPERATOR, propose).await.unwrap();
        assert_eq!(deployment.read_ledger(Ledger::level), Some(BOUNDED_COMMANDS));
    });
}

#[test]
fn forced_release_deposes_a_primary_that_has_no_grant() {
    run(SYNC, async |deployment| {
        let (key, primary) = (group_lock_key(GROUP).unwrap(), deployment.primaries()[0]);
        // Its session expires, but the promises of its replicas keep its gate open.
        deployment.members.iter().for_each(|member| deployment.network.cut(primary, member));
        sleep(30 * SECOND).await;
        let lock = deployment.read_ledger(|ledger| ledger.lock(&key)).unwrap();
        assert!(lock.is_none_or(|lock| lock.holders.is_empty()));
        assert_eq!(deployment.primaries(), [primary]);
        let release =
            move |node: &Node| node.session().force_release(key.as_bytes(), Duration::ZERO);
        assert!(deployment.on_node(OPERATOR, release).await.unwrap());
        sleep(10 * SECOND).await;
        assert!(!deployment.primaries().contains(&primary));
    });
}
