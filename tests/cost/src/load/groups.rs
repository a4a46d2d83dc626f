//! Fills the tables of groups, servers, shards and the catalog.

use super::{Attack, Client, Scale};

pub fn fill(_client: &mut dyn Client, _scale: Scale) -> Attack {
    Attack::default()
}
