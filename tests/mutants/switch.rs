//! The switch of the mutants, which scripts/mutants.py adds to its copy of the source.

/// Returns whether the environment has `TENURE_MUTANT=name`.
macro_rules! mutant {
    ($name:literal) => {{
        // Each use of the macro caches its result, because some uses are on the hot path.
        static ENABLED: once_cell::race::OnceBool = once_cell::race::OnceBool::new();
        ENABLED.get_or_init(|| $crate::switch::reach($name))
    }};
}

/// Returns whether the mutant is enabled, and appends its name to the log file that the environment
/// variable `TENURE_MUTANT_LOG` names.
///
/// A test that never reaches a mutant cannot catch it. The mutation test runner therefore uses the
/// log to select the tests that reach each mutant.
pub(crate) fn reach(name: &str) -> bool {
    use std::io::Write;

    if let Some(path) = std::env::var_os("TENURE_MUTANT_LOG") {
        // Ignore a write error. At worst, the runner then reports the mutant as not caught.
        let _ = std::fs::File::options()
            .create(true)
            .append(true)
            .open(path)
            .and_then(|mut log| log.write_all(format!("{name}\n").as_bytes()));
    }
    std::env::var_os("TENURE_MUTANT").is_some_and(|enabled| enabled == name)
}
