//! Bootstrap from seeds that do not list the initial members, such as one DNS name for all nodes.
//!
//! As in Consul, the setting `bootstrap_expect` gives the minimum number of initial members. That
//! number alone is not enough. DNS may give each node a different subset of the records, more nodes
//! may start than expected, and some nodes may already belong to a cluster.
//!
//! Each node without a log keeps a set of *candidates*: itself, and every node with which it has
//! exchanged a [`PeerRequest::Discover`]. It repeatedly queries all seeds and candidates for their
//! sets, and initializes Raft with its own set as the membership only if:
//!
//! 1. every seed and every candidate has responded, and none of them has a log or has lost one;
//! 2. every candidate has reported the same set, of at least `bootstrap_expect` nodes; and
//! 3. its own name sorts first in that set.
//!
//! No node takes part in two bootstraps. Suppose that node X bootstraps with the set S, node Y
//! bootstraps with the set T, and some node is in both sets. By rule 2, that node has reported both
//! S and T. A node's set only grows, so one set contains the other; assume that T contains S. If S
//! equals T, then X and Y are the same node by rule 3. Otherwise T is larger than S and includes X,
//! so by rule 2 X has reported T to Y. That is impossible: before X bootstrapped, its set was no
//! larger than S, and afterwards X reports that it has a log instead of a set.
//!
//! There are two exceptions to the rule that a set only grows. A node forgets its set when it
//! restarts. It also drops a candidate that is unreachable for [`CANDIDATE_TTL`], so that a deleted
//! machine cannot block the bootstrap forever. A second cluster can thus form only from
//! `bootstrap_expect` nodes that have no log and are isolated: their seeds list no outside node,
//! and they have had no recent contact with an outside node. No protocol can tell such nodes from a
//! new cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::PROBE_TIMEOUT;
use super::seeds::{self, ATTEMPT_INTERVAL};
use crate::base::sync::lock;
use crate::base::{CollectTree, Result, Status};
use crate::consensus::core::MemberCore;
use crate::consensus::errors::{fatal, unavailable};
use crate::consensus::runtime::now;
use crate::consensus::transport::wire::{
    MessageLane, PeerRequest, PeerResponse, SenderIdentity, raft_id_of,
};
use crate::consensus::types::{MEMBERS_MAX, MemberIdentity};

/// A candidate is forgotten after this long without contact.
const CANDIDATE_TTL: Duration = Duration::from_secs(30);

/// The nodes with which this node may bootstrap a cluster.
#[derive(Default)]
pub(crate) struct Candidates {
    /// The other candidates by disk ID, each with the time of the last contact.
    others: Mutex<BTreeMap<u128, (MemberIdentity, Instant)>>,
    /// Set when this node decides to bootstrap, which is slightly before it has a log.
    is_bootstrapping: AtomicBool,
}

/// One node's response to [`PeerRequest::Discover`].
struct Report {
    from: MemberIdentity,
    candidates: Vec<MemberIdentity>,
}

fn add_candidate(core: &MemberCore, node: &SenderIdentity) {
    let (mut others, disk_id) = (lock(&core.candidates.others), node.instance.disk_id);
    let has_capacity = others.len() + 1 < MEMBERS_MAX || others.contains_key(&disk_id);
    if disk_id != core.options.disk_id && has_capacity {
        others.insert(disk_id, (node.member(), now()));
    }
}

/// Returns the candidates, including this node, sorted by name.
fn candidates(core: &MemberCore) -> Vec<MemberIdentity> {
    let others = lock(&core.candidates.others);
    let mut all: Vec<_> = others.values().map(|(node, _)| node.clone()).collect();
    all.push(core.me.member());
    all.sort();
    all
}

/// Handles [`PeerRequest::Discover`].
pub(crate) async fn respond(core: &MemberCore, sender: &SenderIdentity) -> Result<PeerResponse> {
    let has_log = core.raft()?.is_initialized().await.map_err(fatal)?;
    if has_log || core.candidates.is_bootstrapping.load(Relaxed) {
        return Ok(PeerResponse::Bootstrapped);
    }
    if let Some(blocker) = core.shared.observer.bootstrap_blocker() {
        return Err(unavailable(format!("node {}: {}", core.options.name, blocker.message())));
    }
    add_candidate(core, sender);
    let expect = core.options.bootstrap_expect as u64;
    Ok(PeerResponse::Candidates { expect, candidates: candidates(core) })
}

/// Tries to bootstrap a cluster until this node is a member. See the module documentation.
pub(crate) async fn bootstrap(core: Arc<MemberCore>) {
    while core.check_running().is_ok() && core.member(core.raft_id).is_none() {
        let reason = match core.shared.observer.bootstrap_blocker() {
            Some(blocker) => blocker.message().to_owned(),
            None => match try_bootstrap(&core).await {
                Ok(()) => return,
                Err(error) => format!("cannot bootstrap a cluster yet: {}", error.message()),
            },
        };
        core.report_wait(reason);
        tokio::time::sleep(ATTEMPT_INTERVAL).await;
    }
}

async fn try_bootstrap(core: &Arc<MemberCore>) -> Result<()> {
    let reports = collect_reports(core).await?;
    // Nothing may be awaited from here until `is_bootstrapping` is set. Otherwise another task
    // could add a candidate after the check.
    let candidates = candidates(core);
    check_candidates(core, &candidates, &reports)?;
    core.candidates.is_bootstrapping.store(true, Relaxed);
    let members: BTreeMap<u64, MemberIdentity> =
        candidates.into_iter().map(|node| (raft_id_of(node.disk_id), node)).collect_tree();
    core.raft()?.initialize(members).await.map_err(|e| unavailable(e.to_string()))
}

/// Queries the seeds. Then queries each candidate of this node or of a seed, at the candidate's
/// advertised address. Succeeds only if all these nodes respond and are ready to bootstrap.
async fn collect_reports(core: &Arc<MemberCore>) -> Result<Vec<Report>> {
    let mut from_seeds = Vec::new();
    for seed in seeds::resolve(core).await {
        match seed {
            Ok(records) => from_seeds.extend(query_seed(core, records).await),
            Err(error) => from_seeds.push(Err(error)),
        }
    }
    let reported = from_seeds.iter().flatten().flat_map(|report| report.candidates.clone());
    let mut addresses: BTreeMap<u128, String> =
        reported.chain(candidates(core)).map(|node| (node.disk_id, node.address)).collect_tree();
    addresses.remove(&core.options.disk_id);
    let reports = join_all(addresses.into_values().map(|address| query(core, address))).await;
    lock(&core.candidates.others).retain(|_, (_, contact)| contact.elapsed() < CANDIDATE_TTL);
    from_seeds.into_iter().try_for_each(|report| report.map(drop))?;
    reports.into_iter().collect()
}

/// Queries all addresses of one seed.
///
/// A dual-stack name lists each node twice, but nodes usually listen on one address family only. So
/// if there are responses in just one family, connection failures in the other family are ignored.
async fn query_seed(core: &Arc<MemberCore>, records: Vec<String>) -> Vec<Result<Report>> {
    let (ipv6, ipv4): (Vec<_>, Vec<_>) = records.into_iter().partition(|at| at.starts_with('['));
    let query_all = |family: Vec<String>| join_all(family.into_iter().map(|at| query(core, at)));
    let (mut ipv6, mut ipv4) = tokio::join!(query_all(ipv6), query_all(ipv4));
    let is_unused = |family: &[Result<Report>]| {
        family.iter().all(|report| report.as_ref().is_err_and(|e| e.status() == Status::Io))
    };
    match (is_unused(&ipv6), is_unused(&ipv4)) {
        (true, false) => ipv6.clear(),
        (false, true) => ipv4.clear(),
        _ => {}
    }
    ipv4.into_iter().chain(ipv6).collect()
}

async fn query(core: &Arc<MemberCore>, address: String) -> Result<Report> {
    let (to, request) = (MemberIdentity::at(address), PeerRequest::Discover);
    let (sender, response) = core
        .send_request_unverified(&to, MessageLane::Control, &request, &[], PROBE_TIMEOUT)
        .await?;
    // A node that has a log becomes a candidate too. Every candidate is queried, so that node then
    // prevents a bootstrap even if it disappears from DNS.
    add_candidate(core, &sender);
    let (name, own_expect) = (&sender.name, core.options.bootstrap_expect as u64);
    match response {
        PeerResponse::Candidates { expect, candidates } if expect == own_expect => {
            Ok(Report { from: sender.member(), candidates })
        }
        PeerResponse::Candidates { expect, .. } => Err(unavailable(format!(
            "`bootstrap_expect` is {expect} on node {name}, but {own_expect} on this node; use \
             the same value on all nodes"
        ))),
        _ => Err(unavailable(format!(
            "node {name} already belongs to a cluster; waiting for its leader to admit this node"
        ))),
    }
}

/// Checks rules 2 and 3 of the module documentation.
fn check_candidates(
    core: &MemberCore,
    candidates: &[MemberIdentity],
    reports: &[Report],
) -> Result<()> {
    let expect = core.options.bootstrap_expect;
    if candidates.len() < expect {
        let names: Vec<&str> = candidates.iter().map(|node| node.name.as_str()).collect();
        return Err(unavailable(format!(
            "found {} of the {expect} nodes that `bootstrap_expect` requires ({}); start the \
             others, and check that `seeds` resolves to their addresses",
            names.len(),
            names.join(", ")
        )));
    }
    if let Some([one, other]) = candidates.windows(2).find(|pair| pair[0].name == pair[1].name) {
        return Err(unavailable(format!(
            "the nodes at {} and {} are both named {}; give each node its own `node_id`",
            one.address, other.address, one.name
        )));
    }
    let disk_ids = |nodes: &[MemberIdentity]| -> BTreeSet<u128> {
        nodes.iter().map(|node| node.disk_id).collect_tree()
    };
    let agrees = |node: &MemberIdentity| {
        reports.iter().any(|report| {
            report.from.disk_id == node.disk_id
                && disk_ids(&report.candidates) == disk_ids(candidates)
        })
    };
    let is_other = |node: &&MemberIdentity| node.disk_id != core.options.disk_id;
    if let Some(node) = candidates.iter().filter(is_other).find(|node| !agrees(node)) {
        return Err(unavailable(format!(
            "node {} has not found the same nodes as this node; check that all nodes can reach \
             each other",
            node.name
        )));
    }
    match candidates.first().filter(is_other) {
        Some(first) => {
            Err(unavailable(format!("waiting for node {} to perform the bootstrap", first.name)))
        }
        None => Ok(()),
    }
}
