//! The lowest layer: IDs, errors, configuration, clocks, randomness and serialization. It depends
//! on no other layer.

#[cfg(feature = "cluster")]
pub(crate) mod account;
pub mod change_feed;
pub mod clock;
pub mod close_on_fork;
pub(crate) mod code;
pub mod codec;
pub(crate) mod completion;
pub mod config;
pub mod descriptor;
pub mod error;
pub mod escape;
pub mod histogram;
pub mod ids;
pub mod interrupt;
pub mod json;
pub mod key;
mod ledger_limit;
pub mod level;
pub mod log_level;
#[cfg(feature = "cluster")]
pub mod pending;
pub mod permissions;
pub(crate) mod platform;
pub mod process;
#[cfg(feature = "cluster")]
pub(crate) mod rejections;
pub mod response_reader;
pub mod rng;
pub mod secret_file;
pub mod settings_file;
pub mod status;
pub mod suggestions;
pub mod sync;
pub mod tagged;
#[cfg(feature = "cluster")]
pub(crate) mod task;
#[cfg(test)]
pub(crate) mod testing;
pub mod text;
pub mod thread;
pub mod time;
pub(crate) mod timekeeping;
mod tree;
pub mod user_file;
pub mod wire_error;
pub(crate) mod work;
pub mod worker_pool;

pub use clock::{Clock, Moment, SystemClock, VirtualClock};
pub use config::Config;
pub use error::{Error, Result};
pub use ids::{NodeId, SessionId, Token};
pub use key::{Key, KeyRef};
pub use ledger_limit::LedgerLimit;
pub use level::FeatureLevel;
pub use rng::{Rng, SeededRng, SystemRng};
pub use status::Status;
#[cfg(all(feature = "cluster", test))]
pub(crate) use testing::watch;
#[cfg(test)]
pub(crate) use testing::{captured_log, simulated_machine, simulated_thread};
pub use time::{LedgerTime, LocalTime};
#[cfg(all(feature = "cluster", not(test)))]
pub(crate) use tokio::sync::watch;
pub(crate) use tree::CollectTree;
pub use wire_error::WireError;
