//! Checks `include/tenure/permit.h` and `include/tenure/route.h`: struct layout, constants,
//! compiler warnings and linker dependencies.

use std::collections::BTreeMap;
use std::mem::offset_of;
use std::process::Command;

use tenure::gate::{
    CounterSlot, DeadlineWindow, GateCell, PHASE, PermitCounters, ROUTE_GATE_BITS, RawPermit,
    RouteCells, RouteState, SLOTS, mode,
};

use super::native::{compile, is_installed};
use crate::root;

const STRICT: [&str; 6] = ["-Wall", "-Wextra", "-Wpedantic", "-Werror", "-Wconversion", "-O2"];

#[test]
fn headers_compile_without_warnings_in_every_standard() {
    // This header includes `tenure_gate.h`.
    let header = root().join("include/tenure/route.h");
    let header = header.to_str().unwrap();
    let c = [("gcc", "c"), ("clang", "c"), ("g++", "c++"), ("clang++", "c++")];
    let mut compiled = 0;
    for (compiler, language) in c.into_iter().filter(|(compiler, _)| is_installed(compiler)) {
        let standards: &[&str] = if language == "c" {
            &["c99", "c11", "c17"]
        } else {
            &["c++11", "c++14", "c++17", "c++20"]
        };
        for standard in standards {
            let standard = format!("-std={standard}");
            compile(
                compiler,
                &[&STRICT[..], &[&standard, "-fsyntax-only", "-x", language, header]].concat(),
            );
            compiled += 1;
        }
    }
    assert!(compiled >= 7, "a C and a C++ compiler are needed");
}

/// Returns the offsets and constants of the headers, as the C compiler sees them.
fn declared() -> BTreeMap<String, usize> {
    let dir = tempfile::tempdir().unwrap();
    let program = dir.path().join("layout");
    let source = root().join("tests/c/gate_layout.c");
    // Optimization drops the unused inline functions, so the program links without the library.
    compile("cc", &["-std=c99", "-O1", source.to_str().unwrap(), "-o", program.to_str().unwrap()]);
    let out = Command::new(program).output().unwrap();
    String::from_utf8(out.stdout)
        .unwrap()
        .lines()
        .map(|line| {
            line.split_once(' ').map(|(name, n)| (name.to_owned(), n.parse().unwrap())).unwrap()
        })
        .collect()
}

#[test]
fn header_layout_matches_the_library() {
    let declared = declared();
    let mut expected: BTreeMap<String, usize> = BTreeMap::new();
    macro_rules! fields {
        ($name:literal, $type:ty: $($field:ident)*) => {
            $(
                expected.insert(
                    format!("{}.{}", $name, stringify!($field)), offset_of!($type, $field)
                );
            )*
        };
    }
    fields!("window", DeadlineWindow: soft hard limit last);
    fields!("cell", GateCell: mode layout epoch boottime clock phase drain tsc kind
        needs_memory_fence reason);
    fields!("cell", GateCell: idle lease_end injected epoch_seen awaits_write async_epoch);
    fields!("counters", PermitCounters: entered left left_remote closest);
    fields!("permit", RawPermit: epoch slot mode);
    fields!("routes", RouteCells: layout shards words gates);
    let values = [
        ("slot", size_of::<CounterSlot>()),
        ("permit", size_of::<RawPermit>()),
        ("LAYOUT", 2),
        ("SLOTS", SLOTS),
        ("SLOTS_OFFSET", 4096),
        ("PHASE", PHASE as usize),
        ("MODE_WIPED", mode::WIPED as usize),
        ("MODE_DISABLED", mode::DISABLED as usize),
        ("MODE_BOOTTIME", mode::BOOTTIME as usize),
        ("MODE_TSC", mode::TSC as usize),
        ("MODE_EMPTY", mode::EMPTY as usize),
        ("ROUTE_GATE_BITS", ROUTE_GATE_BITS as usize),
        ("ROUTE_OPEN", RouteState::Open as usize),
    ];
    expected.extend(values.map(|(name, value)| (name.to_owned(), value)));
    assert_eq!(declared, expected);
}

#[test]
fn fast_path_links_only_against_the_library() {
    let dir = tempfile::tempdir().unwrap();
    let (source, object) = (dir.path().join("user.c"), dir.path().join("user.o"));
    std::fs::write(
        &source,
        "#include <tenure/route.h>\n\
         int write_once(const tenure_gate_cell *cell) {\n\
           tenure_gate_permit permit;\n\
           int reason = tenure_gate_enter(cell, &permit);\n\
           return reason ? reason : tenure_gate_finish(&permit);\n\
         }\n\
         int check(const tenure_gate_cell *cell) { return tenure_gate_check(cell, 0); }\n\
         int write_twice(const tenure_routes *routes, uint32_t first, uint32_t second) {\n\
           tenure_route_permit permit;\n\
           int reason = tenure_route_enter(routes, first, &permit);\n\
           if (reason) return reason;\n\
           reason = tenure_route_extend(&permit, second);\n\
           if (!reason) return tenure_group_finish_at(&permit.group, 1, 0);\n\
           tenure_group_nothing_written(&permit.group);\n\
           return reason;\n\
         }\n\
         int owns(const tenure_routes *routes, uint32_t shard, uint64_t *word) {\n\
           return tenure_route_check(routes, shard, word);\n\
         }\n",
    )
    .unwrap();
    for compiler in ["gcc", "clang"].into_iter().filter(|c| is_installed(c)) {
        compile(
            compiler,
            &[
                "-std=c11",
                "-O2",
                "-fPIC",
                "-c",
                source.to_str().unwrap(),
                "-o",
                object.to_str().unwrap(),
            ],
        );
        let out = Command::new("nm").arg("-u").arg(&object).output().unwrap();
        let text = String::from_utf8(out.stdout).unwrap();
        let mut needed: Vec<&str> = text
            .split_whitespace()
            .filter(|word| word.len() > 1 && *word != "_GLOBAL_OFFSET_TABLE_")
            .collect();
        needed.sort_unstable();
        let slow = [
            "tenure_gate_check_slow_v2",
            "tenure_gate_clock_slow_v2",
            "tenure_gate_enter_slow_v2",
            "tenure_gate_finish_slow_v2",
            "tenure_gate_leave_slow_v2",
            "tenure_gate_thread_index_v2",
            "tenure_group_finish_at_slow_v2",
        ];
        assert_eq!(needed, slow, "{compiler}: no clock_gettime, no __tls_get_addr");
    }
}
