//! Clock and task spawning for a member. In simulations, time is virtual and each task belongs to a
//! simulated machine.

use tokio::time::Instant;

pub(super) use crate::base::task::{spawn, spawn_on};

/// Returns the runtime's current time, which is virtual in simulations.
#[expect(clippy::disallowed_methods, reason = "the layer's only clock")]
pub(crate) fn now() -> Instant {
    Instant::now()
}
