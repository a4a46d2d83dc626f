//! Hostile states of schedules, workers and runs.

use super::{Case, repeat};
use crate::load::{self, Scale};
use crate::member::Member;

pub const CASES: &[Case] = &[("schedules::full_tables", full_tables)];

fn full_tables(member: &mut Member) {
    let attack = load::schedules::fill(member, Scale(100));
    repeat(member, &attack);
}
