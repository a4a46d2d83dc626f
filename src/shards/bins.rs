//! [`LoadBins`]: greedy load balancing between *bins*, which are nodes or groups.
//!
//! Load moves from the fullest bin to an emptier one. Three rules prevent oscillation:
//! - Hysteresis: balancing starts when the imbalance exceeds `balance_begin`, and stops when it
//!   falls to the lower threshold `balance_end`.
//! - A transfer never overshoots so far that it would justify a transfer back.
//! - The imbalance is discounted by the measurement noise, so noise alone rarely moves anything.

use super::options::ShardOptions;
use std::collections::BTreeSet;

/// Number of standard deviations of noise subtracted from an imbalance.
const DEVIATIONS: f64 = 2.0;

/// A node or group and its load.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LoadBin {
    pub(super) load: f64,
    /// Variance of `load`.
    pub(super) noise: f64,
    /// Capacity relative to an ordinary bin; 0 excludes the bin from balancing.
    pub(super) capacity: f64,
    /// The node whose migration limit applies.
    pub(super) node: usize,
    pub(super) gives: bool,
    pub(super) takes: bool,
}

impl LoadBin {
    pub(super) fn add(&mut self, load: f64, noise: f64) {
        self.load = (self.load + load).max(0.0);
        self.noise = (self.noise + noise).max(0.0);
    }
}

/// A transfer of load to the bin `to`.
pub(super) struct LoadShift {
    pub(super) to: usize,
    pub(super) load: f64,
    pub(super) noise: f64,
}

/// Counts each node's outgoing and incoming migrations against a limit.
#[derive(Debug)]
pub(super) struct NodeTraffic {
    moves: Vec<(u32, u32)>,
    most: u32,
}

impl NodeTraffic {
    pub(super) fn new(nodes: usize, most: u32) -> NodeTraffic {
        NodeTraffic { moves: vec![(0, 0); nodes], most }
    }

    pub(super) fn add(&mut self, from: Option<usize>, to: Option<usize>) {
        if let Some(from) = from {
            self.moves[from].0 += 1;
        }
        if let Some(to) = to {
            self.moves[to].1 += 1;
        }
    }

    fn gives(&self, node: usize) -> bool {
        self.moves[node].0 < self.most
    }

    pub(super) fn takes(&self, node: usize) -> bool {
        self.moves[node].1 < self.most
    }
}

/// Sort key of a bin: the bits of its utilization, then its index. Non-negative floats sort in the
/// same order as their bits.
type LoadRank = (u64, usize);

/// Bins, ordered by utilization.
pub(super) struct LoadBins<'a> {
    bins: Vec<LoadBin>,
    mean: f64,
    sources: BTreeSet<LoadRank>,
    targets: BTreeSet<LoadRank>,
    traffic: &'a mut NodeTraffic,
}

impl LoadBins<'_> {
    pub(super) fn new(bins: Vec<LoadBin>, traffic: &mut NodeTraffic) -> LoadBins<'_> {
        let parts = bins.iter().filter(|bin| bin.capacity > 0.0);
        let capacity: f64 = parts.clone().map(|bin| bin.capacity).sum();
        let load: f64 = parts.map(|bin| bin.load).sum();
        let mean = if capacity > 0.0 { load / capacity } else { 0.0 };
        let (sources, targets) = (BTreeSet::new(), BTreeSet::new());
        let mut all = LoadBins { bins, mean, sources, targets, traffic };
        let ranks = |wanted: fn(&LoadBin) -> bool| {
            let fits = |at: &usize| all.bins[*at].capacity > 0.0 && wanted(&all.bins[*at]);
            (0..all.bins.len()).filter(fits).map(|at| all.rank(at)).collect()
        };
        (all.sources, all.targets) = (ranks(|bin| bin.gives), ranks(|bin| bin.takes));
        all
    }

    fn rank(&self, at: usize) -> LoadRank {
        (self.filled(at).to_bits(), at)
    }

    /// Returns a bin's utilization: its load divided by its capacity.
    fn filled(&self, at: usize) -> f64 {
        self.bins[at].load / self.bins[at].capacity
    }

    /// Returns the bins that can accept load, emptiest first.
    pub(super) fn targets(&self) -> impl Iterator<Item = usize> {
        let targets = self.targets.iter().map(|(_, at)| *at);
        targets.filter(|at| self.traffic.takes(self.bins[*at].node))
    }

    /// Returns whether `load` can move between two bins. Their gap must exceed `min_gap`.
    pub(super) fn fits(&self, from: usize, to: usize, load: f64, least: f64) -> bool {
        load > 0.0
            && self.bins[to].takes
            && self.traffic.takes(self.bins[to].node)
            && self.gap(from, to) > least
            && load <= self.most(from, to, least)
    }

    /// Returns the difference in utilization between two bins, less the noise margin.
    pub(super) fn gap(&self, from: usize, to: usize) -> f64 {
        let noise = |at: usize| self.bins[at].noise / self.bins[at].capacity.powi(2);
        self.filled(from) - self.filled(to) - DEVIATIONS * (noise(from) + noise(to)).sqrt()
    }

    /// Returns the largest transfer that leaves `to` fuller than `from` by at most `min_gap`.
    pub(super) fn most(&self, from: usize, to: usize, least: f64) -> f64 {
        let change = 1.0 / self.bins[from].capacity + 1.0 / self.bins[to].capacity;
        (self.gap(from, to) + least) / change
    }

    /// Returns the largest transfer that takes neither `from` below the mean nor `to` above it.
    pub(super) fn surplus(&self, from: usize, to: usize) -> f64 {
        let above = |at: usize| self.bins[at].load - self.mean * self.bins[at].capacity;
        above(from).min(-above(to))
    }

    /// Adds load to the emptiest bin and returns its index.
    pub(super) fn fill_emptiest(&mut self, load: f64) -> Option<usize> {
        let to = self.targets().next()?;
        self.change(to, load, 0.0);
        Some(to)
    }

    fn change(&mut self, at: usize, load: f64, noise: f64) {
        let before = self.rank(at);
        let (gives, takes) = (self.sources.remove(&before), self.targets.remove(&before));
        self.bins[at].add(load, noise);
        let after = self.rank(at);
        if gives {
            self.sources.insert(after);
        }
        if takes {
            self.targets.insert(after);
        }
    }

    /// Moves load out of the fullest bins. `is_active` carries the hysteresis state between rounds.
    /// `choose` chooses a transfer from the given bin to one that is emptier by more than the given
    /// gap.
    pub(super) fn even_out(
        mut self,
        &ShardOptions { balance_begin: begin, balance_end: end, .. }: &ShardOptions,
        has_begun: &mut bool,
        mut find: impl FnMut(&LoadBins<'_>, usize, f64) -> Option<LoadShift>,
    ) {
        let extremes = self.sources.last().zip(self.targets.first());
        let widest = extremes.map_or(0.0, |((_, from), (_, to))| self.gap(*from, *to));
        *has_begun = widest > self.mean * if *has_begun { end } else { begin };
        if !*has_begun {
            return;
        }
        let least = self.mean * end;
        while let Some(fullest) = self.sources.last().copied() {
            let (_, from) = fullest;
            let node = self.bins[from].node;
            let shift = if self.traffic.gives(node) { find(&self, from, least) } else { None };
            let Some(LoadShift { to, load, noise }) = shift else {
                self.sources.remove(&fullest);
                continue;
            };
            self.change(from, -load, -noise);
            self.change(to, load, noise);
            self.traffic.add(Some(node), Some(self.bins[to].node));
        }
    }
}
