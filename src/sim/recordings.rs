//! Replays the logs and loads the snapshots that earlier releases have recorded. This build must
//! decide what they decided, and store what they stored; see "Changing a rule" in CONTRIBUTING.md.
//!
//! A folder `tests/compat/*/histories` has these files for each history: NAME.log with the feature
//! level and the entries, NAME.txt with the decisions, and NAME.INDEX.snapshot with the state after
//! some of the entries.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

use crate::base::codec::{self, EnvelopeKind};
use crate::base::sync::lock;
use crate::base::{FeatureLevel, Token};
use crate::ledger::tests::kinds::{Kinds, decisive_parts};
use crate::ledger::tests::scenes::{BACKLOGS, OTHERS};
use crate::ledger::{CLOCK_TOKENS, Ledger, LogEntry, LogId, Params, RECORDED_ENTRIES, Restore};

use super::{deployment, replication};

type Source = (&'static str, fn(u64), &'static [u64]);

/// The name of a history, the simulator that produces it, and the seeds. These seeds were chosen
/// because together they catch the most mutants.
const SOURCES: [Source; 3] = [
    ("groups", replication::run_groups, &[10, 23, 26, 62, 91, 95, 101, 107, 108, 123]),
    ("shards", replication::run_shards, &[1, 3, 8, 13, 15]),
    ("deployment", deployment::run_every_feature, &[0]),
];
/// The decisions that the histories must have between them.
const DECISIONS: [&str; 13] = [
    "Refused",
    "Opened",
    "Ended",
    "Granted",
    "Lost",
    "Dequeued",
    "Claimed",
    "Issued",
    "Attempt",
    "Finished",
    "Committed",
    "Group",
    "Owner",
];
const ADVICE: &str = "A rule or a layout has changed, so members of two releases would disagree. \
    Keep the old one up to the recorded feature level; see \"Changing a rule\" in CONTRIBUTING.md.";

fn releases() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat")
}

/// Returns the recorded files that have this extension.
fn files(extension: &str) -> Vec<PathBuf> {
    let releases = fs::read_dir(releases()).unwrap().map(|release| release.unwrap().path());
    let folders = releases.filter_map(|release| fs::read_dir(release.join("histories")).ok());
    let mut files = Vec::from_iter(folders.flatten().map(|file| file.unwrap().path()));
    files.retain(|file| file.extension().is_some_and(|own| own == extension));
    files.sort();
    files
}

fn snapshot_of(ledger: &Ledger) -> Vec<u8> {
    let mut snapshot = Vec::new();
    let mut write = |part: &[u8]| {
        snapshot.extend_from_slice(part);
        Ok(())
    };
    ledger.snapshot(&mut write).unwrap();
    snapshot
}

fn restore(path: &Path) -> Ledger {
    let mut restore = Restore::new();
    let restored = restore.push(&fs::read(path).unwrap()).and_then(|()| restore.finish());
    restored.unwrap_or_else(|error| panic!("{}: {error}\n{ADVICE}", path.display()))
}

fn has_backlog(ledger: &Ledger) -> bool {
    ledger.next_deadline().is_some_and(|deadline| deadline <= ledger.clock_ms())
}

fn assert_same<'a>(
    path: &Path,
    recorded: impl IntoIterator<Item = &'a str>,
    replayed: impl IntoIterator<Item = &'a str>,
) {
    let recorded = recorded.into_iter().chain(["the end"]);
    let mut pairs = recorded.zip(replayed.into_iter().chain(["the end"]));
    if let Some((old, new)) = pairs.find(|(old, new)| old != new) {
        let common = old.bytes().zip(new.bytes()).take_while(|(a, b)| a == b).count();
        let near = |text: &str| String::from_iter(text.chars().skip(common.max(99) - 99).take(200));
        panic!("{}: {ADVICE}\nrecorded: {}\nreplayed: {}", path.display(), near(old), near(new));
    }
}

struct History {
    path: PathBuf,
    level: FeatureLevel,
    entries: Vec<(LogId, LogEntry)>,
}

impl History {
    fn read(path: PathBuf) -> History {
        let decoded = codec::decode_large(EnvelopeKind::Entry, &fs::read(&path).unwrap(), 1 << 28);
        let (level, entries) =
            decoded.unwrap_or_else(|error| panic!("{}: {error}\n{ADVICE}", path.display()));
        History { path, level, entries }
    }

    fn all() -> impl Iterator<Item = History> {
        files("log").into_iter().map(History::read)
    }

    fn start(&self) -> Ledger {
        let mut ledger = Ledger::at_level(Params::default(), self.level);
        if self.level >= CLOCK_TOKENS && self.is_scene("deployment-0") {
            // A history lacks the bootstrap, which keeps a real cluster from starting at token 1.
            ledger.advance_tokens_past(Token(1));
        }
        ledger
    }

    fn snapshot_path(&self, ledger: &Ledger) -> PathBuf {
        self.path.with_extension(format!("{}.snapshot", ledger.applied().index))
    }

    fn is_scene(&self, name: &str) -> bool {
        self.path.ends_with(format!("{name}-level-{}.log", self.level.0))
    }

    /// Applies the entries that `ledger` lacks, and calls `visit` after each. Returns one line for
    /// each decision, and one for the final digest.
    fn replay(&self, mut ledger: Ledger, mut visit: impl FnMut(&Ledger)) -> String {
        let (start, mut text) = (ledger.applied().index, String::new());
        for (at, entry) in self.entries.iter().filter(|(at, _)| at.index > start) {
            ledger.apply(*at, entry, None, &mut Vec::new(), &mut Vec::new());
            for decision in ledger.last_decisions() {
                writeln!(text, "{} {decision:?}", at.index).unwrap();
            }
            visit(&ledger);
        }
        writeln!(text, "{:?}", ledger.decision_digest()).unwrap();
        text
    }

    fn recorded_decisions(&self) -> String {
        fs::read_to_string(self.path.with_extension("txt")).unwrap()
    }
}

#[test]
fn recorded_histories_lead_to_the_recorded_decisions_and_snapshots() {
    for history in History::all() {
        let recorded = history.recorded_decisions();
        let replayed = history.replay(history.start(), |_| {});
        assert_same(&history.path, recorded.lines(), replayed.lines());
        history.replay(history.start(), |ledger| {
            let path = history.snapshot_path(ledger);
            let Ok(stored) = fs::read(&path) else { return };
            let [old, new] = [stored, snapshot_of(ledger)].map(|bytes| decisive_parts(&bytes));
            assert_same(&path, old.iter().map(String::as_str), new.iter().map(String::as_str));
            let resumed = history.replay(restore(&path), |_| {});
            assert_same(&path, recorded.lines().last(), resumed.lines().last());
        });
    }
}

#[test]
fn recorded_snapshots_are_written_again_as_they_were() {
    for path in files("snapshot") {
        let is_same = snapshot_of(&restore(&path)) == fs::read(&path).unwrap();
        assert!(is_same, "{}: {ADVICE}", path.display());
    }
}

#[test]
fn every_kind_of_operation_row_decision_and_backlog_is_recorded() {
    let (mut kinds, mut decisions) = (Kinds::default(), String::new());
    for history in History::all() {
        let requests = history.entries.iter().flat_map(|(_, entry)| &entry.ops);
        requests.for_each(|request| kinds.add_operation(&request.op));
        decisions += &history.recorded_decisions();
    }
    let snapshots = files("snapshot");
    snapshots.iter().for_each(|path| _ = kinds.add_snapshot(&fs::read(path).unwrap()));
    let mut missing = kinds.missing();
    missing.extend(DECISIONS.iter().filter(|kind| !decisions.contains(&format!(" {kind}"))));
    for (name, _) in BACKLOGS {
        let is_own = |path: &&PathBuf| path.file_name().unwrap().to_str().unwrap().contains(name);
        if !snapshots.iter().filter(is_own).any(|path| has_backlog(&restore(path))) {
            missing.push(name);
        }
    }
    assert!(missing.is_empty(), "add and record a scene for each of these: {missing:?}");
}

/// A new kind of operation can be recorded only at the current level, which it must then require.
#[test]
fn no_operation_claims_a_level_that_lacked_it() {
    let (mut histories, mut first_levels) = (Vec::from_iter(History::all()), BTreeMap::new());
    histories.sort_by_key(|history| history.level);
    for history in histories {
        for request in history.entries.iter().flat_map(|(_, entry)| &entry.ops) {
            let mut kinds = Kinds::default();
            kinds.add_operation(&request.op);
            for kind in kinds.seen() {
                let first = *first_levels.entry(kind).or_insert(history.level);
                assert!(request.op.feature_level() >= first, "{kind} must require {first:?}");
            }
        }
    }
}

/// Records what is missing. Must run alone, because it records every ledger of the process.
#[test]
fn record() {
    if std::env::var_os("RECORD_HISTORIES").is_none() {
        return;
    }
    let release = env!("CARGO_PKG_VERSION").rsplit_once('.').unwrap().0;
    let folder = releases().join(release).join("histories");
    fs::create_dir_all(&folder).unwrap();
    for (name, simulate, seeds) in SOURCES {
        for &seed in seeds {
            record_history(&folder, &format!("{name}-{seed}"), || simulate(seed));
        }
    }
    BACKLOGS.iter().chain(OTHERS).for_each(|(name, play)| record_history(&folder, name, play));
    record_snapshots();
}

fn record_history(folder: &Path, name: &str, play: impl FnOnce()) {
    let level = FeatureLevel::RELEASED;
    let path = folder.join(format!("{name}-level-{}.log", level.0));
    // Recording again would make a changed rule the recorded one.
    if path.exists() {
        return;
    }
    *lock(&RECORDED_ENTRIES) = Some(BTreeMap::new());
    play();
    let entries = Vec::from_iter(lock(&RECORDED_ENTRIES).take().unwrap().into_values());
    fs::write(&path, codec::encode(EnvelopeKind::Entry, &(level, &entries)).unwrap()).unwrap();
    let history = History { path, level, entries };
    let decisions = history.replay(history.start(), |_| {});
    fs::write(history.path.with_extension("txt"), decisions).unwrap();
}

/// Gives each history that has no snapshots one at its end, one at the start of a scene's backlog,
/// and one wherever a kind of row occurs for the first time.
fn record_snapshots() {
    let mut kinds = Kinds::default();
    files("snapshot").iter().for_each(|path| _ = kinds.add_snapshot(&fs::read(path).unwrap()));
    for history in History::all() {
        let last = history.entries.last().unwrap().0;
        if history.path.with_extension(format!("{}.snapshot", last.index)).exists() {
            continue;
        }
        let mut needs_backlog = BACKLOGS.iter().any(|(name, _)| history.is_scene(name));
        history.replay(history.start(), |ledger| {
            let snapshot = snapshot_of(ledger);
            let is_backlog = has_backlog(ledger) && std::mem::take(&mut needs_backlog);
            if kinds.add_snapshot(&snapshot) || is_backlog || ledger.applied() == last {
                fs::write(history.snapshot_path(ledger), snapshot).unwrap();
            }
        });
        if history.is_scene("every-row") {
            // No entry causes a forced recovery, so this snapshot belongs to no index.
            let path = history.path.with_extension(format!("{}.snapshot", last.index));
            let mut ledger = restore(&path);
            ledger.recover_snapshot(0, 1_800_000_000_000_000, 1_800_000_060_000_000);
            fs::write(history.path.with_extension("recovered.snapshot"), snapshot_of(&ledger))
                .unwrap();
        }
    }
}
