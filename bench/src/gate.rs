//! Gates for the C++ benchmarks. A background thread drives each `Publisher` in place of a node.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use tenure::base::clock::{Clock, Moment, SystemClock};
use tenure::base::{Config, Error, Status, Token};
use tenure::gate::{
    ClockReading, GateCell, GateEvent, GateOptions, GateRef, GateSetup, MemoryEpochs, Publisher,
    RouteCells, RoutePublisher, RouteState, SharedGate,
};

const TTL_NS: u64 = 60_000_000_000;

type BenchGate = Arc<Mutex<Publisher>>;

static GATES: Mutex<Vec<BenchGate>> = Mutex::new(Vec::new());
static RENEWER: OnceLock<()> = OnceLock::new();

fn renew_forever() {
    loop {
        let gates = GATES.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for gate in gates {
            let mut core = gate.lock().unwrap_or_else(PoisonError::into_inner);
            let now = ClockReading::now(&SystemClock, core.wants_tsc());
            let epoch = core.cell().check().unwrap_or(1).max(1);
            let _ = core.grant(epoch, TTL_NS, now.moment, &now, &mut Vec::new());
            core.tick(&now, &mut Vec::new());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn open(mode: &str, clock: &str) -> Result<BenchGate, Error> {
    let mut config = Config::new();
    config.set("gate.mode", mode)?.set("gate.clock", clock)?;
    let clocksource =
        std::fs::read_to_string("/sys/devices/system/clocksource/clocksource0/current_clocksource");
    let setup = GateSetup {
        name: format!("{mode}-{clock}"),
        options: GateOptions::from_config(&config)?,
        epochs: Arc::new(MemoryEpochs::default()),
        injected: None,
        kernel_uses_tsc: clocksource.is_ok_and(|source| source.trim() == "tsc"),
    };
    let mut events: Vec<GateEvent> = Vec::new();
    let core = Publisher::new(setup, &ClockReading::now(&SystemClock, true), &mut events)?;
    Ok(Arc::new(Mutex::new(core)))
}

/// Opens a gate that holds a lease. `clock` is 0 for BOOTTIME or 1 for TSC. `mode` is 0 for
/// disabled, 1 for log-only or 2 for block-write. Returns NULL if the clock is not in use within a
/// second.
#[unsafe(no_mangle)]
pub extern "C" fn bench_gate_open(clock: u32, mode: u32) -> *const GateCell {
    let clock = if clock == 1 { "tsc" } else { "boottime" };
    let Ok(gate) = open(["disabled", "log-only", "block-write"][mode.min(2) as usize], clock)
    else {
        return std::ptr::null();
    };
    let cell = gate.lock().unwrap_or_else(PoisonError::into_inner).cell();
    let handle = Arc::clone(&gate);
    GATES.lock().unwrap_or_else(PoisonError::into_inner).push(gate);
    RENEWER.get_or_init(|| {
        std::thread::spawn(renew_forever);
    });
    for _ in 0..1_000 {
        let status =
            handle.lock().unwrap_or_else(PoisonError::into_inner).status(Moment::now(&SystemClock));
        if status.clock == clock && status.epoch != 0 {
            return cell.as_ptr();
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    std::ptr::null()
}

/// Creates a routing table of `shards` open shards behind this gate, which then acts as the gate of
/// an `async` group. Returns NULL on failure.
///
/// # Safety
/// `cell` is the result of [`bench_gate_open`].
#[unsafe(no_mangle)]
pub unsafe extern "C" fn bench_routes_open(
    cell: *const GateCell,
    shards: u32,
) -> *const RouteCells {
    // SAFETY: the caller passes a cell from `bench_gate_open`, which is never freed.
    let Some(gate) = (unsafe { GateRef::from_raw(cell) }) else { return std::ptr::null() };
    let Ok(mut publisher) = RoutePublisher::new(shards) else { return std::ptr::null() };
    if publisher.set_gate(0, gate).is_err() {
        return std::ptr::null();
    }
    gate.set_async_epoch(gate.check().ok().map(Token));
    publisher.publish((0..shards).map(|_| (RouteState::Open, 0)));
    publisher.routes().as_ptr()
}

fn find(cell: *const GateCell) -> Option<BenchGate> {
    let gates = GATES.lock().unwrap_or_else(PoisonError::into_inner);
    gates
        .iter()
        .find(|g| g.lock().unwrap_or_else(PoisonError::into_inner).cell().as_ptr() == cell)
        .cloned()
}

/// Shares the gate through a new mapping, and returns that. Returns NULL on failure.
#[unsafe(no_mangle)]
pub extern "C" fn bench_gate_share(cell: *const GateCell, slots: u32) -> *const GateCell {
    let share = || {
        let (gate, shared) = (find(cell)?, SharedGate::map(slots).ok()?);
        let mut core = gate.lock().unwrap_or_else(PoisonError::into_inner);
        core.share(shared, &ClockReading::now(&SystemClock, false), &mut Vec::new()).ok()?;
        Some(shared.as_ptr())
    };
    share().unwrap_or(std::ptr::null())
}

/// Drains the gate. Returns the elapsed nanoseconds, or 0 on failure.
#[unsafe(no_mangle)]
pub extern "C" fn bench_gate_drain(cell: *const GateCell) -> u64 {
    let Some(gate) = find(cell) else { return 0 };
    let start = Moment::now(&SystemClock);
    let lock = || gate.lock().unwrap_or_else(PoisonError::into_inner);
    let cell = lock().cell();
    if lock().begin_drain(start, &mut Vec::new()).is_err() {
        return 0;
    }
    cell.wait_idle(|| start.elapsed_ns(Moment::now(&SystemClock)) > 1_000_000_000);
    let end = Moment::now(&SystemClock);
    match lock().end_drain(end, &mut Vec::new()) {
        Ok(()) => start.elapsed_ns(end),
        Err(_) => 0,
    }
}

/// Reopens the gate with the next epoch. Returns 0 or an error status.
#[unsafe(no_mangle)]
pub extern "C" fn bench_gate_reopen(cell: *const GateCell) -> i32 {
    let Some(gate) = find(cell) else { return Status::BadHandle as i32 };
    let mut core = gate.lock().unwrap_or_else(PoisonError::into_inner);
    let now = ClockReading {
        moment: Moment { boottime_ns: SystemClock.boottime_ns(), raw_ns: SystemClock.raw_ns() },
        tsc: None,
    };
    let epoch = core.status(now.moment).epoch_seen + 1;
    core.grant(epoch, TTL_NS, now.moment, &now, &mut Vec::new())
        .map_or_else(|e| e.status() as i32, |_| 0)
}
