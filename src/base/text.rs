//! String truncation.

/// Truncates `text` to at most `max` bytes, on a character boundary.
pub(crate) fn truncated(text: &str, max: usize) -> &str {
    let end = (0..=text.len().min(max)).rev().find(|at| text.is_char_boundary(*at));
    &text[..end.unwrap_or(0)]
}
