//! Replays logs that the simulators have recorded under earlier releases. This build must decide
//! what those releases decided; see "Changing a rule" in CONTRIBUTING.md.
//!
//! `tests/compat/RELEASE/histories` has two files for each history: NAME.log with the feature level
//! and the entries, and NAME.txt with the decisions.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

use crate::base::FeatureLevel;
use crate::base::codec::{self, EnvelopeKind};
use crate::base::sync::lock;
use crate::ledger::{Ledger, LogEntry, LogId, Params, RECORDED_ENTRIES};

use super::{deployment, replication};

type History = (FeatureLevel, Vec<(LogId, LogEntry)>);
type Source = (&'static str, fn(u64), &'static [u64]);

/// The name of a history, the simulator that produces it, and the seeds. These seeds were chosen
/// because together they catch the most mutants.
const SOURCES: [Source; 3] = [
    ("groups", replication::run_groups, &[10, 23, 26, 62, 91, 95, 101, 107, 108, 123]),
    ("shards", replication::run_shards, &[1, 3, 8, 13, 15]),
    ("deployment", deployment::run_every_feature, &[0]),
];
/// The decisions that the histories must have between them.
const KINDS: [&str; 12] = [
    "Refused", "Opened", "Ended", "Granted", "Lost", "Dequeued", "Claimed", "Issued", "Attempt",
    "Finished", "Group", "Owner",
];

fn releases() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat")
}

/// Returns one line for each decision, and one for the final digest.
fn replay((level, entries): &History) -> String {
    let (mut ledger, mut text) = (Ledger::at_level(Params::default(), *level), String::new());
    for (at, entry) in entries {
        ledger.apply(*at, entry, None, &mut Vec::new(), &mut Vec::new());
        for decision in ledger.last_decisions() {
            writeln!(text, "{} {decision:?}", at.index).unwrap();
        }
    }
    writeln!(text, "{:?}", ledger.decision_digest()).unwrap();
    text
}

#[test]
fn recorded_histories_lead_to_the_recorded_decisions() {
    let mut all_decisions = String::new();
    for release in fs::read_dir(releases()).unwrap() {
        let Ok(files) = fs::read_dir(release.unwrap().path().join("histories")) else { continue };
        for log in files.map(|file| file.unwrap().path()) {
            if log.extension().is_none_or(|extension| extension != "log") {
                continue;
            }
            let bytes = fs::read(&log).unwrap();
            let history: History =
                codec::decode_large(EnvelopeKind::Entry, &bytes, 1 << 28).unwrap();
            let recorded = fs::read_to_string(log.with_extension("txt")).unwrap();
            let replayed = replay(&history);
            if let Some((old, new)) = recorded.lines().zip(replayed.lines()).find(|(a, b)| a != b) {
                panic!(
                    "{}: a rule has changed, so members of two releases would disagree.\n\
                     recorded: {old}\nreplayed: {new}\n\
                     Keep the old rule up to feature level {}, and apply the new one only at a new \
                     level; see \"Changing a rule\" in CONTRIBUTING.md.",
                    log.display(),
                    history.0.0
                );
            }
            all_decisions += &recorded;
        }
    }
    for kind in KINDS {
        assert!(all_decisions.contains(&format!(" {kind}")), "no history has a decision {kind}");
    }
}

/// Must run alone, because it records every ledger of the process.
#[test]
fn record() {
    if std::env::var_os("RECORD_HISTORIES").is_none() {
        return;
    }
    let release = env!("CARGO_PKG_VERSION").rsplit_once('.').unwrap().0;
    let folder = releases().join(release).join("histories");
    fs::create_dir_all(&folder).unwrap();
    let level = FeatureLevel::RELEASED;
    for (name, simulate, seeds) in SOURCES {
        for &seed in seeds {
            let log = folder.join(format!("{name}-{seed}-level-{}.log", level.0));
            // Recording again would make a changed rule the recorded one.
            if log.exists() {
                continue;
            }
            *lock(&RECORDED_ENTRIES) = Some(BTreeMap::new());
            simulate(seed);
            let entries = lock(&RECORDED_ENTRIES).take().unwrap();
            let history = (level, entries.into_values().collect());
            fs::write(log.with_extension("txt"), replay(&history)).unwrap();
            fs::write(log, codec::encode(EnvelopeKind::Entry, &history).unwrap()).unwrap();
        }
    }
}
