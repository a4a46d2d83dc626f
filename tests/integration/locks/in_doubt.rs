//! In-doubt requests: a lock is eventually released if the response to its acquisition or release
//! is lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use tenure::base::{Config, Result, Status};
use tenure::node::{ClusterRole, Grant, LockOptions, Node, Renew};
use tenure::orchestrator::{Handler, OrchestratorOptions, RunNow, Stop, TaskContext};

use crate::real_time::unique_address;
use crate::waiting::{LIMIT, scaled, scaled_ms, wait_until};

/// Data directories and settings of two members. Stopping either one loses the quorum.
struct TwoMembers {
    directory: tempfile::TempDir,
    addresses: [String; 2],
    session_ttl_ms: u64,
    request_timeout_ms: u64,
}

impl TwoMembers {
    fn new() -> TwoMembers {
        TwoMembers {
            directory: tempfile::tempdir().unwrap(),
            addresses: [unique_address(), unique_address()],
            session_ttl_ms: scaled_ms(9_000),
            request_timeout_ms: scaled_ms(1_000),
        }
    }

    fn open(&self, i: usize) -> Node {
        let data_dir = self.directory.path().join(format!("n{i}"));
        let mut config = Config::new();
        for (name, value) in [
            ("node_id", format!("n{i}")),
            ("listen", self.addresses[i].clone()),
            ("peers", format!("n0={},n1={}", self.addresses[0], self.addresses[1])),
            ("data_dir", data_dir.to_string_lossy().into_owned()),
            ("data_dir_create", "true".to_owned()),
            ("request_timeout_ms", self.request_timeout_ms.to_string()),
            ("session_ttl_ms", self.session_ttl_ms.to_string()),
        ] {
            config.set(name, &value).unwrap();
        }
        Node::open(&config).unwrap()
    }

    /// Starts both members. Returns them, and the indexes of the leader and of the follower.
    fn start(&self) -> ([Option<Node>; 2], usize, usize) {
        let nodes = [0, 1].map(|i| self.open(i));
        nodes.iter().for_each(|node| node.wait_ready(*LIMIT).unwrap());
        let leader = wait_until("a leader", || {
            nodes.iter().position(|node| node.status().cluster.unwrap().role == ClusterRole::Leader)
        });
        (nodes.map(Some), leader, 1 - leader)
    }
}

/// Retries while the cluster is unavailable: a stall can exceed the short request timeout.
fn retry_unavailable<T>(mut request: impl FnMut() -> Result<T>) -> Result<T> {
    wait_until("a response", || match request() {
        Err(error) if error.status() == Status::Unavailable => None,
        result => Some(result),
    })
}

/// Releases locks while there is no quorum, and checks that each release is applied exactly once
/// after quorum is restored.
fn release_without_quorum(release: impl Fn(Grant)) {
    // The TTL must outlast the outage.
    let ttl = *LIMIT;
    let members = TwoMembers { session_ttl_ms: ttl.as_millis() as u64, ..TwoMembers::new() };
    let (mut nodes, leader, other) = members.start();
    let session = nodes[other].as_ref().unwrap().session();
    let options = LockOptions { owner: 1, ttl, ..LockOptions::default() };
    // The shortest lock TTL sets the session's renewal interval.
    let short = LockOptions { ttl: scaled(Duration::from_secs(3)), ..LockOptions::default() };
    let _short_grant =
        retry_unavailable(|| session.acquire(b"often", &short, Some(*LIMIT))).unwrap();
    let [once, twice, again] = ["once", "twice", "twice"].map(|key| {
        retry_unavailable(|| session.acquire(key.as_bytes(), &options, Some(*LIMIT))).unwrap()
    });
    drop(nodes[leader].take());
    release(once);
    // A nested release needs no quorum.
    twice.release().unwrap();
    // This request follows the release, so once it has timed out, the release has too.
    assert_eq!(
        session.try_acquire_token(b"other", &options).unwrap_err().status(),
        Status::Unavailable
    );
    nodes[leader] = Some(members.open(leader));
    nodes[leader].as_ref().unwrap().wait_ready(*LIMIT).unwrap();
    let rival = nodes[leader].as_ref().unwrap().session();
    wait_until("the lock is released", || rival.try_acquire_token(b"once", &options).is_ok());
    // The reentrant lock is still held, and needs one more release.
    let error = retry_unavailable(|| rival.try_acquire_token(b"twice", &options)).unwrap_err();
    assert!(error.status() == Status::Busy && again.is_held(), "{error}");
    // A release that times out is retried.
    assert!(again.release().map_or_else(|e| e.status() == Status::Unavailable, |()| true));
    wait_until("the last release", || rival.try_acquire_token(b"twice", &options).is_ok());
}

#[test]
fn release_on_drop_is_retried() {
    release_without_quorum(drop);
}

#[test]
fn timed_out_release_is_retried() {
    release_without_quorum(|grant| {
        assert_eq!(grant.release().unwrap_err().status(), Status::Unavailable)
    });
}

#[test]
fn release_all_completes_when_quorum_returns() {
    let members = TwoMembers::new();
    let (mut nodes, leader, other) = members.start();
    let session = nodes[other].as_ref().unwrap().session();
    let options = LockOptions { owner: 1, ..LockOptions::default() };
    for key in ["once", "twice", "twice"] {
        retry_unavailable(|| session.acquire_token(key.as_bytes(), &options, Some(*LIMIT)))
            .unwrap();
    }
    drop(nodes[leader].take());
    assert_eq!(session.release_all().unwrap_err().status(), Status::Unavailable);
    nodes[leader] = Some(members.open(leader));
    nodes[leader].as_ref().unwrap().wait_ready(*LIMIT).unwrap();
    let rival = nodes[leader].as_ref().unwrap().session();
    for key in ["once", "twice"] {
        wait_until("the lock is released", || {
            rival.try_acquire_token(key.as_bytes(), &options).is_ok()
        });
    }
}

#[test]
fn lost_lock_is_released_when_quorum_returns() {
    let members = TwoMembers::new();
    let (mut nodes, leader, other) = members.start();
    for (survivor, victim) in [(leader, other), (other, leader)] {
        let session = nodes[survivor].as_ref().unwrap().session();
        let options = LockOptions::default();
        let token =
            retry_unavailable(|| session.acquire_token(b"lost", &options, Some(*LIMIT))).unwrap();
        drop(nodes[victim].take());
        wait_until("the lease expires locally", || !session.is_held(b"lost", token));
        // This request follows the release, so once it has timed out, the release has too.
        assert_eq!(
            session.try_acquire_token(b"other", &LockOptions::default()).unwrap_err().status(),
            Status::Unavailable
        );
        // The ledger clock has barely advanced, so the session is still alive and keeps renewing
        // its grants.
        nodes[victim] = Some(members.open(victim));
        nodes[victim].as_ref().unwrap().wait_ready(*LIMIT).unwrap();
        let rival = nodes[victim].as_ref().unwrap().session();
        wait_until("the lock is released", || {
            rival
                .try_acquire_token(b"lost", &LockOptions::default())
                .is_ok_and(|token| rival.release(b"lost", token).is_ok())
        });
    }
}

#[test]
fn in_doubt_grant_is_released() {
    let members = TwoMembers::new();
    // Without its follower, the leader appends requests to its log but cannot commit them.
    let (mut nodes, leader, other) = members.start();
    // Only the cancellation frees such a grant in time: the session's audit leaves it to expire.
    let options = LockOptions { renew: Renew::Manual, ttl: *LIMIT * 4, ..LockOptions::default() };
    drop(nodes[other].take());
    let session = nodes[leader].as_ref().unwrap().session();
    for (key, timeout) in [(&b"tried"[..], Duration::ZERO), (b"waited for", Duration::from_secs(2))]
    {
        let result = if timeout.is_zero() {
            session.try_acquire_token(key, &options)
        } else {
            session.acquire_token(key, &options, Some(timeout))
        };
        assert_eq!(result.unwrap_err().status(), Status::Unavailable);
    }
    // Restore quorum. The pending requests may now be granted to the session, which is still alive.
    nodes[other] = Some(members.open(other));
    nodes[other].as_ref().unwrap().wait_ready(*LIMIT).unwrap();
    let rival = nodes[other].as_ref().unwrap().session();
    for key in [&b"tried"[..], b"waited for"] {
        wait_until("the lock is released", || rival.try_acquire_token(key, &options).is_ok());
    }
}

#[test]
fn close_stops_handlers_without_waiting_for_quorum() {
    let members = TwoMembers { request_timeout_ms: 600_000, ..TwoMembers::new() };
    let both = [0, 1].map(|i| members.open(i));
    both.iter().for_each(|node| node.wait_ready(*LIMIT).unwrap());
    let [victim, node] = both;
    let orchestrator = node.orchestrator(OrchestratorOptions::default()).unwrap();
    let (started, stop_seen) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let (set_started, set_stop_seen) = (started.clone(), stop_seen.clone());
    let handler = move |task: &TaskContext| {
        set_started.store(true, SeqCst);
        set_stop_seen.store(task.wait_stop(*LIMIT * 2) && task.stop() == Stop::Closing, SeqCst);
        Ok(())
    };
    orchestrator.register("work", Handler::Blocking(Arc::new(handler))).unwrap();
    orchestrator
        .put_json(
            r#"{"id": "s", "scope": "singleton", "lease_ms": 600000, "tasks": [{"kind": "work"}]}"#,
            None,
        )
        .unwrap();
    orchestrator.run_now("s", &RunNow::default()).unwrap();
    wait_until("the run starts", || started.load(SeqCst));
    drop(victim);
    std::thread::scope(|scope| {
        let closing = scope.spawn(|| orchestrator.close(*LIMIT * 10));
        // On its own thread, so that a timeout does not leave `closing` blocked.
        let stopped =
            scope.spawn(|| wait_until("the handler stops", || stop_seen.load(SeqCst))).join();
        // Restore quorum, so that `close` returns even if the test fails.
        let _restarted = members.open(0);
        // A close gives up on a cluster that is gone, so it may not wait for a slow restart.
        if let Err(error) = closing.join().unwrap() {
            assert!(error.message().ends_with("has no recorded result"), "{error}");
        }
        assert!(stopped.is_ok(), "the handler did not stop until quorum was restored");
    });
}

#[test]
fn holder_stops_using_a_lock_whose_transfer_is_in_doubt() {
    let members = TwoMembers { session_ttl_ms: LIMIT.as_millis() as u64, ..TwoMembers::new() };
    let (mut nodes, leader, other) = members.start();
    let session = nodes[other].as_ref().unwrap().session();
    let options = LockOptions { ttl: *LIMIT, ..LockOptions::default() };
    let token = retry_unavailable(|| session.acquire_token(b"k", &options, Some(*LIMIT))).unwrap();
    drop(nodes[leader].take());
    assert_eq!(session.hand_over(b"k", token, "n9").unwrap_err().status(), Status::Unavailable);
    assert!(!session.is_held(b"k", token));
    nodes[leader] = Some(members.open(leader));
    nodes[leader].as_ref().unwrap().wait_ready(*LIMIT).unwrap();
    let rival = nodes[leader].as_ref().unwrap().session();
    wait_until("the lock is released", || rival.try_acquire_token(b"k", &options).is_ok());
}
