//! Checks the source tree against the layers in `docs/internals/architecture.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

const ARCHITECTURE: &str = include_str!("../../docs/internals/architecture.md");

/// Returns the rows of the table whose header starts with `header`. Each cell is reduced to the
/// names that it has in backticks.
fn table(header: &str) -> Vec<Vec<Vec<&'static str>>> {
    let lines = ARCHITECTURE.lines().skip_while(|line| !line.starts_with(header));
    let rows = lines.skip(2).take_while(|line| line.starts_with('|'));
    let names = |cell: &'static str| cell.split('`').skip(1).step_by(2).collect();
    rows.map(|row| row.split('|').skip(1).map(names).collect()).collect()
}

fn first_column(header: &str) -> BTreeSet<String> {
    table(header).iter().flat_map(|row| &row[0]).map(|name| (*name).to_owned()).collect()
}

fn folders(parent: &str) -> BTreeSet<String> {
    let entries = fs::read_dir(crate::root().join(parent)).unwrap();
    let folders = entries.map(Result::unwrap).filter(|entry| entry.path().is_dir());
    folders.map(|entry| entry.file_name().into_string().unwrap()).collect()
}

fn files(dir: &Path, extension: &str, out: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files(&path, extension, out);
        } else if path.extension().is_some_and(|e| e == extension) {
            out.push(path);
        }
    }
}

fn rust_files(folder: &str) -> Vec<(PathBuf, String)> {
    let mut paths = Vec::new();
    files(&crate::root().join(folder), "rs", &mut paths);
    paths.sort();
    paths.into_iter().map(|p| (p.clone(), fs::read_to_string(p).unwrap())).collect()
}

/// Returns the library's files. `sim`, `testing` and `tests` are test code and may use every layer.
fn source() -> Vec<(PathBuf, String)> {
    let mut all = rust_files("src");
    all.retain(|(path, _)| !matches!(layer(path).as_deref(), Some("sim" | "testing" | "tests")));
    all
}

fn layer(path: &Path) -> Option<String> {
    let inside = path.strip_prefix(crate::root().join("src")).unwrap();
    (inside.components().count() > 1)
        .then(|| inside.components().next().unwrap().as_os_str().to_str().unwrap().to_owned())
}

/// Returns the names that follow `crate::`, ignoring comments.
fn used_layers(text: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for line in text.lines().filter(|l| !l.trim_start().starts_with("//")) {
        for part in line.split("crate::").skip(1) {
            let name: String =
                part.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
            if !name.is_empty() {
                names.insert(name);
            } else if part.starts_with('{') {
                panic!("`use crate::{{..}}` hides which layers are used: {line}");
            }
        }
    }
    names
}

#[test]
fn layer_table_lists_the_folders_of_src() {
    assert_eq!(first_column("| layer |"), folders("src"));
}

#[test]
fn audit_table_names_files_and_simulators_that_exist() {
    let simulators = include_str!("../../scripts/simulate.py");
    let rows = table("| guarantee |");
    assert!(rows.len() >= 10, "the table has only {} rows", rows.len());
    for row in rows {
        assert!(!row[1].is_empty() && !row[2].is_empty(), "{row:?}");
        // Where no simulator runs the files, the row names the file of their tests.
        let is_simulator = |name: &&&str| simulators.contains(&format!("\"{name}\": Simulator("));
        for path in row[1].iter().chain(row[2].iter().filter(|name| !is_simulator(name))) {
            assert!(crate::root().join("src").join(path).exists(), "{path} does not exist");
        }
    }
}

#[test]
fn groups_do_not_depend_on_shards_and_state_machines_do_no_io() {
    for (folder, forbidden) in [
        ("src/ledger/replication/group", &["shard::"][..]),
        ("src/replication/group", &["shard::", "runtime::", "crate::node", "crate::engine"]),
        ("src/replication/shard", &["runtime::", "crate::node", "crate::engine"]),
        ("src/orchestrator/planner", &["runtime::", "crate::node", "crate::engine"]),
    ] {
        for (path, text) in rust_files(folder) {
            for line in text.lines().filter(|line| !line.trim_start().starts_with("//")) {
                assert!(
                    !forbidden.iter().any(|name| line.contains(name)),
                    "{}: {line}",
                    path.display()
                );
            }
        }
    }
}

#[test]
fn layers_use_only_their_listed_dependencies() {
    let layers: BTreeMap<&str, Vec<&str>> =
        table("| layer |").into_iter().map(|row| (row[0][0], row[2].clone())).collect();
    let mut seen = BTreeSet::new();
    for (path, text) in source() {
        let Some(from_layer) = layer(&path) else { continue };
        let allowed = &layers[from_layer.as_str()];
        for to_layer in used_layers(&text) {
            assert_ne!(to_layer, "sim", "{} depends on the simulator", path.display());
            if to_layer != from_layer && layers.contains_key(to_layer.as_str()) {
                assert!(
                    allowed.contains(&to_layer.as_str()),
                    "{}: {from_layer} may not use {to_layer}",
                    path.display()
                );
                seen.insert((from_layer.clone(), to_layer));
            }
        }
    }
    assert!(seen.len() >= 5, "the source scan found too few dependencies: {seen:?}");
}

/// The modules of the ledger that an auditor of the lock table must read.
const LOCK_TABLE: &str = "locks sessions bounds budget clock common context event key_range \
                          outcome params pattern_map rejection spec view watch_registry";

/// Types from other modules that these files only carry, as a field or in a variant.
const CARRIED: &[(&str, &str)] = &[
    ("common.rs", "decisions::Decision"),
    ("common.rs", "recovery::RecoveryFloors"),
    ("context.rs", "components::Components"),
    ("event.rs", "history::HistoryEntry"),
    ("outcome.rs", "components::ComponentOutcome"),
    ("rejection.rs", "acl::Resource"),
];

/// Returns the text that follows each `prefix`, up to the end of its path.
fn paths_after<'a>(line: &'a str, prefix: &'a str) -> impl Iterator<Item = &'a str> {
    let is_in_path = |c: char| c.is_alphanumeric() || "_:".contains(c);
    line.split(prefix).skip(1).map(move |rest| rest.split(|c| !is_in_path(c)).next().unwrap())
}

#[test]
fn lock_table_reaches_the_components_only_through_its_hooks() {
    let is_allowed = |path: &str| {
        let module = path.split([':', '/', '.']).next().unwrap();
        LOCK_TABLE.split(' ').any(|allowed| allowed == module)
    };
    let ledger = crate::root().join("src/ledger");
    // The members of `OpContext`, apart from the components, and the methods of `Hooks`.
    let mut members = BTreeSet::new();
    for file in ["context.rs", "locks/hooks.rs"] {
        let text = fs::read_to_string(ledger.join(file)).unwrap();
        let names = paths_after(&text, "fn ").chain(paths_after(&text, "pub(super) "));
        members.extend(names.map(|name| name.trim_end_matches(':').to_owned()));
    }
    assert!(members.remove("components"));
    let mut imports = BTreeSet::new();
    for (path, text) in rust_files("src/ledger") {
        let file = path.strip_prefix(&ledger).unwrap().to_str().unwrap();
        if !is_allowed(file) {
            continue;
        }
        let depth = file.matches('/').count() + usize::from(!file.ends_with("mod.rs"));
        let root = "super::".repeat(depth);
        let product = text.split("mod tests {").next().unwrap();
        for line in product.lines().filter(|line| !line.trim_start().starts_with("//")) {
            let paths = paths_after(line, &root).chain(paths_after(line, "crate::ledger::"));
            let outside = paths.filter(|path| !is_allowed(path));
            imports.extend(outside.map(|path| (file.to_owned(), path.to_owned())));
            for member in paths_after(line, "cx.") {
                assert!(members.contains(member), "{file} bypasses `Hooks`: {line}");
            }
        }
    }
    let carried = CARRIED.iter().map(|&(file, path)| (file.to_owned(), path.to_owned()));
    assert_eq!(imports, carried.collect());
}

#[test]
fn files_that_serve_only_tests_are_in_folders_of_their_own() {
    const FOLDERS: [&str; 3] = ["sim", "testing", "tests"];
    let mut found = 0;
    for (path, text) in ["src", "bindings", "programs"].into_iter().flat_map(rust_files) {
        let path = path.strip_prefix(crate::root()).unwrap();
        if path.iter().any(|part| FOLDERS.iter().any(|folder| part == *folder)) {
            continue;
        }
        let mut is_for_tests = false;
        for line in text.lines() {
            if let Some(attribute) = line.strip_prefix("#[") {
                let conditions = ["cfg(test", "cfg(any(test", "cfg(all(test"];
                is_for_tests |= conditions.iter().any(|start| attribute.starts_with(start));
            } else if std::mem::take(&mut is_for_tests)
                && let Some((_, name)) = line.strip_suffix(';').and_then(|l| l.split_once("mod "))
            {
                assert!(FOLDERS.contains(&name), "{}: move {name} to `testing`", path.display());
                found += 1;
            }
        }
    }
    assert!(found >= 20, "the source scan found only {found} test modules");
}

/// Names, and the only modules that may mention them. `clippy.toml` restricts single calls.
const RESTRICTED: &[(&str, &[&str])] = &[
    ("bincode::", &["src/base/codec.rs", "src/base/key.rs", "src/base/tagged/"]),
    (
        "minicbor::",
        &["src/base/key.rs", "src/base/tagged/", "src/ledger/replication/group/settings.rs"],
    ),
    ("redb::", &["src/store/"]),
    ("openraft::", &["src/consensus/"]),
    ("format0::", &["src/consensus/migration.rs"]),
    ("hyper::", &["src/http/"]),
    // The compiler cannot see that these paths exist only on Linux.
    ("\"/proc/", &["src/base/platform/", "src/base/config.rs"]),
    ("\"/sys/", &["src/base/platform/", "src/base/config.rs"]),
    // Gossip is only a hint, for looking up primaries and for operators.
    ("crate::gossip::", &["src/gossip/", "src/node/mod.rs", "src/node/peers/"]),
    ("Datagrams", &["src/net/", "src/node/peers/"]),
    (
        "NodePeers",
        &["src/node/core.rs", "src/node/mod.rs", "src/node/peers/", "src/replication/runtime/"],
    ),
    (".masks(", &["src/replication/runtime/hints.rs", "src/replication/runtime/routing.rs"]),
    (".masked_primaries(", &["src/replication/runtime/core.rs"]),
];

#[test]
fn restricted_names_stay_in_their_modules() {
    for (path, text) in source() {
        let name = path.strip_prefix(crate::root()).unwrap().to_str().unwrap();
        if name.contains("/tests/") {
            continue;
        }
        for (restricted, modules) in RESTRICTED {
            let mut code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
            assert!(
                modules.iter().any(|module| name.starts_with(module))
                    || !code.any(|line| line.contains(restricted)),
                "{name} uses {restricted}, which belongs to {modules:?}"
            );
        }
    }
}

/// The files of the ledger that may name a lock, an atomic or a cell, and why.
const SHARED_STATE_EXCEPTIONS: &[(&str, &str, &str)] = &[
    ("state.rs", "Mutex", "in test builds, `RECORDED_ENTRIES` collects the entries of all ledgers"),
    ("replication/group/waits.rs", "Cell", "in test builds, a scenario can waive one wait"),
    ("replication/group/waits.rs", "thread_local", "the same"),
    ("locks/key_table.rs", "Cell", "a unit test counts the calls of a hash function"),
];

#[test]
fn ledger_has_no_interior_mutability() {
    const NAMES: [&str; 8] =
        ["Mutex", "RwLock", "Atomic", "Cell", "OnceLock", "Lazy", "thread_local", "static mut"];
    let (ledger, mut found) = (crate::root().join("src/ledger"), BTreeSet::new());
    for (path, text) in rust_files("src/ledger") {
        let file = path.strip_prefix(&ledger).unwrap().to_str().unwrap();
        for line in text.lines().filter(|line| !line.trim_start().starts_with("//")) {
            let named = NAMES.into_iter().filter(|name| line.contains(name));
            found.extend(named.map(|name| (file.to_owned(), name)));
        }
    }
    let allowed = SHARED_STATE_EXCEPTIONS.iter().map(|&(file, name, _)| (file.to_owned(), name));
    assert_eq!(found, allowed.collect());
}

/// Types that contain no enum, so that minicbor cannot mistake an unknown variant for `None`.
const SCALARS: &str = "bool u8 u16 u32 u64 i8 i16 i32 i64 String Key Token SessionId Duration";

/// The compiler accepts a plain `#[n(..)]` on these fields, but the result is wrong or wasteful.
#[test]
fn tagged_fields_have_the_attribute_that_their_type_needs() {
    for (path, text) in source() {
        for after_tag in text.split("#[n(").skip(1) {
            let field = after_tag.split_once(")]").unwrap().1.split([',', '{']).next().unwrap();
            // A variant's tag is followed by that of its first field.
            let field = field.split("(#[").next().unwrap().split("#[cbor").next().unwrap();
            let optional = field.split_once("Option<").and_then(|(_, rest)| rest.split('>').next());
            assert!(
                optional.is_none_or(|inner| SCALARS.split(' ').any(|scalar| scalar == inner))
                    && !field.contains("Vec<u8>")
                    && !field.contains("[u8"),
                "{}: see src/base/tagged/mod.rs for the attribute of `{}`",
                path.display(),
                field.trim()
            );
        }
    }
}
