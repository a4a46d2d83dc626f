//! Model of how the host copies shards during a migration. The source group's primary sends batches
//! to the primary of the target (destination) group.
//!
//! A copy is incremental: the target writes only the shards that have changed since the previous
//! batch. If the target loses data during the copy, later batches therefore do not restore that
//! data.

use super::cluster::Cluster;
use super::host::{HostParams, HostRole, ShardData, failure};
use super::process::Pid;
use super::tree::EntryId;
use super::writers::Effect;
use crate::base::{Status, Token};
use crate::replication::{CallResult, CopyProgress, ShardCopy, WriteKind};

/// A copy target is considered unreachable after this long without a response.
const UNREACHABLE_AFTER_US: u64 = 700_000;
/// Size of each shard copy.
const COPY_BYTES: u64 = 50_000_000;
/// Minimum interval between the batches that `copy_finish` sends.
const FINISH_INTERVAL_US: u64 = 10_000;

/// Source-side state of a shard copy.
#[derive(Debug)]
pub struct CopyJob {
    pub copy: ShardCopy,
    params: HostParams,
    started_us: u64,
    sent_us: u64,
    /// Source log offset up to which the target has confirmed all data.
    confirmed: Option<u64>,
    /// Send time of the oldest unconfirmed batch.
    oldest_unconfirmed_us: Option<u64>,
}

/// The latest batch that the target has admitted for one migration.
#[derive(Clone, Copy, Debug)]
pub struct ImportedBatch {
    source_epoch: Token,
    pub target_epoch: Token,
    number: u64,
    data: ShardData,
}

/// The target's confirmation that a batch is replicated, and would survive a failover of the target
/// group.
#[derive(Clone, Copy, Debug)]
pub struct BatchReceipt {
    id: u64,
    source: Pid,
    /// The epochs of the source and of the target.
    epochs: (Token, Token),
    offset: u64,
}

impl Cluster {
    fn copy_job(&mut self, pid: Pid, id: u64) -> Option<&mut CopyJob> {
        self.process_mut(pid)?.copies.get_mut(&id)
    }

    pub fn begin_copy(&mut self, pid: Pid, copy: ShardCopy) {
        let (id, started_us, params) = (copy.id, self.now_us, self.host_params);
        let (confirmed, oldest_unconfirmed_us) = (None, None);
        let job =
            CopyJob { copy, params, started_us, sent_us: 0, confirmed, oldest_unconfirmed_us };
        self.process_mut(pid).unwrap().copies.insert(id, job);
        self.send_batches(pid, id, started_us);
    }

    pub fn poll_copy(&mut self, pid: Pid, id: u64) -> CallResult {
        let now_us = self.now_us;
        let Some(job) = self.copy_job(pid, id) else { return failure(Status::Misuse) };
        let part_us = u128::from((now_us - job.started_us).min(job.params.copy_us));
        let copied = (u128::from(COPY_BYTES) * part_us / u128::from(job.params.copy_us)) as u64;
        let silent_us = now_us - job.oldest_unconfirmed_us.unwrap_or(now_us);
        CallResult::Copy(CopyProgress {
            copied,
            total: COPY_BYTES,
            offset: job.confirmed.filter(|_| copied == COPY_BYTES),
            reachable: silent_us < UNREACHABLE_AFTER_US + job.params.copy_lag_us,
        })
    }

    pub fn finish_copy(&mut self, pid: Pid, id: u64, offset: u64) -> CallResult {
        let now_us = self.now_us;
        let Some(job) = self.copy_job(pid, id) else { return failure(Status::Misuse) };
        if job.confirmed >= Some(offset) {
            return CallResult::Done;
        }
        if now_us >= job.sent_us + FINISH_INTERVAL_US {
            self.send_batch(pid, id);
        }
        failure(Status::Again)
    }

    /// Sends batches periodically until the copy that started at `started_us` stops.
    fn send_batches(&mut self, pid: Pid, id: u64, started_us: u64) {
        if self.copy_job(pid, id).is_some_and(|job| job.started_us == started_us) {
            self.send_batch(pid, id);
            self.schedule_on(pid, self.host_params.batch_us, move |c| {
                c.send_batches(pid, id, started_us);
            });
        }
    }

    /// Sends the current data of the migrating shards to the target's primary.
    fn send_batch(&mut self, pid: Pid, id: u64) {
        let (now_us, number) = (self.now_us, self.process_mut(pid).unwrap().next_id());
        let Some(job) = self.copy_job(pid, id) else { return };
        job.sent_us = now_us;
        job.oldest_unconfirmed_us.get_or_insert(now_us);
        let (copy, lag_us) = (job.copy.clone(), job.params.copy_lag_us);
        let head = self.disk(pid.machine, &copy.from).head;
        if self.role(pid, &copy.from) == HostRole::Primary(copy.epoch)
            && let Some(to) = self.pid(copy.address.parse().unwrap())
        {
            self.send((pid, to), lag_us, move |c| c.receive_batch((pid, to), number, copy, head));
        }
    }

    /// Admits a batch at the target and writes it. A rejected batch is dropped.
    fn receive_batch(&mut self, link: (Pid, Pid), number: u64, copy: ShardCopy, head: EntryId) {
        let ((source, pid), now_us) = (link, self.now_us);
        let (data, offset) = (self.records[head].shards, self.records.depth(head));
        let (id, epochs) = (copy.id, (copy.epoch, copy.target_epoch));
        let process = self.process_mut(pid).unwrap();
        let known = process.batches.get(&id).copied();
        let previous = known.filter(|batch| (batch.source_epoch, batch.target_epoch) == epochs);
        // A real connection delivers batches in order, so drop a batch that arrives after a later
        // batch.
        if previous.is_some_and(|batch| batch.number >= number)
            || process.open_epoch(&copy.to, now_us) != Some(copy.target_epoch)
        {
            return;
        }
        let Ok(ticket) = process.driver.begin_import(id, copy.epoch) else { return };
        let is_deposed = known.is_some_and(|batch| batch.source_epoch > copy.epoch);
        assert!(!is_deposed, "a deposed primary of {} is still copying", copy.from);
        let (source_epoch, target_epoch) = epochs;
        process.batches.insert(id, ImportedBatch { source_epoch, target_epoch, number, data });
        let write = self.add_in_flight(pid, &copy.to);
        let max_us = if self.is_injecting_faults && self.chance(10) { 60_000 } else { 300 };
        let work_us = self.random_between(10, max_us);
        self.schedule_on(pid, work_us, move |c| {
            let is_primary = c.role(pid, &copy.to) == HostRole::Primary(target_epoch);
            let shards = copy.ranges.iter().flat_map(|range| range.shards()).map(|s| s as usize);
            let changed =
                shards.filter(|s| previous.is_none_or(|batch| batch.data[*s] != data[*s]));
            let change = |stored: &mut ShardData| changed.for_each(|s| stored[s] = data[s]);
            let end = is_primary.then(|| c.append(pid, &copy.to, change));
            c.process_mut(pid).unwrap().driver.end_import(ticket);
            let effect = Effect::Batch(BatchReceipt { id, source, epochs, offset });
            c.finish_write(pid, &copy.to, (write, effect), end, WriteKind::Import);
            c.poll(pid);
        });
    }

    pub fn confirm_batch(&mut self, target: Pid, receipt: BatchReceipt) {
        self.send((target, receipt.source), 0, move |c| {
            if let Some(job) = c.copy_job(receipt.source, receipt.id)
                && (job.copy.epoch, job.copy.target_epoch) == receipt.epochs
            {
                job.confirmed = job.confirmed.max(Some(receipt.offset));
                job.oldest_unconfirmed_us = None;
            }
        });
    }
}
