//! Patterns: `LIKE`, and those regular expressions that mean the same everywhere.

use regex_lite::Regex;

use super::SqlError;

/// Most steps in comparing one text with a pattern. Meanwhile nothing can cancel the query.
const STEPS_MAX: usize = 100_000_000;

fn too_long() -> SqlError {
    SqlError::new("54000", "the text and the pattern are too long to be compared")
}

/// Returns whether a regular expression fits a part of a text.
pub(super) fn matches(text: &str, pattern: &str, ignore_case: bool) -> Result<bool, SqlError> {
    // Each character is compared with all places in the pattern.
    if text.len().saturating_mul(pattern.len()) > STEPS_MAX {
        return Err(too_long());
    }
    Ok(regular_expression(pattern, ignore_case)?.is_match(text))
}

/// Returns whether a text is like a pattern with `%`, `_` and the escape `\`.
pub(super) fn is_like(text: &str, pattern: &str) -> Result<bool, SqlError> {
    #[derive(Clone, Copy, PartialEq)]
    enum Part {
        Any,
        One,
        Exactly(char),
    }
    let mut parts = Vec::with_capacity(pattern.len());
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        parts.push(match character {
            '%' => Part::Any,
            '_' => Part::One,
            '\\' => {
                let message = "LIKE pattern must not end with escape character";
                Part::Exactly(characters.next().ok_or_else(|| SqlError::new("22025", message))?)
            }
            other => Part::Exactly(other),
        });
    }
    let text: Vec<char> = text.chars().collect();
    // After a mismatch, the last `%` takes one character more.
    let (mut at, mut part, mut steps) = (0, 0, 0);
    let mut last_any = None;
    while at < text.len() {
        steps += 1;
        if steps > STEPS_MAX {
            return Err(too_long());
        }
        match parts.get(part) {
            Some(Part::Any) => {
                last_any = Some((at, part));
                part += 1;
            }
            Some(expected) if *expected == Part::One || *expected == Part::Exactly(text[at]) => {
                at += 1;
                part += 1;
            }
            _ => {
                let Some((from, any)) = last_any else { return Ok(false) };
                last_any = Some((from + 1, any));
                (at, part) = (from + 1, any + 1);
            }
        }
    }
    Ok(parts[part..].iter().all(|part| *part == Part::Any))
}

/// Returns a pattern whose escape character is `\` instead of another one, or of none.
pub(super) fn like_escape(pattern: &str, escape: &str) -> Result<String, SqlError> {
    let mut escapes = escape.chars();
    let (escape, None) = (escapes.next(), escapes.next()) else {
        return Err(SqlError::new("22025", "invalid escape string"));
    };
    let mut result = String::with_capacity(pattern.len() + 8);
    let mut after_escape = false;
    for character in pattern.chars() {
        if Some(character) == escape && !after_escape {
            result.push('\\');
            after_escape = true;
        } else {
            if character == '\\' && !after_escape {
                result.push('\\');
            }
            result.push(character);
            after_escape = false;
        }
    }
    Ok(result)
}

/// Compiles a regular expression that PostgreSQL and the library here understand alike: characters,
/// `.`, sets of characters without classes, groups, alternatives, repetitions, `^` and `$`.
fn regular_expression(pattern: &str, ignore_case: bool) -> Result<Regex, SqlError> {
    let refuse = || SqlError::unsupported(format!("the regular expression \"{pattern}\""));
    let mut translated = String::from("(?s)");
    let mut characters = pattern.chars().peekable();
    let mut repeatable = false;
    while let Some(character) = characters.next() {
        let was_repeatable = std::mem::replace(&mut repeatable, true);
        match character {
            '\\' => {
                // Letters and digits have meanings of their own after a backslash.
                let next =
                    characters.next().filter(char::is_ascii_punctuation).ok_or_else(refuse)?;
                translated.push('\\');
                translated.push(next);
            }
            '[' => {
                translated.push('[');
                if characters.next_if_eq(&'^').is_some() {
                    translated.push('^');
                }
                let mut length = 0;
                loop {
                    let next = characters.next().ok_or_else(refuse)?;
                    match next {
                        ']' if length > 0 => break,
                        _ if next.is_ascii_alphanumeric() || " _-.,:/@$".contains(next) => {
                            translated.push(next);
                        }
                        _ => return Err(refuse()),
                    }
                    length += 1;
                }
                translated.push(']');
            }
            '*' | '+' | '?' => {
                // `(?`, `**` and `+?` differ, or are errors.
                if !was_repeatable {
                    return Err(refuse());
                }
                translated.push(character);
                repeatable = false;
            }
            '(' | '|' | '^' => {
                translated.push(character);
                repeatable = false;
            }
            '{' | '}' | ']' => return Err(refuse()),
            ')' | '.' | '$' => {
                translated.push(character);
                repeatable = character != '$';
            }
            other => translated.push(other),
        }
    }
    if ignore_case {
        translated.make_ascii_lowercase();
    }
    Regex::new(&translated).map_err(|_| refuse())
}
