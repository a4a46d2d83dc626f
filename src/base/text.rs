//! Bounds on text.

/// Returns the longest prefix of `text` that has at most `max` bytes and splits no character.
pub(crate) fn truncated(text: &str, max: usize) -> &str {
    let end = (0..=text.len().min(max)).rev().find(|at| text.is_char_boundary(*at));
    &text[..end.unwrap_or(0)]
}
