//! [`LoadBins`]: greedy load balancing between *bins*, which are nodes or groups.
//!
//! Load moves from the fullest bin to an emptier one. Three rules prevent oscillation:
//! - Hysteresis: balancing starts when the imbalance exceeds `balance_start`, and stops when it
//!   falls to the lower threshold `balance_stop`.
//! - A transfer never overshoots so far that it would justify a transfer back.
//! - A margin for measurement noise is subtracted from the imbalance, so noise alone rarely moves
//!   anything.

use crate::base::CollectTree;
use crate::replication::options::ReplicationOptions;
use std::collections::BTreeSet;

/// Number of standard deviations of noise subtracted from an imbalance.
const NOISE_STD_DEVS: f64 = 2.0;

/// A node or group and its load.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LoadBin {
    pub(crate) load: f64,
    /// Variance of `load`.
    pub(crate) variance: f64,
    /// Capacity relative to an ordinary bin; 0 excludes the bin from balancing.
    pub(crate) capacity: f64,
    /// Index of the node whose migration limit applies: the node itself, or the group's primary.
    pub(crate) node: usize,
    pub(crate) is_source: bool,
    pub(crate) is_target: bool,
}

impl LoadBin {
    pub(crate) fn add(&mut self, load: f64, variance: f64) {
        self.load = (self.load + load).max(0.0);
        self.variance = (self.variance + variance).max(0.0);
    }
}

/// A transfer of load to the bin `to`.
pub(crate) struct LoadTransfer {
    pub(crate) to: usize,
    pub(crate) load: f64,
    pub(crate) variance: f64,
}

/// Counts each node's outgoing and incoming migrations against a limit.
#[derive(Debug)]
pub(crate) struct MigrationLimiter {
    counts: Vec<(u32, u32)>,
    limit: u32,
}

impl MigrationLimiter {
    pub(crate) fn new(nodes: usize, limit: u32) -> MigrationLimiter {
        MigrationLimiter { counts: vec![(0, 0); nodes], limit }
    }

    pub(crate) fn add(&mut self, from: Option<usize>, to: Option<usize>) {
        if let Some(from) = from {
            self.counts[from].0 += 1;
        }
        if let Some(to) = to {
            self.counts[to].1 += 1;
        }
    }

    fn can_send(&self, node: usize) -> bool {
        self.counts[node].0 < self.limit
    }

    pub(crate) fn can_receive(&self, node: usize) -> bool {
        self.counts[node].1 < self.limit
    }
}

/// Sort key of a bin: the bits of its utilization, then its index. Non-negative floats sort in the
/// same order as their bits.
type LoadRank = (u64, usize);

/// Bins, ordered by utilization.
pub(crate) struct LoadBins<'a> {
    bins: Vec<LoadBin>,
    mean: f64,
    sources: BTreeSet<LoadRank>,
    targets: BTreeSet<LoadRank>,
    limiter: &'a mut MigrationLimiter,
}

impl LoadBins<'_> {
    pub(crate) fn new(bins: Vec<LoadBin>, limiter: &mut MigrationLimiter) -> LoadBins<'_> {
        let active = bins.iter().filter(|bin| bin.capacity > 0.0);
        let capacity: f64 = active.clone().map(|bin| bin.capacity).sum();
        let load: f64 = active.map(|bin| bin.load).sum();
        let mean = if capacity > 0.0 { load / capacity } else { 0.0 };
        let sources = BTreeSet::new();
        let targets = BTreeSet::new();
        let mut this = LoadBins { bins, mean, sources, targets, limiter };
        let ranks = |predicate: fn(&LoadBin) -> bool| {
            let matches =
                |index: &usize| this.bins[*index].capacity > 0.0 && predicate(&this.bins[*index]);
            (0..this.bins.len()).filter(matches).map(|index| this.rank(index)).collect_tree()
        };
        let sources = ranks(|bin| bin.is_source);
        this.targets = ranks(|bin| bin.is_target);
        this.sources = sources;
        this
    }

    fn rank(&self, index: usize) -> LoadRank {
        (self.utilization(index).to_bits(), index)
    }

    /// Returns a bin's utilization: its load divided by its capacity.
    fn utilization(&self, index: usize) -> f64 {
        self.bins[index].load / self.bins[index].capacity
    }

    /// Returns the bins that can accept load, emptiest first.
    pub(crate) fn targets(&self) -> impl Iterator<Item = usize> {
        let targets = self.targets.iter().map(|(_, index)| *index);
        targets.filter(|index| self.limiter.can_receive(self.bins[*index].node))
    }

    /// Returns whether `load` can move between two bins. Their difference in utilization (see
    /// `gap`) must exceed `min_gap`.
    pub(crate) fn can_transfer(&self, from: usize, to: usize, load: f64, min_gap: f64) -> bool {
        load > 0.0
            && self.bins[to].is_target
            && self.limiter.can_receive(self.bins[to].node)
            && self.gap(from, to) > min_gap
            && load <= self.max_transfer(from, to, min_gap)
    }

    /// Returns the difference in utilization between two bins, less the noise margin.
    pub(crate) fn gap(&self, from: usize, to: usize) -> f64 {
        let variance = |index: usize| self.bins[index].variance / self.bins[index].capacity.powi(2);
        self.utilization(from)
            - self.utilization(to)
            - NOISE_STD_DEVS * (variance(from) + variance(to)).sqrt()
    }

    /// Returns the largest transfer that leaves `to` fuller than `from` by at most `min_gap`.
    pub(crate) fn max_transfer(&self, from: usize, to: usize, min_gap: f64) -> f64 {
        let slope = 1.0 / self.bins[from].capacity + 1.0 / self.bins[to].capacity;
        (self.gap(from, to) + min_gap) / slope
    }

    /// Returns the largest transfer that keeps `from` at or above the mean utilization, and `to` at
    /// or below it.
    pub(crate) fn surplus(&self, from: usize, to: usize) -> f64 {
        let above = |index: usize| self.bins[index].load - self.mean * self.bins[index].capacity;
        above(from).min(-above(to))
    }

    fn add_load(&mut self, index: usize, load: f64, variance: f64) {
        let before = self.rank(index);
        let is_source = self.sources.remove(&before);
        let is_target = self.targets.remove(&before);
        self.bins[index].add(load, variance);
        let after = self.rank(index);
        if is_source {
            self.sources.insert(after);
        }
        if is_target {
            self.targets.insert(after);
        }
    }

    /// Moves load out of the fullest bins. `is_active` carries the hysteresis state between rounds.
    /// `choose` receives the bins, the index of a source bin and a minimum gap. It returns a
    /// transfer, or `None` if no transfer is possible. The utilization of the receiving bin must be
    /// lower than the source's by more than the minimum gap.
    pub(crate) fn balance(
        mut self,
        &ReplicationOptions { balance_start: start, balance_stop: stop, .. }: &ReplicationOptions,
        is_active: &mut bool,
        mut choose: impl FnMut(&LoadBins<'_>, usize, f64) -> Option<LoadTransfer>,
    ) {
        let extremes = self.sources.last().zip(self.targets.first());
        let max_gap = extremes.map_or(0.0, |((_, from), (_, to))| self.gap(*from, *to));
        *is_active = max_gap > self.mean * if *is_active { stop } else { start };
        if !*is_active {
            return;
        }
        let min_gap = self.mean * stop;
        while let Some(fullest) = self.sources.last().copied() {
            let (_, from) = fullest;
            let node = self.bins[from].node;
            let transfer =
                if self.limiter.can_send(node) { choose(&self, from, min_gap) } else { None };
            let Some(LoadTransfer { to, load, variance }) = transfer else {
                self.sources.remove(&fullest);
                continue;
            };
            self.add_load(from, -load, -variance);
            self.add_load(to, load, variance);
            self.limiter.add(Some(node), Some(self.bins[to].node));
        }
    }
}
