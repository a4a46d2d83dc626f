//! Tests that a host checks every change, wherever the change originates.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use super::{CatalogCluster, SchemaStore, commit, create, node_with, options, stored};
use crate::base::SessionId;
use crate::catalog::*;
use crate::ledger::Request;
use crate::ledger::catalog::CatalogOp;
use crate::node::change_check;
use crate::waiting::{LIMIT, scaled_ms, wait_until};

/// A host whose check rejects objects named `bad` and hangs on objects named `slow`.
#[derive(Default)]
struct CheckingHost {
    store: SchemaStore,
    checks: AtomicU32,
}

impl SchemaHost for CheckingHost {
    fn apply_batch(&self, batch: &CatalogBatch) -> Result<()> {
        self.store.apply_batch(batch)
    }

    fn has_check(&self) -> bool {
        true
    }

    fn check_batch(&self, steps: &[CatalogStep]) -> Result<()> {
        self.checks.fetch_add(1, SeqCst);
        match steps[0].name().name.as_str() {
            "bad" => Err(Error::new(Status::Conflict, "größer als erlaubt: 5 > 4")),
            "slow" => {
                // Blocks, because nothing is ever sent.
                let (_sender, receiver) = mpsc::channel::<()>();
                let _ = receiver.recv_timeout(*LIMIT * 10);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

fn assert_rejected(change: CatalogChange) {
    let rejected = commit(change, [create("bad", b"")], *LIMIT).unwrap_err();
    assert_eq!(rejected.status(), Status::Conflict, "{rejected}");
    assert_eq!(rejected.message(), "größer als erlaubt: 5 > 4");
}

#[test]
fn one_host_checks_changes_from_all_nodes() {
    let cluster = CatalogCluster::start();
    let (nodes, catalogs) = (&cluster.nodes, &cluster.catalogs);
    commit(nodes[0].catalog_change().unwrap(), [create("bad", b"")], *LIMIT).unwrap();
    let drop_step = CatalogStep::Drop {
        name: ObjectName::new("collection", "bad"),
        cascade: false,
        if_exists: false,
    };
    commit(nodes[0].catalog_change().unwrap(), [drop_step], *LIMIT).unwrap();

    catalogs[1].close(*LIMIT).unwrap();
    let host = Arc::new(CheckingHost::default());
    let checking = nodes[1].catalog_open(&options(None), host.clone()).unwrap();
    nodes.iter().for_each(|node| assert_rejected(node.catalog_change().unwrap()));
    [&catalogs[0], &catalogs[3], &checking]
        .iter()
        .for_each(|catalog| assert_rejected(catalog.change()));
    assert!(stored(&nodes[0]).objects.is_empty());

    // A retry of a committed change returns the same result and is not checked again.
    for node in nodes {
        let mut change = node.catalog_change().unwrap();
        change.add(create(node.id().as_str(), b"")).unwrap();
        let done = change.commit(*LIMIT).unwrap();
        let checks = host.checks.load(SeqCst);
        assert_eq!(change.commit(*LIMIT).unwrap(), done);
        assert_eq!(host.checks.load(SeqCst), checks);
    }
    checking.close(*LIMIT).unwrap();
    commit(nodes[2].catalog_change().unwrap(), [create("bad", b"")], *LIMIT).unwrap();
}

#[test]
fn hung_check_does_not_block_other_changes() {
    let node = node_with(&[("request_timeout_ms", &scaled_ms(300).to_string())]);
    let host = Arc::new(CheckingHost::default());
    let catalog = node.catalog_open(&options(None), host.clone()).unwrap();
    let timed_out =
        commit(node.catalog_change().unwrap(), [create("slow", b"")], *LIMIT).unwrap_err();
    assert_eq!(timed_out.status(), Status::Unavailable, "{timed_out}");
    // Other changes are checked on the remaining threads.
    wait_until("another change", || {
        commit(node.catalog_change().unwrap(), [create("quick", b"")], *LIMIT).ok()
    });
    wait_until("a rejection", || {
        let rejected = commit(node.catalog_change().unwrap(), [create("bad", b"")], *LIMIT);
        rejected.err().filter(|error| error.status() == Status::Conflict)
    });
    let is_reported = || node.report().hung_checks == ["collection \"slow\""];
    wait_until("only the slow check to be reported as hung", is_reported);
    // The hung change is not checked again, because a second check would hang and occupy another
    // thread.
    let checks = host.checks.load(SeqCst);
    let again = commit(node.catalog_change().unwrap(), [create("slow", b"")], *LIMIT).unwrap_err();
    assert!(again.message().contains("an earlier check of the same change is hung"), "{again}");
    assert_eq!(host.checks.load(SeqCst), checks);
    assert!(is_reported());
    catalog.close(Duration::from_millis(10)).unwrap();
    assert_eq!(stored(&node).objects.len(), 1);
}

#[test]
fn change_fails_if_no_time_is_left_to_call_a_checker() {
    let node = node_with(&[]);
    let op = CatalogOp::Commit { id: 5, steps: vec![create("c", b"")], seed: 1 };
    let change = Request { session: SessionId(0), seq: 0, op: op.into() };
    let error =
        change_check::check_on_member(&node.0.context, "b", &change, Duration::ZERO).unwrap_err();
    assert!(error.message().contains("timed out before"), "{error}");
}
