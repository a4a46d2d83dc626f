//! Generates the C headers, the C++ enums and the minimal build's stubs from `bindings/c`, and
//! checks that the checked-in copies are current. `make fix` rewrites them.

use std::fmt::Write;

use crate::root;

/// Each generated header, the headers it includes, and its modules in `bindings/c`. The first
/// module's comment becomes the header's introduction.
const HEADERS: [(&str, &str, &str); 27] = [
    ("base", "", "base status error owned log inject"),
    ("reason", "", "reason"),
    ("permit", "base reason", "permit"),
    ("node", "base reason", "node event upgrade"),
    ("dispatch", "node", "dispatch"),
    ("session", "node", "session"),
    ("takeover", "session", "takeover"),
    ("lock", "session", "lock holders election"),
    ("gate", "node permit", "gate heartbeat_receiver"),
    ("handover", "gate", "handover"),
    ("shared_gate", "gate", "shared_gate"),
    ("fence", "base", "fence"),
    ("fence_file", "base", "fence_file"),
    ("granter", "gate", "granter"),
    ("lock_service", "node", "lock_service"),
    ("cluster", "node", "cluster ops"),
    ("gossip", "node", "peers"),
    ("statements", "node", "statements"),
    ("orchestrator", "lock_service", "orchestrator schedule task"),
    ("orchestrator_extensions", "orchestrator", "orchestrator_extensions orchestrator_host"),
    ("themis", "orchestrator", "themis"),
    ("group_watch", "node", "group_watch"),
    ("groups", "group_watch", "groups servers"),
    ("replica", "group_watch permit", "replica replica_host replica_writes"),
    ("route", "permit", "route"),
    (
        "shards",
        "groups replica route",
        "shards shard_commands shard_host shard_writes shard_routing shard_reads",
    ),
    ("catalog", "node", "catalog catalog_host"),
];

/// Structs that the caller initializes, besides those named `*_opts`.
const INITIALIZED: &str = "heartbeat heartbeat_reply lock_service schedule task_spec \
    task_info replica_host shard_host group_spec catalog_step catalog_committed catalog_object";

/// Types of the library that C sees as pointers.
const POINTER_TYPES: &[(&str, &str)] = &[
    ("BorrowArg", "tenure_borrow *"),
    ("ErrorOut", "tenure_error *"),
    ("GateArg", "const tenure_gate_ref *"),
    ("PermitArg", "tenure_permit *"),
    ("RoutesArg", "const tenure_routes *"),
];

const GENERATED: &str = "Generated from bindings/c/src by `make fix`. Do not edit.";

const MUST_USE: &str = "
/** Makes the compiler warn if the result of a function is ignored. */
#if defined(__GNUC__)
#define TENURE_MUST_USE __attribute__((warn_unused_result))
#else
#define TENURE_MUST_USE
#endif
";

fn module_path(module: &str) -> std::path::PathBuf {
    let folder = if module == "status" { "src/base" } else { "bindings/c/src" };
    root().join(format!("{folder}/{module}.rs"))
}

fn source(module: &str) -> String {
    std::fs::read_to_string(module_path(module)).unwrap()
}

/// Returns the name and the body of each public `struct` or `enum` that is part of the C API.
fn items<'a>(source: &'a str, keyword: &str) -> Vec<(&'a str, &'a str)> {
    let start = format!("\npub {keyword} ");
    let bodies = source.split(&start).skip(1).filter_map(|item| item.split_once("\n}"));
    let named = bodies.filter_map(|(item, _)| item.split_once(" {"));
    named.filter(|(name, _)| name.starts_with("tenure_") || *name == "Status").collect()
}

/// Returns the value that ends a field's comment as `Default: VALUE.`, if it is a number or a
/// macro.
fn documented_default(comment: &str) -> Option<&str> {
    let value = comment.rsplit_once("Default: ")?.1.trim_end().strip_suffix('.')?;
    value.strip_prefix('#').or(value.parse::<f64>().is_ok().then_some(value))
}

/// Returns a struct's initializer macro. It names every field, so that no compiler warns.
fn initializer(name: &str, body: &str) -> String {
    let (mut values, mut comment) = (Vec::new(), String::new());
    for line in body.lines() {
        comment.extend(line.strip_prefix("    ///"));
        let Some((field, kind)) = line.strip_prefix("    pub ").and_then(|f| f.split_once(": "))
        else {
            continue;
        };
        values.push(match (kind, documented_default(&comment)) {
            _ if field == "struct_size" => format!("sizeof({name})"),
            ("f32,", Some(value)) => format!("{value}f"),
            (_, Some(value)) => value.to_owned(),
            _ if kind.starts_with(['*', 'O']) || kind.ends_with("_fn,") => "NULL".to_owned(),
            _ if kind.starts_with('[') => "{0}".to_owned(),
            ("tenure_bytes,", _) => "{NULL, 0}".to_owned(),
            ("bool,", _) => "false".to_owned(),
            _ => "0".to_owned(),
        });
        comment.clear();
    }
    let rows: Vec<_> = values.chunks(7).map(|row| row.join(", ")).collect();
    let (upper, rows) = (name.to_uppercase(), rows.join(", \\\n   "));
    format!("\n/** The defaults of #{name}. */\n#define {upper}_INIT \\\n  {{{rows}}}\n")
}

/// Returns the macros that call the `*_abi` functions with this header's ABI version.
fn abi_macros(source: &str) -> String {
    let mut text = String::new();
    for function in source.split("extern \"C\" fn ").skip(1) {
        let (name, parameters) = function.split_once('(').unwrap();
        let Some(public) = name.strip_suffix("_abi") else { continue };
        let first = parameters.split_once(':').unwrap().0.trim();
        let argument = first.to_uppercase();
        let call = format!("{name}(TENURE_{argument}, __VA_ARGS__)");
        write!(text, "\n/** See {name}(). */\n#define {public}(...) \\\n  {call}\n").unwrap();
    }
    text
}

/// Defines the constants that are strings, which cbindgen omits. Each has one line of comment.
fn string_macros(sources: &str) -> String {
    let mut text = String::new();
    for (comment, line) in sources.lines().zip(sources.lines().skip(1)) {
        let constant = line.strip_prefix("pub const ").and_then(|l| l.split_once(": &str = "));
        if let Some((name, value)) = constant {
            let (comment, value) =
                (comment.trim_start_matches("/// "), value.trim_end_matches(';'));
            write!(text, "\n/** {comment} */\n#define {name} {value}\n").unwrap();
        }
    }
    text
}

fn version_macros() -> String {
    let version = env!("CARGO_PKG_VERSION");
    let parts: Vec<u32> = version.split('.').map(|part| part.parse().unwrap()).collect();
    let mut text = "\n/** Version of these headers. See tenure_version_number(). */\n".to_owned();
    let number = parts.iter().fold(0, |number, part| number * 1000 + part);
    for (name, value) in
        ["MAJOR", "MINOR", "PATCH"].into_iter().zip(parts).chain([("NUMBER", number)])
    {
        writeln!(text, "#define TENURE_VERSION_{name} {value}").unwrap();
    }
    text + &format!("#define TENURE_VERSION_STRING \"{version}\"\n")
}

fn declarations(modules: &str) -> String {
    let mut config = cbindgen::Config::from_file(root().join("cbindgen.toml")).unwrap();
    let sources: String = modules.split(' ').map(source).collect();
    // cbindgen omits the types that no function of the same header uses.
    let types = ["struct", "enum"].into_iter().flat_map(|keyword| items(&sources, keyword));
    config.export.include = types.map(|(name, _)| name.to_owned()).collect();
    let aliases = sources.split("\npub type ").skip(1).filter_map(|rest| rest.split_once(' '));
    config.export.include.extend(aliases.map(|(name, _)| name.to_owned()));
    let renamed = POINTER_TYPES.iter().map(|&(rust, c)| (rust.to_owned(), c.to_owned()));
    config.export.rename.extend(renamed);
    let builder = cbindgen::Builder::new().with_config(config);
    let builder = modules.split(' ').map(module_path).fold(builder, cbindgen::Builder::with_src);
    let mut bytes = Vec::new();
    builder.generate().unwrap().write(&mut bytes);
    let mut text = String::from_utf8(bytes)
        .unwrap()
        .replace("TENURE_STATUS_OK", "TENURE_OK")
        .replace("TENURE_STATUS_", "TENURE_ERR_");
    for (_, c) in POINTER_TYPES {
        text = text.replace(&format!("{c} "), c);
    }
    for (name, body) in items(&sources, "struct") {
        if name.ends_with("_opts") || INITIALIZED.split(' ').any(|s| name == format!("tenure_{s}"))
        {
            text += &initializer(name, body);
        }
    }
    text + &string_macros(&sources) + &abi_macros(&sources)
}

fn all_declarations() -> String {
    HEADERS.iter().map(|(_, _, modules)| declarations(modules)).collect()
}

fn header(name: &str, includes: &str, modules: &str) -> String {
    let first = source(modules.split(' ').next().unwrap());
    let mut text = format!("/* {GENERATED} */\n/**\n * @file\n");
    for line in first.lines().map_while(|line| line.strip_prefix("//!")) {
        writeln!(text, " *{line}").unwrap();
    }
    let guard = format!("TENURE_{}_H", name.to_uppercase());
    write!(text, " */\n#ifndef {guard}\n#define {guard}\n\n").unwrap();
    if includes.is_empty() {
        text += "#include <stdbool.h>\n#include <stddef.h>\n#include <stdint.h>\n";
    }
    for include in includes.split_whitespace() {
        writeln!(text, "#include \"{include}.h\"").unwrap();
    }
    if name == "base" {
        text += &version_macros();
        text += MUST_USE;
    }
    format!("{text}\n{}\n\n#endif /* {guard} */\n", declarations(modules).trim())
}

fn umbrella() -> String {
    let mut includes = String::new();
    for (name, _, modules) in HEADERS {
        if !source(modules.split(' ').next().unwrap()).contains("//! @warning Experimental") {
            writeln!(includes, "#include \"tenure/{name}.h\"").unwrap();
        }
    }
    format!(
        "/* {GENERATED} */\n/**\n * @file\n * The stable C API. \
         tenure/base.h describes its conventions.\n *\n \
         * Every function of these headers is stable. The other C headers are experimental, and \
         say so\n * at their top. Include them by name.\n \
         */\n#ifndef TENURE_H\n#define TENURE_H\n\n{includes}\n#endif /* TENURE_H */\n"
    )
}

fn cpp_enums() -> String {
    let mut text = format!(
        "// {GENERATED}\n/// @file\n/// The enums of the C API as scoped enums. \
         Each is as stable as its C header.\n\
         #ifndef TENURE_ENUMS_HPP\n#define TENURE_ENUMS_HPP\n\n\
         #include <stdint.h>\n\nnamespace tenure {{\n"
    );
    for (header, _, modules) in HEADERS {
        let sources: String = modules.split(' ').map(source).collect();
        for (name, body) in items(&sources, "enum") {
            let words = name.trim_start_matches("tenure_");
            let c_name = format!("tenure_{}", words.to_lowercase());
            let words = if words == "reason" { "denial_reason" } else { words };
            let name: String =
                words.split('_').map(|word| word[..1].to_uppercase() + &word[1..]).collect();
            write!(
                text,
                "\n/// See #{c_name} in tenure/{header}.h.\nenum class {name} : int32_t {{\n"
            )
            .unwrap();
            for variant in
                body.lines().map(str::trim).filter(|line| line.starts_with(char::is_uppercase))
            {
                writeln!(text, "  {variant}").unwrap();
            }
            text += "};\n";
        }
    }
    text + "\n}  // namespace tenure\n\n#endif  // TENURE_ENUMS_HPP\n"
}

/// Fails unless the checked-in file has this text. `make fix` writes it instead.
fn check_file(name: &str, text: &str) {
    let path = root().join(name);
    if std::env::var_os("UPDATE_GENERATED").is_some() {
        std::fs::write(&path, text).unwrap();
    }
    let present = std::fs::read_to_string(&path).unwrap_or_default();
    let line = present.lines().zip(text.lines()).position(|(a, b)| a != b);
    assert!(present == text, "{name} differs (first at line {line:?}); `make fix` regenerates it");
}

#[test]
fn headers_are_current() {
    for (name, includes, modules) in HEADERS {
        check_file(&format!("include/tenure/{name}.h"), &header(name, includes, modules));
    }
    check_file("include/tenure.h", &umbrella());
    check_file("include/tenure/enums.hpp", &cpp_enums());
}

/// Returns the type in `bindings/c/src/unsupported` that has the ABI of a C parameter.
fn stub_type(parameter: &str) -> &'static str {
    match parameter.trim().trim_start_matches("struct ").rsplit_once(' ').unwrap().0 {
        name if parameter.contains('*') || name.ends_with("_fn") => "Address",
        "tenure_bytes" => "Bytes",
        "tenure_read" | "tenure_log_position" => "Pair",
        name if name.starts_with("tenure_") => "Handle",
        "uint64_t" => "u64",
        "int64_t" => "i64",
        "uint32_t" => "u32",
        "int32_t" => "i32",
        "size_t" => "usize",
        "bool" => "bool",
        other => panic!("no stub type for {other}"),
    }
}

#[test]
fn minimal_build_has_a_stub_for_every_omitted_function() {
    let (header, modules) = (all_declarations(), source("lib"));
    let mut stubs = "// Generated from the header by `make fix`.\n".to_owned();
    for omitted in modules.split("#[cfg(feature = \"cluster\")]\nmod ").skip(1) {
        let source = source(omitted.split_once(';').unwrap().0);
        let functions = source.split("extern \"C\" fn ").skip(1);
        let names = functions.map(|function| function.split_once('(').unwrap().0);
        for name in names.filter(|name| name.starts_with("tenure_")) {
            let Some((_, declared)) = header.split_once(&format!("\nint32_t {name}(")) else {
                assert!(name.ends_with("_free"), "{name} cannot return TENURE_ERR_UNSUPPORTED");
                stubs += &format!("free_nothing!({name});\n");
                continue;
            };
            // The commas inside a function pointer's parameter list separate nothing here.
            let mut depth = 0;
            let is_separator = |c: char| {
                depth += i32::from(c == '(') - i32::from(c == ')');
                c == ',' && depth == 0
            };
            let list = declared.split_once(");").unwrap().0;
            let mut parameters: Vec<_> = list.split(is_separator).collect();
            assert!(parameters.pop().unwrap().ends_with("*err"), "{name}");
            let types: Vec<_> = parameters.into_iter().map(stub_type).collect();
            stubs += &format!("unsupported!({name}({}));\n", types.join(", "));
        }
    }
    check_file("bindings/c/src/unsupported/functions.rs", &stubs);
}

#[test]
fn every_function_documents_its_parameters_result_and_thread_rules() {
    let text = all_declarations();
    let types = [
        "int32_t ",
        "uint32_t ",
        "uint64_t ",
        "int ",
        "void ",
        "size_t ",
        "bool ",
        "const char *",
        "const tenure_gate_ref *",
    ];
    let (mut documented, mut missing) = (0, Vec::new());
    for (doc, code) in text.split("/**").skip(1).filter_map(|block| block.split_once("*/\n")) {
        let code = code.strip_prefix("TENURE_MUST_USE").map_or(code, str::trim_start);
        // Indented declarations are struct fields.
        let Some(rest) = types.iter().find_map(|kind| code.strip_prefix(kind)) else { continue };
        let (name, rest) = rest.split([';', '{']).next().unwrap().split_once('(').unwrap();
        documented += 1;
        let list = rest.replace("(*free)(void *user)", "free");
        let parameters = list.trim_end_matches([')', ' ']).split(',').filter(|p| *p != "void");
        let names = parameters.map(|p| p.rsplit([' ', '*']).next().unwrap());
        let mut tags: Vec<_> = names.map(|name| format!("\n * @param {name} ")).collect();
        assert_eq!(doc.matches("@param").count(), tags.len(), "{name}");
        tags.extend((!code.starts_with("void ")).then(|| "@return ".to_owned()));
        tags.push("@note ".to_owned());
        missing.extend(
            tags.iter().filter(|tag| !doc.contains(*tag)).map(|tag| format!("{name}: {tag}")),
        );
    }
    assert!(missing.is_empty(), "{missing:#?}");
    let exported = std::fs::read_to_string(root().join("tests/abi/symbols.txt")).unwrap();
    // `tenure_test_inject` is documented but not released.
    assert_eq!(documented, exported.lines().count() + 1);
}

#[test]
fn documented_defaults_are_those_of_the_core() {
    let sources: String = ["lock", "lock_service", "orchestrator", "replica", "schedule", "shards"]
        .map(source)
        .concat();
    let structs = items(&sources, "struct");
    let expect = |name: &str, expected: String| {
        let name = format!("tenure_{}", name.to_lowercase());
        let (_, body) = structs.iter().find(|(found, _)| *found == name).unwrap();
        let defaults =
            body.lines().filter_map(|line| line.split_once("Default: ")?.1.strip_suffix('.'));
        assert_eq!(format!("({})", Vec::from_iter(defaults).join(", ")), expected, "{name}");
    };
    let service = tenure::plug::Capabilities::default();
    let ttls = [service.ttl_granularity, service.ttl_min, service.ttl_max].map(|t| t.as_millis());
    expect("lock_service", format!("({}, {}, {})", ttls[0], ttls[1], ttls[2]));
    let o = tenure::replication::ReplicationOptions::default();
    let w = o.balance_weights;
    let times = (
        o.weight,
        o.pause.as_millis(),
        o.pause_max.as_millis(),
        o.abort_after.as_millis(),
        o.unreachable.as_millis(),
        o.callback_timeout.as_millis(),
    );
    let balance = (
        o.balance_interval.as_millis(),
        o.balance_start,
        o.balance_stop,
        o.max_groups.unwrap(),
        o.max_ranges.unwrap_or(tenure::ledger::replication::RANGES_MAX as u32),
        o.copies,
        o.balance_max_migrations,
        o.balance_cooldown,
        o.balance_cpu,
    );
    let rest = (w.bytes, w.requests, w.cpu, w.count, o.priority);
    expect("SHARDS_OPTS", format!("{times:?}{balance:?}{rest:?}").replace(")(", ", "));
    let o = tenure::replication::ReplicaOptions::default();
    let replica = (o.priority, o.callback_timeout.as_millis(), o.unreachable.as_millis());
    expect("REPLICA_OPTS", format!("{replica:?}"));
    let s = tenure::ledger::schedules::Schedule::default();
    expect(
        "SCHEDULE",
        format!(
            "(1, {}, {}, {}, #TENURE_LOST_RETRIES_AUTO)",
            s.max_parallel_tasks, s.lease_ms, s.grace_ms
        ),
    );
    let retry = tenure::ledger::schedules::RetryPolicy::default();
    expect("TASK_SPEC", format!("{:?}", (retry.base_ms, retry.cap_ms, retry.jitter_percent)));
    let capacity = tenure::orchestrator::OrchestratorOptions::default().capacity;
    expect("ORCHESTRATOR_OPTS", format!("({capacity})"));
    expect(
        "LOCK_OPTS",
        format!("(1, 1, {})", tenure::node::LockOptions::default().ttl.as_millis()),
    );
}
