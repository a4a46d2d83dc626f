//! Generates files from the status and setting tables, and checks that the checked-in copies are
//! current: the classes in `python/tenure/errors.py`, `python/tenure/_arguments/options.py`,
//! `docs/reference/errors.md` and `docs/reference/configuration.md`. `make fix` rewrites them.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;

use tenure::base::config::{SETTINGS, Setting, SettingType};
use tenure::base::status::{FATAL, MAYBE_APPLIED, RETRIABLE, Status};
use tenure::replication::{GROUP_SETTINGS, GroupSettingKind};

const BEGIN: &str = "# Generated from src/base/status.rs: begin";
const END: &str = "# Generated from src/base/status.rs: end";
/// Exception classes that do not correspond to a status of their own.
const HANDWRITTEN_CLASSES: [&str; 10] = [
    "ClusterError",
    "ContentionError",
    "Error",
    "GateError",
    "LeaseError",
    "LibraryError",
    "LockTimeout",
    "StateError",
    "StorageError",
    "UsageError",
];

fn path(name: &str) -> PathBuf {
    crate::root().join(name)
}

/// Fails unless the checked-in file has this text. `make fix` writes it instead.
pub(super) fn check_file(name: &str, expected: &str) {
    let path = path(name);
    if std::env::var_os("UPDATE_GENERATED").is_some() {
        fs::write(&path, expected).unwrap();
        return;
    }
    let actual = fs::read_to_string(&path).unwrap_or_default();
    assert!(actual == expected, "{name} is out of date; run `make fix` and review the diff");
}

/// Returns the doc comment of a `Status` variant.
fn doc(status: Status) -> String {
    let source = include_str!("../../../src/base/status.rs");
    let line = format!("    {status:?} = {},", status as i32);
    let before: Vec<_> = source.lines().take_while(|l| *l != line).collect();
    assert!(before.len() < source.lines().count(), "{status:?} was not found in the source");
    let mut lines: Vec<_> =
        before.iter().rev().map_while(|l| l.trim().strip_prefix("/// ")).collect();
    lines.reverse();
    assert!(!lines.is_empty(), "{status:?} has no doc comment");
    lines.join(" ")
}

/// Wraps text to lines of at most `width` characters.
fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split(' ') {
        let last = lines.last_mut().unwrap();
        if !last.is_empty() && last.len() + 1 + word.len() > width {
            lines.push(word.to_owned());
        } else {
            if !last.is_empty() {
                last.push(' ');
            }
            last.push_str(word);
        }
    }
    lines
}

fn code_range(status: Status) -> &'static str {
    match status as i32 {
        0 => "Success",
        1..=99 => "Expected outcomes",
        100..=199 => "Usage errors",
        200..=299 => "Environment errors",
        900..=999 => "Library bugs",
        other => panic!("{other} is outside every status code range"),
    }
}

fn python_classes() -> String {
    let py_bool = |yes| if yes { "True" } else { "False" };
    let mut out = String::new();
    let mut by_code = String::new();
    let mut names = String::new();
    for s in Status::ALL.iter().filter(|s| **s != Status::Ok) {
        let spec = s.spec();
        let bases = spec.bases;
        let one_line = doc(*s).replace('`', "``");
        let doc_lines = if one_line.len() + 10 <= 100 {
            format!("    \"\"\"{one_line}\"\"\"\n")
        } else {
            let text = wrap(&one_line, 90);
            format!("    \"\"\"{}\n    \"\"\"\n", text.join("\n    "))
        };
        write!(
            out,
            "class {}({bases}):\n{doc_lines}\n    code = {}\n    status = \"{}\"\n    \
             retriable = {}\n    maybe_applied = {}\n    fatal = {}\n\n\n",
            spec.class,
            *s as i32,
            spec.name,
            py_bool(s.is(RETRIABLE)),
            py_bool(s.is(MAYBE_APPLIED)),
            py_bool(s.is(FATAL)),
        )
        .unwrap();
        writeln!(by_code, "    {}: {},", *s as i32, spec.class).unwrap();
    }
    let mut classes: Vec<_> = Status::ALL
        .iter()
        .map(|s| s.spec().class)
        .filter(|c| !c.is_empty())
        .chain(HANDWRITTEN_CLASSES)
        .collect();
    classes.sort_unstable();
    for class in classes {
        writeln!(names, "    \"{class}\",").unwrap();
    }
    format!("{out}BY_CODE: dict[int, type[Error]] = {{\n{by_code}}}\n\n__all__ = [\n{names}]\n")
}

#[test]
fn python_error_classes_are_current() {
    let name = "python/tenure/errors.py";
    let text = fs::read_to_string(path(name)).unwrap();
    let (head, rest) =
        text.split_once(BEGIN).unwrap_or_else(|| panic!("{name} is missing the marker {BEGIN:?}"));
    let (_, tail) =
        rest.split_once(END).unwrap_or_else(|| panic!("{name} is missing the marker {END:?}"));
    check_file(name, &format!("{head}{BEGIN}\n\n\n{}\n{END}{tail}", python_classes()));
}

#[test]
fn error_reference_is_current() {
    let mut out = String::from(
        "# Errors\n\n\
         Generated from `src/base/status.rs`; `make fix` rewrites it.\n\n\
         Every error has a code, a name and a message that identifies the argument, file, \
         key or limit\n\
         concerned. Where applicable it also carries the operating system's `errno` and a \
         fencing token or\n\
         epoch. Codes are append-only and never reused. Handle an unknown code by its range \
         and its flags.\n\n\
         - **retriable**: a retry may succeed. After `CONFLICT`, read the state again first;\n  \
         after `REPLACED`, restart the transaction.\n\
         - **maybe applied**: the operation may have taken effect although it did not \
         report success.\n\
         - **fatal**: the object can no longer be used.\n\n\
         In C the constant is `TENURE_ERR_<NAME>` and `tenure_status_is(status, flag)` \
         tests a flag.\n\
         In C++ a `tenure::Result` has `error()`, with `status()`, `name()`, `message()`, \
         `retriable()`,\n\
         `maybe_applied()` and `fatal()`; `std::cerr << result.error()` prints it.\n\
         Calling `value()` on a failed result throws the error as a\n\
         `tenure::Exception`, or aborts if exceptions are disabled.\n\
         In Python every class derives from\n\
         `tenure.Error`, with `code`, `status`, `retriable`, `maybe_applied`, `fatal`, \
         `os_errno`, `token`,\n\
         `key` and `reason`. The classes are in `tenure.errors`, and the common ones also \
         in `tenure`.\n\
         A lock request that times out raises `LockTimeout`, a subclass of `OperationTimeout`.\n\
         `ClusterError` is a `ConnectionError`.\n",
    );
    let mut heading = "";
    for s in Status::ALL {
        let spec = s.spec();
        if code_range(*s) != heading {
            heading = code_range(*s);
            write!(
                out,
                "\n## {heading}\n\n\
                 | code | name | Python | flags | meaning |\n|---|---|---|---|---|\n"
            )
            .unwrap();
        }
        let flags: Vec<_> =
            [(RETRIABLE, "retriable"), (MAYBE_APPLIED, "maybe applied"), (FATAL, "fatal")]
                .into_iter()
                .filter(|(flag, _)| s.is(*flag))
                .map(|(_, name)| name)
                .collect();
        let class = match (spec.class, spec.bases) {
            ("", _) => String::new(),
            (class, bases) => format!("`{class}({bases})`"),
        };
        writeln!(
            out,
            "| {} | `{}` | {class} | {} | {} |",
            *s as i32,
            spec.name,
            flags.join(", "),
            doc(*s)
        )
        .unwrap();
    }
    check_file("docs/reference/errors.md", &out);
}

fn accepted_values(value_type: SettingType) -> String {
    match value_type {
        SettingType::Text(what) => what.to_owned(),
        SettingType::NodeId => "a node ID, 1 to 64 characters".to_owned(),
        SettingType::Number(low, high) => format!("{low} to {high}"),
        SettingType::Choice(words) => {
            words.iter().map(|w| format!("`{w}`")).collect::<Vec<_>>().join(", ")
        }
    }
}

fn group_settings_reference() -> String {
    let mut out = String::from(
        "\n## Group settings\n\n\
         Generated from `src/ledger/replication/group/settings.rs`.\n\n\
         These settings belong to a [replica group](../guides/replica-groups.md), not to a node.\n\
         The ledger stores them, so all of the group's servers use the same values. Give them\n\
         when you create the group, or alter them while it runs. The group's status has one\n\
         field for each.\n\n\
         In [`tenure group`](command.md), each setting is an option, and times\n\
         are in seconds: `lease_ttl_ms` is `--lease-ttl SECONDS`. In Python, each is a keyword\n\
         argument, as above: `node.groups.alter(\"orders\", lease_ttl=5)`.\n\n\
         | name | accepts | default | can be altered | what it does |\n|---|---|---|---|---|\n",
    );
    for row in GROUP_SETTINGS {
        let Setting { name, value_type, default, description } = row.setting;
        let accepts = accepted_values(value_type);
        let default = if default.is_empty() { "varies".to_owned() } else { format!("`{default}`") };
        let alterable = if row.kind == GroupSettingKind::Fixed { "no" } else { "yes" };
        writeln!(out, "| `{name}` | {accepts} | {default} | {alterable} | {description} |")
            .unwrap();
    }
    out
}

#[test]
fn settings_reference_is_current() {
    let mut out = String::from(
        "# Settings\n\n\
         Generated from `src/base/config.rs`; `make fix` rewrites it.\n\n\
         A setting has a name and a string value. Both are the same in C (`tenure_node_opts`),\n\
         C++ and settings files. A malformed or out-of-range value is rejected\n\
         with an error that names the setting, and the previous value is kept. Keywords such as\n\
         `true`, and host names, may have any letter case.\n\n\
         A file is UTF-8, with one `name = value` per line, and `#` starts a comment. A line may\n\
         also be `export TENURE_NAME=value`, but nothing is expanded. Numbers, keywords and\n\
         addresses may have quotes and a trailing comment. Paths, prefixes and names may not,\n\
         because these could be part of the value: such a line is rejected.\n\n\
         A relative path starts from the working directory at the time when the node or the gate\n\
         opens, not from the directory of the settings file. Symbolic links stay in the path, so\n\
         you can rotate a file by replacing a link. `exit_dir` must be absolute.\n\n\
         The `tenure` command also reads each setting from a variable: `gate.mode` is\n\
         `TENURE_GATE_MODE` ([details](command.md#settings)).\n\n\
         In Python, settings are keyword arguments, with `_` in place of `.`: `gate.mode`\n\
         becomes `gate_mode`. A setting that ends in `_ms` can also be passed without the\n\
         suffix, as seconds or a `timedelta`: `session_ttl=2.5` equals `session_ttl_ms=2500`.\n\n\
         A `gate.*` setting on a node is the default for all its gates. To override it for one\n\
         gate in Python, omit the prefix: `node.gate(\"writes\", refresh_window=0.5)`.\n\n\
         Settings that are marked as experimental, or as only for tests, may\n\
         [change in any release](../operations/upgrade.md#versioning-policy).\n\n\
         | name | accepts | default | what it does |\n|---|---|---|---|\n",
    );
    for s in SETTINGS {
        let accepts = accepted_values(s.value_type);
        let default =
            if s.default.is_empty() { "empty".to_owned() } else { format!("`{}`", s.default) };
        writeln!(out, "| `{}` | {accepts} | {default} | {} |", s.name, s.description).unwrap();
    }
    out += &group_settings_reference();
    check_file("docs/reference/configuration.md", &out);
}

/// Returns the Python type of a setting.
fn python_type(value_type: SettingType) -> String {
    match value_type {
        SettingType::Choice(["false", "true"]) => "bool".to_owned(),
        SettingType::Choice(words) => format!(
            "Literal[{}]",
            words.iter().map(|w| format!("\"{w}\"")).collect::<Vec<_>>().join(", ")
        ),
        SettingType::Number(..) => "int".to_owned(),
        SettingType::Text("path") => "Path".to_owned(),
        SettingType::Text(what) if what.ends_with(",...") => "Addresses".to_owned(),
        SettingType::Text(_) | SettingType::NodeId => "str".to_owned(),
    }
}

/// Returns a field of a `TypedDict`, with its docstring.
fn python_field(name: &str, annotation: &str, description: &str) -> String {
    let text = wrap(description, 90).join("\n    ");
    let end = if text.contains('\n') { "\n    " } else { "" };
    format!("    {name}: {annotation}\n    \"\"\"{text}{end}\"\"\"\n")
}

/// Returns the keyword arguments for a setting. A time has two: in seconds and in milliseconds.
fn python_keywords(name: &str, setting: &Setting) -> String {
    if let Some(seconds) = name.strip_suffix("_ms") {
        let seconds = python_field(seconds, "Duration | None", setting.description);
        return format!("{seconds}    {name}: int | None\n");
    }
    let annotation = format!("{} | None", python_type(setting.value_type));
    python_field(name, &annotation, setting.description)
}

/// Returns a `TypedDict` of the settings that start with `from`, with that prefix replaced by `to`.
fn python_options(class: &str, text: &str, from: &str, to: &str) -> String {
    let mut out = format!("class {class}(TypedDict, total=False):\n    \"\"\"{text}\"\"\"\n\n");
    for s in SETTINGS.iter().filter(|s| s.name.starts_with(from)) {
        let name = format!("{to}{}", s.name.trim_start_matches(from)).replace('.', "_");
        // `Node.gate` has an explicit `mode` parameter.
        if name != "mode" {
            out += &python_keywords(&name, s);
        }
    }
    out
}

/// Returns the `TypedDict`s of the group settings: as keyword arguments, and as status fields.
fn python_group_classes() -> String {
    let mut alter = String::from(
        "class AlterableGroupOptions(TypedDict, total=False):\n    \
         \"\"\"Settings of a running group: ``node.groups.alter(\"g\", size=3)``.\"\"\"\n\n",
    );
    let mut create = String::from(
        "class GroupOptions(AlterableGroupOptions, total=False):\n    \
         \"\"\"Settings of a new group, including those that cannot be altered later.\"\"\"\n\n",
    );
    let mut status = String::from(
        "class GroupSettings(TypedDict):\n    \
         \"\"\"The settings in a group's status.\"\"\"\n\n",
    );
    for row in GROUP_SETTINGS {
        let s = &row.setting;
        let options = if row.kind == GroupSettingKind::Fixed { &mut create } else { &mut alter };
        options.push_str(&python_keywords(s.name, s));
        status += &python_field(s.name, &python_type(s.value_type), s.description);
    }
    [alter, create, status].join("\n\n")
}

#[test]
fn python_options_are_current() {
    let head = "\"\"\"Settings as keyword arguments. \
                Generated from the core's tables by ``make fix``.\"\"\"\n\n\
                from __future__ import annotations\n\n\
                import os\n\
                from collections.abc import Iterable, Mapping\n\
                from typing import Literal, TypedDict, Union\n\n\
                from tenure.types import Duration\n\n\
                Path = Union[str, os.PathLike[str]]\n\
                Addresses = Union[str, Iterable[str], Mapping[str, str]]\n\
                \"\"\"``\"host:port,...\"``, an iterable of addresses, \
                or for ``peers`` a name-to-address mapping.\"\"\"\n";
    let node = python_options(
        "NodeOptions",
        "Settings of a node: ``tenure.Node(data_dir=\"/var/lib/db\")``.",
        "",
        "",
    );
    let gate = python_options(
        "GateOptions",
        "Settings of a gate: ``node.gate(\"writes\", refresh_window=0.5)``.",
        "gate.",
        "",
    );
    let group = python_group_classes();
    check_file(
        "python/tenure/_arguments/options.py",
        &format!("{head}\n\n{node}\n\n{gate}\n\n{group}"),
    );
}

#[test]
fn status_codes_names_and_classes_are_unique() {
    let numbers: BTreeSet<_> = Status::ALL.iter().map(|s| *s as i32).collect();
    let names: BTreeSet<_> = Status::ALL.iter().map(|s| s.spec().name).collect();
    let classes: BTreeSet<_> = Status::ALL.iter().map(|s| s.spec().class).collect();
    assert_eq!(
        (numbers.len(), names.len(), classes.len()),
        (Status::ALL.len(), Status::ALL.len(), Status::ALL.len())
    );
    let variants = include_str!("../../../src/base/status.rs").lines().filter(|l| {
        let Some((name, number)) = l.trim().trim_end_matches(',').split_once(" = ") else {
            return false;
        };
        name.chars().all(char::is_alphanumeric) && number.parse::<i32>().is_ok()
    });
    assert_eq!(variants.count(), Status::ALL.len(), "Status::ALL is missing a variant");
    for s in Status::ALL {
        let spec = s.spec();
        assert_eq!(Status::from_code(*s as i32), Some(*s));
        assert_eq!(spec.class.is_empty(), *s == Status::Ok, "{s:?}");
        assert!(!spec.text.is_empty() && !spec.text.ends_with('.'), "{s:?}: {:?}", spec.text);
        assert!(!code_range(*s).is_empty());
    }
}
