//! Formatting of durations, counts, lists and shell arguments for operators.

use crate::base::escape::escape;
pub(super) use crate::base::escape::{name_argument, shell_quote};
pub(super) use crate::base::text::count;
pub use crate::base::text::format_duration;

/// Formats a list as `a, b and c`.
pub(super) fn list<'a>(items: impl IntoIterator<Item = &'a str>) -> String {
    let items: Vec<&str> = items.into_iter().collect();
    match items.split_last() {
        Some((last, [])) => (*last).to_owned(),
        Some((last, first)) => format!("{} and {last}", first.join(", ")),
        None => String::new(),
    }
}

/// Formats the number of members that respond out of the total.
pub(super) fn responding_members(responding: usize, total: usize) -> String {
    format!("{responding} of {total} members reachable")
}

/// Formats a name for a sentence, in the form that the `tenure` command accepts.
pub(super) fn escaped(name: &str) -> String {
    escape(name.as_bytes())
}

/// Formats a list of names as `a, b and c`. See [`escaped`].
pub(super) fn name_list<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let names: Vec<String> = names.into_iter().map(escaped).collect();
    list(names.iter().map(String::as_str))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_ends_with_and() {
        assert_eq!([list(["a"]), list(["a", "b", "c"]), list([])], ["a", "a, b and c", ""]);
    }

    #[test]
    fn shell_quoting_prevents_injection() {
        assert_eq!(shell_quote("10.0.4.13:7001"), "10.0.4.13:7001");
        assert_eq!(shell_quote("x;reboot"), "'x;reboot'");
        assert_eq!(shell_quote("it's"), r"'it'\''s'");
        assert_eq!(shell_quote(""), "''");
        assert_eq!([name_argument("a"), name_argument(r"-a\b")], ["a", r"'\x2da\\b'"]);
    }
}
