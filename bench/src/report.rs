//! Result output for the Rust benchmarks. bench/README.md describes the format.

/// The label and the value that a result is compared with, if any.
pub type Reference<'a> = Option<(&'a str, f64)>;

/// Returns the reference for a result that is compared with its target.
pub fn target(value: f64) -> Reference<'static> {
    Some(("target", value))
}

/// Prints one result, computed from `n` samples, as a JSON line.
pub fn report(name: &str, unit: &str, ours: f64, reference: Reference, n: usize) {
    let null = || "null".to_owned();
    let label = reference.map_or_else(null, |(label, _)| format!("{label:?}"));
    let value = reference.map_or_else(null, |(_, value)| format!("{value:.3}"));
    let ratio = match reference {
        Some((_, value)) if value != 0.0 => format!("{:.4}", ours / value),
        _ => null(),
    };
    println!(
        "{{\"name\": {name:?}, \"unit\": {unit:?}, \"ours\": {ours:.3}, \"reference\": {label}, \
         \"ref\": {value}, \"ratio\": {ratio}, \"n\": {n}}}"
    );
}
