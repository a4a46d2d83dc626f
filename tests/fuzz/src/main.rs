//! A single libFuzzer binary for the targets in `tenure::fuzz`, the C API and the two servers.
//! `TENURE_FUZZ_TARGET` selects the target. See `scripts/fuzz.sh`.
#![no_main]

use std::sync::LazyLock;

use tenure::testing::fuzz::{FuzzTarget, TARGETS};
use tenure_c as _;

unsafe extern "C" {
    fn tenure_fuzz_calls(data: *const u8, size: usize) -> i32;
}

/// `tests/c/fuzz.c`: the input selects a sequence of C API calls and their arguments.
const CALLS: FuzzTarget = FuzzTarget {
    name: "calls",
    run: |data| {
        // SAFETY: the function reads only `size` bytes from `data` and does not retain the pointer.
        unsafe { tenure_fuzz_calls(data.as_ptr(), data.len()) };
    },
    seeds: || {
        let byte = |n: u32, i: u32| (i.wrapping_mul(2_654_435_761).wrapping_mul(n) >> 11) as u8;
        (1..9).map(|n| (0..600).map(|i| byte(n, i)).collect()).collect()
    },
};

/// The statement parser and query engine of `tenure-sql serve`.
const SQL: FuzzTarget = FuzzTarget {
    name: "sql",
    run: tenure_sql::testing::fuzz::run,
    seeds: tenure_sql::testing::fuzz::seeds,
};

/// The request decoder and the commands of Sentinel discovery.
const RESP: FuzzTarget = FuzzTarget {
    name: "resp",
    run: tenure_sentinel::testing::fuzz::run,
    seeds: tenure_sentinel::testing::fuzz::seeds,
};

static TARGET: LazyLock<&FuzzTarget> = LazyLock::new(|| {
    let name = std::env::var("TENURE_FUZZ_TARGET").unwrap_or_default();
    let all = || TARGETS.iter().chain([&CALLS, &SQL, &RESP]);
    let names: Vec<&str> = all().map(|t| t.name).collect();
    all().find(|t| t.name == name).unwrap_or_else(|| {
        panic!("unknown TENURE_FUZZ_TARGET {name:?}: expected one of {}", names.join(", "))
    })
});

libfuzzer_sys::fuzz_target!(
    init: {
        // Write the seed inputs to libFuzzer's corpus directory.
        if let Ok(dir) = std::env::var("TENURE_FUZZ_SEEDS") {
            for (n, seed) in (TARGET.seeds)().iter().enumerate() {
                std::fs::write(format!("{dir}/seed-{n}"), seed).expect("cannot write a seed input");
            }
        }
    },
    |data: &[u8]| (TARGET.run)(data)
);
