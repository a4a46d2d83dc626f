//! Per-client quotas for the tables of the ledger's components.
//!
//! # Problem
//!
//! Each table has a limit that all clients share. Most rows, such as catalog objects, outlive the
//! session that created them, so the session table cannot tell how much a client uses.
//!
//! # Protocol
//!
//! The member that admits a client's operation attaches a [`Caller`] to the operation. An *item* is
//! a row in a component's table. Before a component adds or resizes an item, it *charges* the item
//! to that caller. The component rejects the operation if the charge would exceed the caller's
//! quota. Removing the item releases the charge. The members' own operations have no caller, and
//! their items are not charged.
//!
//! The ledger also adds items by itself, such as the run for a tick. Those are charged to the
//! *payer* of the item that causes them, such as the schedule.
//!
//! # Why it is safe
//!
//! The caller and its quota are part of the log entry, so all members reach the same decision, even
//! if their `acl_file` settings differ. The check uses the state to which the operation is applied.
//! A client thus cannot exceed its quota by pipelining requests or by spreading them over several
//! members.

use std::collections::BTreeMap;

use super::super::catalog::{CATALOG_MAX, HOST_KINDS_MAX, HOSTS_MAX};
use super::super::claims::JOBS_MAX;
use super::super::component::ComponentContext;
use super::super::gates::{CAMPAIGNS_MAX, RECORDS_MAX};
use super::super::issued_leases::LEASES_MAX;
use super::super::rejection::Rejection;
use super::super::schedules::{
    BUDGET_NAMES_MAX, DEFINITION_BYTES_MAX, RECORD_BYTES_MAX, SCHEDULES_MAX, WORKER_BYTES_MAX,
    WORKERS_MAX,
};
use super::op::Caller;
use super::quotas::quota_of;
use crate::base::codec;
use crate::base::tagged::{Decode, Encode};
use crate::base::{FeatureLevel, Key, SessionId};

/// The first feature level at which checkpoints, scheduled runs and the records of schedules count
/// against a client's quota.
pub(in crate::ledger) const FULL_QUOTAS_LEVEL: FeatureLevel = FeatureLevel(3);
/// Stands for the members and the anonymous clients. No client has this name.
const NOBODY: &str = "";

/// A resource with one limit for all clients together. Each client's quota is a percentage of that
/// limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
// A `Rejection`, which is positional, names the resource.
#[derive(codec::Encode, codec::Decode)]
pub enum Resource {
    /// The number of jobs with a recent claim.
    #[n(0)]
    Jobs,
    /// The number of granter-issued leases.
    #[n(1)]
    IssuedLeases,
    /// The number of gates that are registered as candidates for a lease.
    #[n(2)]
    Campaigns,
    /// The number of handover records.
    #[n(3)]
    HandoverRecords,
    /// The number of schedules.
    #[n(4)]
    Schedules,
    /// The total size of schedules and their runs.
    #[n(5)]
    ScheduleBytes,
    /// The number of budgets.
    #[n(6)]
    Budgets,
    /// The total size of the catalog's objects.
    #[n(7)]
    CatalogBytes,
    /// The number of object kinds in the catalog.
    #[n(8)]
    CatalogKinds,
    /// The number of catalog hosts.
    #[n(9)]
    CatalogHosts,
    /// The number of sessions that are workers or report their clocks.
    #[n(10)]
    Workers,
    /// The total size of the workers' task kinds and labels.
    #[n(11)]
    WorkerBytes,
    /// The total size of the checkpoints of active runs.
    #[n(12)]
    CheckpointBytes,
    /// The total size of what schedules record about their targets, tasks and waiting ticks.
    #[n(13)]
    RecordBytes,
}

impl Resource {
    /// Returns the resource's name in error messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Resource::Jobs => "jobs",
            Resource::IssuedLeases => "issued leases",
            Resource::Campaigns => "gate campaigns",
            Resource::HandoverRecords => "handover records",
            Resource::Schedules => "schedules",
            Resource::ScheduleBytes => "bytes in schedules and runs",
            Resource::Budgets => "budgets",
            Resource::CatalogBytes => "bytes in the catalog",
            Resource::CatalogKinds => "catalog kinds",
            Resource::CatalogHosts => "catalog hosts",
            Resource::Workers => "workers",
            Resource::WorkerBytes => "bytes in the task kinds and labels of workers",
            Resource::CheckpointBytes => "bytes in checkpoints",
            Resource::RecordBytes => "bytes in the records of schedules",
        }
    }

    /// Returns whether only the charges tell how much of the resource is in use. Every item is then
    /// charged, if only to [`NOBODY`].
    fn is_always_charged(self) -> bool {
        matches!(self, Resource::CheckpointBytes | Resource::RecordBytes)
    }

    /// Returns the limit for all clients together.
    pub(super) fn limit(self) -> u64 {
        match self {
            Resource::Jobs => JOBS_MAX,
            Resource::IssuedLeases => LEASES_MAX,
            Resource::Campaigns => CAMPAIGNS_MAX,
            Resource::HandoverRecords => RECORDS_MAX,
            Resource::Schedules => SCHEDULES_MAX,
            Resource::ScheduleBytes | Resource::CheckpointBytes => DEFINITION_BYTES_MAX,
            Resource::RecordBytes => RECORD_BYTES_MAX,
            Resource::Budgets => BUDGET_NAMES_MAX,
            Resource::CatalogBytes => CATALOG_MAX,
            Resource::CatalogKinds => HOST_KINDS_MAX as u64,
            Resource::CatalogHosts => HOSTS_MAX as u64,
            Resource::Workers => WORKERS_MAX as u64,
            Resource::WorkerBytes => WORKER_BYTES_MAX,
        }
    }
}

/// A row in a component's table that uses a [`Resource`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Item {
    #[n(0)]
    Job(#[n(0)] Key),
    #[n(1)]
    IssuedLease(#[n(0)] Key),
    #[n(2)]
    Campaign(#[n(0)] Key, #[n(1)] SessionId),
    #[n(3)]
    HandoverRecord(#[n(0)] Key),
    #[n(4)]
    Schedule(#[n(0)] String),
    #[n(5)]
    ScheduleDefinition(#[n(0)] String),
    #[n(6)]
    Run(#[n(0)] u64),
    #[n(7)]
    Budget(#[n(0)] String),
    #[n(8)]
    CatalogObject(#[n(0)] u64),
    #[n(9)]
    CatalogKind(#[n(0)] Box<str>),
    #[n(10)]
    CatalogHost(#[n(0)] SessionId),
    #[n(11)]
    ScheduleTargets(#[n(0)] String),
    #[n(12)]
    Worker(#[n(0)] SessionId),
    #[n(13)]
    WorkerSpec(#[n(0)] SessionId),
    #[n(14)]
    Checkpoints(#[n(0)] u64),
    #[n(15)]
    ScheduleRecords(#[n(0)] String),
}

impl Item {
    fn resource(&self) -> Resource {
        match self {
            Item::Job(_) => Resource::Jobs,
            Item::IssuedLease(_) => Resource::IssuedLeases,
            Item::Campaign(..) => Resource::Campaigns,
            Item::HandoverRecord(_) => Resource::HandoverRecords,
            Item::Schedule(_) => Resource::Schedules,
            Item::ScheduleDefinition(_) | Item::ScheduleTargets(_) | Item::Run(_) => {
                Resource::ScheduleBytes
            }
            Item::Budget(_) => Resource::Budgets,
            Item::CatalogObject(_) => Resource::CatalogBytes,
            Item::CatalogKind(_) => Resource::CatalogKinds,
            Item::CatalogHost(_) => Resource::CatalogHosts,
            Item::Worker(_) => Resource::Workers,
            Item::WorkerSpec(_) => Resource::WorkerBytes,
            Item::Checkpoints(_) => Resource::CheckpointBytes,
            Item::ScheduleRecords(_) => Resource::RecordBytes,
        }
    }
}

/// Maps each item to the amount of its resource that the item uses after an operation. A removed
/// item maps to 0.
pub(in crate::ledger) type Amounts = BTreeMap<Item, u64>;

/// The client that an item is charged to, and the amount.
#[derive(Clone, Debug, Encode, Decode)]
pub struct Charge {
    #[n(0)]
    client: String,
    #[n(1)]
    amount: u64,
}

/// The charged items, and each client's totals.
#[derive(Debug, Default)]
pub(super) struct Charges {
    pub(super) by_item: BTreeMap<Item, Charge>,
    /// Derived from `by_item`.
    totals: BTreeMap<(String, Resource), u64>,
    /// The sums of `totals` over all clients.
    sums: BTreeMap<Resource, u64>,
}

impl Charges {
    pub(super) fn insert(&mut self, item: Item, charge: Charge) {
        self.remove(&item);
        *self.totals.entry((charge.client.clone(), item.resource())).or_default() += charge.amount;
        *self.sums.entry(item.resource()).or_default() += charge.amount;
        self.by_item.insert(item, charge);
    }

    pub(super) fn set(&mut self, item: Item, client: Option<&str>, amount: u64) {
        let client = client.or(item.resource().is_always_charged().then_some(NOBODY));
        match client.filter(|_| amount != 0) {
            Some(client) => self.insert(item, Charge { client: client.to_owned(), amount }),
            None => self.remove(&item),
        }
    }

    fn payer(&self, item: &Item) -> Option<&str> {
        self.by_item.get(item).map(|charge| charge.client.as_str())
    }

    pub(super) fn used(&self, client: &str, resource: Resource) -> u64 {
        self.totals.get(&(client.to_owned(), resource)).copied().unwrap_or(0)
    }

    fn remove(&mut self, item: &Item) {
        let Some(Charge { client, amount }) = self.by_item.remove(item) else { return };
        *self.sums.entry(item.resource()).or_default() -= amount;
        let account = (client, item.resource());
        match self.totals.get_mut(&account) {
            Some(total) if *total > amount => *total -= amount,
            _ => _ = self.totals.remove(&account),
        }
    }

    fn check(&self, client: &str, percent: u32, amounts: &Amounts) -> Result<(), Rejection> {
        // For each resource, sum the client's charges for these items before and after the
        // operation.
        let mut changes: BTreeMap<Resource, (u64, u64)> = BTreeMap::new();
        for (item, amount) in amounts {
            let own = self.by_item.get(item).filter(|charge| charge.client == client);
            let (before, after) = changes.entry(item.resource()).or_default();
            *before += own.map_or(0, |charge| charge.amount);
            *after += amount;
        }
        // Only growth is checked, so a client whose quota was lowered can still shrink its usage.
        for (resource, (before, after)) in changes {
            let used = self.used(client, resource);
            let quota = quota_of(resource.limit(), percent);
            if after > before && used + (after - before) > quota {
                return Err(Rejection::Quota { resource, used });
            }
        }
        Ok(())
    }
}

impl ComponentContext<'_> {
    /// Checks that the caller's quota allows these amounts.
    ///
    /// # Errors
    /// [`Rejection::Quota`].
    pub(in crate::ledger) fn check_quota(&self, amounts: &Amounts) -> Result<(), Rejection> {
        let Some(Caller { name: Some(client), quota_percent, .. }) = self.caller else {
            return Ok(());
        };
        self.peers.acl().charges.check(client, *quota_percent, amounts)
    }

    /// Charges amounts that have passed [`ComponentContext::check_quota`]. An item that was charged
    /// to another client is now charged to the caller.
    pub(in crate::ledger) fn record_charges(&mut self, amounts: Amounts) {
        let client = self.caller.and_then(|caller| caller.name.as_deref());
        let charges = &mut self.peers.acl_mut().charges;
        for (item, amount) in amounts {
            charges.set(item, client, amount);
        }
    }

    /// Charges an item to the payer of its `cause`, whatever that client's quota.
    pub(in crate::ledger) fn charge_payer(&mut self, cause: &Item, item: Item, amount: u64) {
        let charges = &mut self.peers.acl_mut().charges;
        let client = charges.payer(cause).map(str::to_owned);
        charges.set(item, client.as_deref(), amount);
    }

    /// Returns whether the payer of `cause`, if there is one, may use `more` of a resource.
    pub(in crate::ledger) fn payer_has_room(
        &self,
        cause: &Item,
        resource: Resource,
        more: u64,
    ) -> bool {
        let acl = self.peers.acl();
        acl.charges.payer(cause).is_none_or(|client| {
            let quota = quota_of(resource.limit(), acl.quota(client, self.common.level));
            acl.charges.used(client, resource) + more <= quota
        })
    }

    /// Returns whether the limit for all clients together allows an item to have this amount.
    pub(in crate::ledger) fn limit_allows(&self, item: &Item, amount: u64) -> bool {
        let (charges, resource) = (&self.peers.acl().charges, item.resource());
        debug_assert!(resource.is_always_charged(), "the sum covers every item");
        let before = charges.by_item.get(item).map_or(0, |charge| charge.amount);
        let sum = charges.sums.get(&resource).copied().unwrap_or(0);
        amount <= before || sum - before + amount <= resource.limit()
    }

    /// Charges one item to the caller, if the caller's quota allows the charge.
    ///
    /// # Errors
    /// [`Rejection::Quota`].
    pub(in crate::ledger) fn charge(&mut self, item: Item, amount: u64) -> Result<(), Rejection> {
        let amounts = Amounts::from([(item, amount)]);
        self.check_quota(&amounts)?;
        self.record_charges(amounts);
        Ok(())
    }

    /// Changes an item's amount, if the quota of the client that it is charged to allows that.
    /// The caller may be another client, or the ledger itself.
    ///
    /// # Errors
    /// [`Rejection::Quota`].
    pub(in crate::ledger) fn resize_charge(
        &mut self,
        item: Item,
        amount: u64,
    ) -> Result<(), Rejection> {
        let acl = self.peers.acl_mut();
        let Some(client) = acl.charges.by_item.get(&item).map(|charge| charge.client.clone())
        else {
            return Ok(());
        };
        let amounts = Amounts::from([(item.clone(), amount)]);
        acl.charges.check(&client, acl.quota(&client, self.common.level), &amounts)?;
        acl.charges.insert(item, Charge { client, amount });
        Ok(())
    }

    /// Releases the charge for an item, if there is one.
    pub(in crate::ledger) fn release_charge(&mut self, item: &Item) {
        self.peers.acl_mut().charges.remove(item);
    }
}
