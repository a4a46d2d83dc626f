//! Tests of the publisher and of the writers that take permits. The tests use virtual time instead
//! of sleeping. A *tick* is a periodic call in which the publisher refreshes the gate's deadlines.
#![allow(clippy::unwrap_used, clippy::panic)]

mod grants;
mod model;
mod permits;

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use super::*;
use crate::base::{Config, Error, Moment, Result, SeededRng, Status, VirtualClock};

const MS: u64 = 1_000_000;
/// Usable part of a 1 s TTL after the clock drift allowance.
const USABLE_1S: u64 = 1_000 * MS * 99 / 101;

#[derive(Debug, Default)]
struct FlakyEpochs {
    inner: MemoryEpochs,
    broken: AtomicBool,
    writes: Mutex<Vec<u64>>,
}

impl EpochStore for FlakyEpochs {
    fn load(&self, gate: &str) -> Result<Option<u64>> {
        self.inner.load(gate)
    }
    fn persist_all(&self, epochs: &[(&str, u64)]) -> Result<()> {
        if self.broken.load(SeqCst) {
            return Err(Error::new(Status::Io, "the disk is gone"));
        }
        self.writes.lock().unwrap().extend(epochs.iter().map(|(_, epoch)| epoch));
        self.inner.persist_all(epochs)
    }
}

/// A gate with a virtual clock and manual ticks.
struct GateRig {
    clock: VirtualClock,
    epochs: Arc<FlakyEpochs>,
    publisher: Publisher,
    events: Vec<GateEvent>,
    rng: SeededRng,
}

fn rig(settings: &[(&str, &str)]) -> GateRig {
    rig_on(settings, VirtualClock::new(5_000 * MS), Arc::default())
}

fn rig_on(settings: &[(&str, &str)], clock: VirtualClock, epochs: Arc<FlakyEpochs>) -> GateRig {
    let mut config = Config::new();
    for (name, value) in settings {
        config.set(name, value).unwrap();
    }
    let setup = GateSetup {
        name: "shard".to_owned(),
        options: GateOptions::from_config(&config).unwrap(),
        epochs: epochs.clone(),
        injected: Some(Arc::new(clock.clone())),
    };
    let mut events = Vec::new();
    let publisher = Publisher::new(setup, Moment::now(&clock), &mut events).unwrap();
    GateRig { clock, epochs, publisher, events, rng: SeededRng::new(1) }
}

impl GateRig {
    fn now(&self) -> Moment {
        Moment::now(&self.clock)
    }

    fn grant(&mut self, epoch: u64, ttl_ms: u64) -> Result<GrantReply> {
        let now = self.now();
        self.publisher.grant(epoch, ttl_ms * MS, now, now, &mut self.events)
    }

    fn heartbeat(&mut self, epoch: u64, ttl_ms: u64, nonce: Option<u64>) -> Result<HeartbeatReply> {
        let heartbeat = Heartbeat { epoch, ttl_ns: ttl_ms.saturating_mul(MS), nonce };
        self.publisher.heartbeat(&heartbeat, self.now(), &mut self.rng, &mut self.events)
    }

    fn nonce(&mut self) -> u64 {
        let now = self.now();
        self.publisher.next_nonce(now, &mut self.rng)
    }

    /// Advances time by `ms` milliseconds, ticking at the intervals the publisher requests.
    fn advance(&mut self, ms: u64) {
        let end = self.now().boottime_ns + ms * MS;
        while self.now().boottime_ns < end {
            let wait = self.tick();
            self.clock.advance(wait.min(end - self.now().boottime_ns));
        }
        self.tick();
    }

    fn tick(&mut self) -> u64 {
        let now = self.now();
        self.publisher.tick(now, &mut self.events)
    }

    fn events(&mut self) -> Vec<GateEvent> {
        std::mem::take(&mut self.events)
    }

    fn enter(&self) -> std::result::Result<Permit, DenialReason> {
        self.publisher.cell().enter()
    }

    fn denial_reason(&self) -> DenialReason {
        self.enter().map(|p| p.epoch()).unwrap_err()
    }

    fn status(&self) -> GateStatus {
        self.publisher.status(self.now())
    }
}
