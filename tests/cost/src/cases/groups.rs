//! Hostile states of groups, servers, shards and the catalog.

use super::{Case, repeat};
use crate::load::{self, Scale};
use crate::member::Member;

pub const CASES: &[Case] = &[("groups::full_tables", full_tables)];

fn full_tables(member: &mut Member) {
    let attack = load::groups::fill(member, Scale(100));
    repeat(member, &attack);
}
