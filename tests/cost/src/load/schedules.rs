//! Fills the tables of schedules, workers and runs.

use super::{Attack, Client, Scale};

pub fn fill(_client: &mut dyn Client, _scale: Scale) -> Attack {
    Attack::default()
}
