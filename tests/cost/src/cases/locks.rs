//! Hostile states of locks, sessions, the ACL and the small components.

use super::{Case, repeat};
use crate::load::{self, Scale};
use crate::member::Member;

pub const CASES: &[Case] = &[("locks::full_tables", full_tables)];

fn full_tables(member: &mut Member) {
    let attack = load::locks::fill(member, Scale(100));
    repeat(member, &attack);
}
