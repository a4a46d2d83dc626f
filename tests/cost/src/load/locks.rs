//! Fills the tables of locks, sessions, the ACL and the small components.

use super::{Attack, Client, Scale};

pub fn fill(_client: &mut dyn Client, _scale: Scale) -> Attack {
    Attack::default()
}
