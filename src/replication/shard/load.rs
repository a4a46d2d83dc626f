//! Node and shard load: the host's measurements, the compact reports that nodes publish, and the
//! rebalancer's smoothed estimates. A node publishes its report as the metadata of a lock.

use std::collections::BTreeMap;

use crate::base::codec::{self, EnvelopeKind};
use crate::base::tagged::{self, Decode, Encode};
use crate::base::{Error, Result, Status};
use crate::ledger::replication::{GroupId, ReplicationTable, ShardRange};
use crate::replication::context::GroupPrimary;

/// Maximum size of an encoded [`LoadReport`], which is the size limit of lock metadata.
const MAX_REPORT_BYTES: usize = 1_024;
/// Maximum size of a report excluding its per-shard entries, in bytes.
const MAX_REPORT_HEADER_BYTES: usize = 64;
/// Minimum weight of a new sample in the moving average.
const SMOOTHING: f32 = 0.1;
/// Assumed standard deviation after the first sample, as a fraction of that sample.
const INITIAL_DEVIATION: f32 = 0.3;

/// Load of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ShardLoad {
    /// The shard.
    #[n(0)]
    pub shard: u32,
    /// Data size, in bytes.
    #[n(1)]
    pub bytes: u64,
    /// Requests per second.
    #[n(2)]
    pub requests: u64,
}

/// Load of a node, as measured by its host. Unknown values are `None`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeLoad {
    /// CPU utilization, from 0 to 1.
    pub cpu: Option<f32>,
    /// 95th percentile request latency, in microseconds.
    pub p95_us: Option<u64>,
    /// Total data size, in bytes.
    pub bytes: Option<u64>,
    /// Per-shard loads, covering at least the hottest shards.
    pub shards: Vec<ShardLoad>,
}

/// Summary of a node's load that fits in the metadata of a lock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct LoadReport {
    /// CPU utilization, in thousandths.
    #[n(0)]
    pub cpu: Option<u16>,
    /// 95th percentile request latency, in microseconds.
    #[n(1)]
    pub p95_us: Option<u64>,
    /// The hottest shards whose primary is this node.
    #[n(2)]
    pub hottest: Vec<ShardLoad>,
    /// Total size of the other shards whose primary is this node, in bytes.
    #[n(3)]
    pub other_bytes: u64,
    /// Total requests per second to those other shards.
    #[n(4)]
    pub other_requests: u64,
}

impl LoadReport {
    /// Summarizes the load of a node that is primary for `primary_shards` and a replica for
    /// `replica_shards`. Both lists must be sorted.
    pub fn new(
        load: &NodeLoad,
        primary_shards: &[ShardRange],
        replica_shards: &[ShardRange],
    ) -> LoadReport {
        let reported_bytes: u64 = load.shards.iter().map(|shard| shard.bytes).sum();
        let unreported = (count(primary_shards) + count(replica_shards))
            .saturating_sub(load.shards.len() as u64);
        let mut shards: Vec<ShardLoad> = load
            .shards
            .iter()
            .filter(|load| contains(primary_shards, load.shard))
            .copied()
            .collect();
        // The host may report only some shards plus a total. Spread the bytes that are unaccounted
        // for evenly over the unreported shards.
        let unreported_bytes = load.bytes.unwrap_or(0).saturating_sub(reported_bytes);
        let unreported_primary =
            count(primary_shards).saturating_sub(shards.len() as u64).min(unreported);
        let mut report = LoadReport {
            cpu: load.cpu.map(|cpu| (cpu.clamp(0.0, 1.0) * 1_000.0) as u16),
            p95_us: load.p95_us,
            hottest: Vec::new(),
            other_bytes: scale(unreported_bytes, unreported_primary, unreported),
            other_requests: 0,
        };
        let bytes: u64 = shards.iter().map(|shard| shard.bytes).sum();
        let requests: u64 = shards.iter().map(|shard| shard.requests).sum();
        let heat = |shard: &ShardLoad| {
            scale(1 << 20, shard.bytes, bytes) + scale(1 << 20, shard.requests, requests)
        };
        shards.sort_by_key(|shard| (std::cmp::Reverse(heat(shard)), shard.shard));
        let mut length = codec::HEADER + MAX_REPORT_HEADER_BYTES;
        for shard in shards {
            length += tagged::length(&shard);
            if length <= MAX_REPORT_BYTES {
                report.hottest.push(shard);
            } else {
                report.other_bytes += shard.bytes;
                report.other_requests += shard.requests;
            }
        }
        report
    }

    /// Encodes the report for the metadata of a lock.
    ///
    /// # Errors
    /// [`Status::Internal`] if the report is too large or cannot be encoded.
    pub fn encode(&self) -> Result<Vec<u8>> {
        let bytes = tagged::encode(EnvelopeKind::Meta, self)?;
        if bytes.len() > MAX_REPORT_BYTES {
            let message = format!(
                "cannot encode a load report: {} bytes exceeds the {MAX_REPORT_BYTES}-byte limit",
                bytes.len()
            );
            return Err(Error::new(Status::Internal, message));
        }
        Ok(bytes)
    }

    /// Decodes a report.
    ///
    /// # Errors
    /// [`Status::DataVersion`] for a newer format version; [`Status::DataCorrupt`] for other
    /// invalid input.
    pub fn decode(bytes: &[u8]) -> Result<LoadReport> {
        tagged::decode(EnvelopeKind::Meta, bytes, MAX_REPORT_BYTES)
    }
}

/// Returns `value * numerator / denominator` without intermediate overflow. Treats a denominator of
/// 0 as 1.
fn scale(value: u64, numerator: u64, denominator: u64) -> u64 {
    (u128::from(value) * u128::from(numerator) / u128::from(denominator.max(1))) as u64
}

fn count(ranges: &[ShardRange]) -> u64 {
    ranges.iter().map(|range| u64::from(range.last - range.first) + 1).sum()
}

/// Returns whether the sorted ranges contain `shard`.
fn contains(ranges: &[ShardRange], shard: u32) -> bool {
    let index = ranges.partition_point(|range| range.last < shard);
    ranges.get(index).is_some_and(|range| range.first <= shard)
}

/// Weights of the metrics that make up a shard's load. A metric that no node reports is ignored.
#[derive(Clone, Copy, Debug, PartialEq, serde::Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LoadWeights {
    /// Weight of the data size.
    pub bytes: f32,
    /// Weight of the request rate.
    pub requests: f32,
    /// Weight of the shard's share of CPU utilization.
    pub cpu: f32,
    /// Weight of a constant load that every shard has, so that empty shards are balanced too.
    pub count: f32,
}

impl Default for LoadWeights {
    fn default() -> LoadWeights {
        LoadWeights { bytes: 0.3, requests: 0.3, cpu: 0.3, count: 0.1 }
    }
}

/// Exponentially weighted moving average and variance.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct LoadEstimate {
    pub(crate) mean: f32,
    /// Variance of the samples.
    variance: f32,
    /// Variance of the mean, as a fraction of `variance`.
    uncertainty: f32,
}

impl LoadEstimate {
    pub(crate) fn new(first: f32) -> LoadEstimate {
        LoadEstimate {
            mean: first,
            variance: (first * INITIAL_DEVIATION).powi(2),
            uncertainty: 1.0,
        }
    }

    pub(crate) fn add(&mut self, sample: f32) {
        // Weight the first samples equally (1/n), until the weight falls to `SMOOTHING`.
        let alpha = (self.uncertainty / (1.0 + self.uncertainty)).max(SMOOTHING);
        let difference = sample - self.mean;
        self.mean += alpha * difference;
        self.variance = (1.0 - alpha) * (self.variance + alpha * difference * difference);
        self.uncertainty = (1.0 - alpha).powi(2) * self.uncertainty + alpha * alpha;
    }

    /// Returns the variance of the mean.
    pub(crate) fn mean_variance(&self) -> f32 {
        self.variance * self.uncertainty
    }

    /// Returns whether a sample is more than two standard deviations above the mean.
    pub(crate) fn is_exceeded_by(&self, sample: f32) -> bool {
        sample - self.mean > 2.0 * self.variance.sqrt()
    }
}

/// Estimated load of each shard, normalized so that the average shard has load 1.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShardLoads(Vec<Option<LoadEstimate>>);

impl ShardLoads {
    /// Returns a shard's load. A shard without samples is assumed to be average.
    pub(crate) fn get(&self, shard: u32) -> LoadEstimate {
        let mean = LoadEstimate { mean: 1.0, variance: 0.0, uncertainty: 0.0 };
        self.0.get(shard as usize).copied().flatten().unwrap_or(mean)
    }

    /// Updates the estimates from the nodes' reports. Each shard's sample comes from its primary.
    pub(crate) fn observe(
        &mut self,
        table: &ReplicationTable,
        primaries: &BTreeMap<String, GroupPrimary>,
        reports: &BTreeMap<String, LoadReport>,
        weights: &LoadWeights,
    ) {
        let mut owned: BTreeMap<Option<GroupId>, Vec<ShardRange>> = BTreeMap::new();
        table.ranges(0).for_each(|(range, owner)| owned.entry(owner).or_default().push(range));
        let mut primary_shards: BTreeMap<&str, Vec<ShardRange>> = BTreeMap::new();
        for (owner, ranges) in owned {
            let group = owner.and_then(|owner| table.groups.get(&owner));
            if let Some(primary) = group.and_then(|group| primaries.get(&group.name)) {
                primary_shards.entry(&primary.node).or_default().extend(ranges);
            }
        }
        primary_shards.values_mut().for_each(|ranges| ranges.sort_unstable());
        // Each sample is [bytes, requests, CPU]. A node's CPU usage is divided among its shards in
        // proportion to their request rates.
        let mut samples: Vec<Option<[f32; 3]>> = vec![None; table.settings.shards as usize];
        for (node, ranges) in &primary_shards {
            let Some(report) = reports.get(*node) else { continue };
            let hottest = report.hottest.iter().filter(|load| contains(ranges, load.shard));
            let others = count(ranges).saturating_sub(hottest.clone().count() as u64).max(1) as f32;
            let bytes = report.other_bytes as f32;
            let requests = report.other_requests as f32;
            let cpu = report.cpu.map_or(0.0, f32::from);
            let hot_requests: u64 = hottest.clone().map(|load| load.requests).sum();
            let cpu_per_request = cpu / (hot_requests as f32 + requests).max(1.0);
            let sample = |bytes: f32, requests: f32| [bytes, requests, requests * cpu_per_request];
            for shard in ranges.iter().flat_map(|range| range.shards()) {
                samples[shard as usize] = Some(sample(bytes / others, requests / others));
            }
            for load in hottest {
                samples[load.shard as usize] =
                    Some(sample(load.bytes as f32, load.requests as f32));
            }
        }
        let sample_count = samples.iter().flatten().count().max(1) as f64;
        let weights = [weights.bytes, weights.requests, weights.cpu, weights.count];
        let mut factors = [0.0; 3];
        let mut total = weights[3];
        for (metric, factor) in factors.iter_mut().enumerate() {
            let mean =
                samples.iter().flatten().map(|s| f64::from(s[metric])).sum::<f64>() / sample_count;
            if mean > 0.0 {
                *factor = weights[metric] / mean as f32;
                total += weights[metric];
            }
        }
        if total <= 0.0 {
            return;
        }
        self.0.resize(samples.len(), None);
        for (estimate, sample) in self.0.iter_mut().zip(samples) {
            let Some(sample) = sample else { continue };
            let weighted: f32 =
                sample.iter().zip(factors).map(|(value, factor)| value * factor).sum();
            let load = (weighted + weights[3]) / total;
            match estimate {
                Some(estimate) => estimate.add(load),
                None => *estimate = Some(LoadEstimate::new(load)),
            }
        }
    }
}
