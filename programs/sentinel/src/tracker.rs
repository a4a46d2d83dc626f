//! Follows the cluster's groups, and publishes each change.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tenure::base::Status;
use tenure::replication::{GroupStatus, Groups, Shards, SurveyedGroup};
use tokio::sync::{broadcast, watch};

use crate::topology::{Announcer, Event, Group, Topology, View};

/// The groups are read this often without a notification. That detects an outage, and changes in
/// the replicas' positions.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum time between reads, which limits the load on a cluster whose groups change constantly.
const READ_PAUSE: Duration = Duration::from_millis(10);

pub struct Tracker {
    pub groups: Groups,
    /// Notifies of changes to the replication table.
    pub shards: Shards,
    pub view: watch::Sender<Arc<View>>,
    pub events: broadcast::Sender<Arc<[Event]>>,
}

impl Tracker {
    /// Runs until the node is closed.
    pub fn run(&self) {
        let (mut is_failing, mut announcer) = (false, Announcer::default());
        loop {
            let version = self.shards.routing_version();
            let old = Arc::clone(&self.view.borrow());
            match self.groups.list() {
                Ok(groups) => {
                    if std::mem::take(&mut is_failing) {
                        tracing::info!("the cluster is available again");
                    }
                    let update = |status: &GroupStatus| {
                        (status.name.clone(), old.group(&status.name).updated(status))
                    };
                    self.publish(&mut announcer, &old, groups.iter().map(update).collect(), None);
                }
                Err(error) if error.status() == Status::Closed => return,
                Err(error) => {
                    if !std::mem::replace(&mut is_failing, true) {
                        tracing::warn!("cannot read the groups: {}; retrying", error.message());
                    }
                    let groups = self.groups.survey().unwrap_or_default();
                    let update = |SurveyedGroup { last_known, serving }: SurveyedGroup| {
                        // An earlier survey may have learned more than the ledger's copy has.
                        let known = old.group(&last_known.name);
                        let is_newer = known.epoch > last_known.epoch.unwrap_or(0);
                        let group =
                            if is_newer { known.clone() } else { known.updated(&last_known) };
                        (last_known.name, group.confirmed(serving.as_ref()))
                    };
                    let outage = Some(error.message().to_owned());
                    self.publish(
                        &mut announcer,
                        &old,
                        groups.into_iter().map(update).collect(),
                        outage,
                    );
                }
            }
            // If the wait fails, so does the next read, which reports the error.
            let waited = self.shards.wait_routing(version, POLL_INTERVAL);
            std::thread::sleep(if waited.is_ok() { READ_PAUSE } else { POLL_INTERVAL });
        }
    }

    fn publish(
        &self,
        announcer: &mut Announcer,
        old: &View,
        topology: Topology,
        outage: Option<String>,
    ) {
        let now = Instant::now();
        let date = |(name, group): (String, Group)| {
            let group = group.dated(old.group(&name), now);
            (name, group)
        };
        let topology: Topology = topology.into_iter().map(date).collect();
        for (name, group) in &topology {
            log_change(name, old.group(name), group);
        }
        let events = announcer.events(old, &topology);
        // A client reacts to an event with a query, so the view must change first.
        self.view.send_replace(Arc::new(View { topology: Some(topology), outage }));
        if !events.is_empty() {
            // This fails only if there is no subscriber.
            let _ = self.events.send(events.into());
        }
    }
}

fn log_change(name: &str, old: &Group, new: &Group) {
    for node in new.unlisted.iter().filter(|node| !old.unlisted.contains(node)) {
        tracing::warn!(
            "cannot list server {node} of group {name}: its address is not HOST:PORT; set the \
             server option `address`"
        );
    }
    let state = |group: &Group| {
        group.primary.as_ref().map(|primary| (primary.address.clone(), primary.is_down))
    };
    match new.primary.as_ref().filter(|_| state(new) != state(old)) {
        Some(primary) if primary.is_down => tracing::info!("group {name}: no primary"),
        Some(primary) => {
            tracing::info!("group {name}: primary {} at {}", primary.node, primary.address);
        }
        None => {}
    }
}
