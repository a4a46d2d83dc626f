//! Compares the numbers in the comments of the stable headers with the constants that enforce them.

use std::fs;
use std::path::Path;

use tenure::base::ids::NODE_ID_MAX;
use tenure::base::key::KEY_MAX;
use tenure::ledger::replication::REPLICA_HOSTS_MAX;
use tenure::ledger::schedules::{
    ATTEMPTS_MAX, LEASE_MAX_MS, LEASE_MIN_MS, MESSAGE_MAX, MISFIRE_LIMIT_MAX, MisfirePolicy,
    NAME_MAX, OVERLAP_LIMIT_MAX, PARAMS_MAX, Schedule, TASKS_MAX, WINDOWS_MAX,
};
use tenure::ledger::{HOLDERS_MAX, KEYS_MAX, METADATA_MAX, REVOKE_REASON_MAX};
use tenure::node::{
    LOCK_DELAY_MAX, LOSSES_MAX, REPLICAS_RESERVE, SESSIONS_RESERVE, TTL_MAX, TTL_MIN,
};
use tenure::orchestrator::{LIST_MAX, LOCK_TTL_MARGIN_MS};

use crate::base::tenure_error;
use crate::election::LISTED_JOBS_MAX;
use crate::holders::LISTED_LOCKS_MAX;
use crate::{gate, log, orchestrator, task};

/// Phrases whose numbers are no limits or defaults.
const OTHER_PHRASES: &[&str] = &[
    "1-99",
    "100-199",
    "200-299",
    "900-999",
    "major * 1000000 + minor * 1000",
    "2^53",
    "2^63",
    "offset, 5000)",
    "minute of the day, 0 to 1439",
    "24 hours",
    "else 24 h;",
    // tests/c/stacks.c measures this.
    "64 KiB of stack",
];

/// Returns the phrases that state a limit, with the numbers that are in force.
fn phrases() -> Vec<String> {
    let (ttl_min, ttl_max) = (TTL_MIN.as_millis(), TTL_MAX.as_millis());
    let (sessions, replicas) = (SESSIONS_RESERVE.as_secs(), REPLICAS_RESERVE.as_secs());
    let skipping = Schedule { misfire: MisfirePolicy::Skip, ..Schedule::default() };
    vec![
        format!("release, in ms; at most {ttl_max}."),
        format!("key, 1 to {KEY_MAX} bytes"),
        format!("name, 1 to {KEY_MAX} bytes"),
        format!("prefix, at most {KEY_MAX} bytes"),
        format!("job names, at most {KEY_MAX} bytes"),
        format!("1 to {NODE_ID_MAX} printable ASCII"),
        format!("1 to {NODE_ID_MAX} characters"),
        format!("{ttl_min} to {ttl_max}"),
        format!("from {ttl_min} to the setting"),
        format!("at most {ttl_max}, or TENURE_FOREVER"),
        format!("in ms; at most {}.", LOCK_DELAY_MAX.as_millis()),
        format!("holder, at most {METADATA_MAX} bytes"),
        format!("metadata, at most {METADATA_MAX} bytes"),
        format!("proclaim, at most {METADATA_MAX} bytes"),
        format!("value, at most {METADATA_MAX} bytes"),
        format!("Up to {HOLDERS_MAX} shared holders"),
        format!("Number of keys, 1 to {KEYS_MAX}."),
        format!("its last {LOSSES_MAX} losses"),
        format!("holders, at most {REVOKE_REASON_MAX} bytes"),
        format!("number of locks, 1 to {LISTED_LOCKS_MAX}."),
        format!("number of jobs, 1 to {LISTED_JOBS_MAX}."),
        format!("{} lines are queued", log::QUEUE_CAPACITY),
        format!("UTF-8 text of at most {} bytes", log::MESSAGE_MAX),
        format!("Always {}, set by the library", size_of::<tenure_error>()),
        format!("\"lease_\". At most {} bytes", gate::NAME_MAX),
        format!("CR LF. At most {} bytes", gate::NAME_MAX),
        format!("up to {REPLICA_HOSTS_MAX} groups"),
        format!("granter's lock, 1 to {KEY_MAX} bytes"),
        format!("service address; at most {METADATA_MAX} bytes"),
        format!("but {sessions} s, or all but {replicas} s"),
        format!("the limit of {ATTEMPTS_MAX}, to which"),
        format!("parameters, at most {} KiB", PARAMS_MAX >> 10),
        format!("1 to {NAME_MAX} printable ASCII"),
        format!("tasks, 1 to {TASKS_MAX}."),
        format!("windows, at most {WINDOWS_MAX}."),
        format!("blackouts, at most {WINDOWS_MAX}."),
        format!("0 means {} s if the misfire", skipping.start_deadline().unwrap() / 1_000),
        format!("each plus {} s", LOCK_TTL_MARGIN_MS / 1_000),
        format!("1 to {MISFIRE_LIMIT_MAX} if the misfire"),
        format!("1 to {OVERLAP_LIMIT_MAX} if the overlap"),
        format!("{LEASE_MIN_MS} to {LEASE_MAX_MS}."),
        format!("operators, at most {} bytes", orchestrator::NAME_MAX),
        format!("The first {MESSAGE_MAX} are kept"),
        format!("ticks, at most {LIST_MAX}."),
        format!("failure, at most {} bytes", task::TEXT_MAX),
    ]
}

/// Returns the comments of a header as one line.
fn comments(header: &str) -> String {
    let lines = header.lines().filter_map(|line| line.trim_start().strip_prefix("* "));
    Vec::from_iter(lines.flat_map(str::split_whitespace)).join(" ")
}

#[test]
fn every_number_in_a_stable_header_is_the_one_in_force() {
    let include = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../include");
    let umbrella = fs::read_to_string(include.join("tenure.h")).unwrap();
    let names = umbrella.lines().filter_map(|line| line.strip_prefix("#include "));
    let read = |name: &str| fs::read_to_string(include.join(name.trim_matches('"'))).unwrap();
    let mut text = Vec::from_iter(names.map(|name| comments(&read(name)))).join(" ");
    let mut wrong = Vec::new();
    for phrase in phrases().iter().map(String::as_str).chain(OTHER_PHRASES.iter().copied()) {
        if !text.contains(phrase) {
            wrong.push(format!("no header says: {phrase}"));
        }
        text = text.replace(phrase, "");
    }
    let words = Vec::from_iter(text.split(' '));
    for (at, word) in words.iter().enumerate() {
        let number = word.trim_matches(|c: char| c.is_ascii_punctuation());
        // `documented_defaults_are_those_of_the_core` compares the defaults.
        let is_default = at > 0 && words[at - 1] == "Default:";
        if !is_default && number.parse::<u64>().is_ok_and(|number| number >= 10) {
            wrong.push(format!("not compared: {}", words[at.saturating_sub(8)..=at].join(" ")));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
