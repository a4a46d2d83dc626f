//! The cases. Each builds a state on a new [`Member`], which measures every step.

mod groups;
mod locks;
mod samples;
mod schedules;

use crate::load::{Attack, Client};
use crate::member::Member;

pub type Case = (&'static str, fn(&mut Member));

pub fn all() -> impl Iterator<Item = Case> {
    [locks::CASES, schedules::CASES, groups::CASES, samples::CASES].into_iter().flatten().copied()
}

/// Repeats an attack until its requests have filled several entries.
fn repeat(member: &mut Member, attack: &Attack) {
    for query in &attack.queries {
        member.query(query).unwrap();
    }
    let count = attack.requests.len().max(256);
    member.run(attack.requests.iter().cycle().take(count).cloned().collect());
}
