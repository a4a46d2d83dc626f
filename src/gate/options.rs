//! Gate settings.

use crate::base::{Config, Error, Result};

/// How a gate treats writes while it has no valid lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum GateMode {
    /// Unsafe option: every write is admitted without a check.
    #[serde(rename = "disabled")]
    Disabled,
    /// Unsafe option: every write is admitted. Writes that would have been rejected are counted.
    #[serde(rename = "log-only")]
    LogOnly,
    /// Writes without a valid lease are rejected.
    #[serde(rename = "block-write")]
    Block,
}

impl GateMode {
    /// Returns the name used in settings and status output.
    pub const fn name(self) -> &'static str {
        match self {
            GateMode::Disabled => "disabled",
            GateMode::LogOnly => "log-only",
            GateMode::Block => "block-write",
        }
    }
}

impl std::str::FromStr for GateMode {
    type Err = Error;
    fn from_str(word: &str) -> Result<GateMode> {
        [GateMode::Disabled, GateMode::LogOnly, GateMode::Block]
            .into_iter()
            .find(|m| m.name() == word)
            .ok_or_else(|| {
                Error::invalid(
                    "mode",
                    format_args!("{word:?} is not one of disabled, log-only, block-write"),
                )
            })
    }
}

impl std::fmt::Display for GateMode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

/// Gate settings. Durations are in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GateOptions {
    /// Initial enforcement mode. Change it at runtime with [`super::Publisher::set_mode`].
    pub mode: GateMode,
    /// Minimum TTL of a lease that a controller grants in a heartbeat. A heartbeat with a shorter
    /// TTL is rejected.
    pub ttl_min_ns: u64,
    /// Maximum TTL of a lease that a controller grants in a heartbeat. A heartbeat with a longer
    /// TTL is rejected.
    pub ttl_max_ns: u64,
    /// Refresh window. The gate stops admitting writes if the library's background thread does not
    /// refresh the gate's deadline within this time.
    pub refresh_window_ns: u64,
    /// New writes are rejected for this long before the lease expires, so that writes in flight
    /// have time to finish. `None` means a tenth of the TTL.
    pub drain_budget_ns: Option<u64>,
    /// Maximum epoch increase accepted from a heartbeat or from a report of another holder.
    pub epoch_jump_max: u64,
    /// Unsafe option: admit writes from startup until the first grant.
    pub start_open: bool,
    /// Action on lease expiry, in addition to closing the gate.
    pub on_expiry: OnExpiry,
    /// Maximum interval between the host's watchdog pings. 0 disables the watchdog.
    pub watchdog_timeout_ns: u64,
}

/// Action on lease expiry, in addition to closing the gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnExpiry {
    /// No further action.
    None,
    /// Abort the process if writes are in flight.
    Abort,
    /// Always abort the process.
    AbortAlways,
}

const MS: u64 = 1_000_000;

impl GateOptions {
    /// Reads the `gate.*` settings.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] if two settings conflict.
    pub fn from_config(config: &Config) -> Result<GateOptions> {
        let ms = |name: &str| config.number(name).map(|v| v * MS);
        let budget = ms("gate.drain_budget_ms")?;
        let options = GateOptions {
            mode: config.get("gate.mode")?.parse()?,
            ttl_min_ns: ms("gate.ttl_min_ms")?,
            ttl_max_ns: ms("gate.ttl_max_ms")?,
            refresh_window_ns: ms("gate.refresh_window_ms")?,
            drain_budget_ns: (budget != 0).then_some(budget),
            epoch_jump_max: config.number("gate.epoch_jump_max")?,
            start_open: config.flag("gate.start_open")?,
            on_expiry: match config.get("gate.on_expiry")? {
                "abort" => OnExpiry::Abort,
                "abort-always" => OnExpiry::AbortAlways,
                _ => OnExpiry::None,
            },
            watchdog_timeout_ns: ms("gate.watchdog_timeout_ms")?,
        };
        if options.ttl_min_ns > options.ttl_max_ns {
            return Err(Error::invalid("gate.ttl_min_ms", "must not exceed gate.ttl_max_ms"));
        }
        Ok(options)
    }
}
