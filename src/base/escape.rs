//! A reversible text form of names, which are arbitrary bytes.
//!
//! [`unescape`] inverts [`escape`], so different names never have the same text. That text is one
//! line of visible characters. It can be pasted into a shell between single quotes, and is never
//! mistaken for a command-line option.

use std::fmt::Write;

use super::{Error, Result};

/// Characters that Unicode classifies as letters or symbols, but that are drawn as blanks.
const BLANKS: [char; 5] = ['\u{115f}', '\u{1160}', '\u{2800}', '\u{3164}', '\u{ffa0}'];

/// Returns the text form of `name`.
pub fn escape(name: &[u8]) -> String {
    let mut text = String::with_capacity(name.len());
    let mut remaining = name.len();
    for chunk in name.utf8_chunks() {
        for c in chunk.valid().chars() {
            remaining -= c.len_utf8();
            match c {
                '\\' => text.push_str(r"\\"),
                '\'' => text.push_str(r"\x27"),
                '-' if text.is_empty() => text.push_str(r"\x2d"),
                // Tables pad and separate their columns with spaces, which would hide a leading,
                // trailing or repeated space.
                ' ' if text.is_empty() || text.ends_with(' ') || remaining == 0 => {
                    text.push_str(r"\x20");
                }
                c => push_visible(&mut text, c),
            }
        }
        remaining -= chunk.invalid().len();
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

/// Returns the name that `text` stands for. Also accepts `\'` and `\"`, which appear in log lines.
///
/// # Errors
/// [`super::Status::InvalidArgument`] if a backslash does not start an escape sequence.
pub fn unescape(mut text: &[u8]) -> Result<Vec<u8>> {
    let mut name = Vec::with_capacity(text.len());
    while let Some((&byte, rest)) = text.split_first() {
        text = if byte == b'\\' {
            push_unescaped(&mut name, rest).ok_or_else(|| {
                Error::invalid("name", r"invalid escape sequence; write a backslash as \\")
            })?
        } else {
            name.push(byte);
            rest
        };
    }
    Ok(name)
}

/// Escapes control and invisible characters, so that an untrusted message prints as one line.
/// Names that [`escape`] has put into the message are left unchanged.
pub fn printable(message: &str) -> String {
    let mut text = String::with_capacity(message.len());
    message.chars().for_each(|c| push_visible(&mut text, c));
    text
}

/// Formats a name as an argument of the `tenure` command, which unescapes it.
pub fn name_argument(name: &str) -> String {
    shell_quote(&escape(name.as_bytes()))
}

/// Quotes a shell argument if needed, so that a name cannot inject shell code into a suggested
/// command.
pub fn shell_quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-/:@,+=".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Returns whether `c` belongs to a script that writes its vowels or tones as combining marks: those
/// from Hebrew to Myanmar, which include the scripts of India and Thai, and Khmer.
fn is_in_marked_script(c: char) -> bool {
    matches!(c, '\u{590}'..='\u{109f}' | '\u{1780}'..='\u{17b3}' | '\u{17b6}'..='\u{17ff}')
}

fn push_visible(text: &mut String, c: char) {
    // Writing to a String cannot fail.
    let _ = match c {
        ' '..='~' => text.write_char(c),
        _ if c.is_ascii() => write!(text, "{}", (c as u8).escape_ascii()),
        _ if BLANKS.contains(&c) => write!(text, "{}", c.escape_unicode()),
        // Unlike that of a character, the `escape_debug` of a string keeps a mark after a letter.
        _ if is_in_marked_script(c) && text.ends_with(is_in_marked_script) => {
            String::from_iter(['a', c]).escape_debug().skip(1).try_for_each(|c| text.write_char(c))
        }
        // `escape_debug` also escapes combining marks. Otherwise a letter with a combining accent
        // would look the same as the precomposed letter.
        _ => write!(text, "{}", c.escape_debug()),
    };
}

/// Decodes the escape sequence that follows a backslash, and returns the text after it.
fn push_unescaped<'a>(name: &mut Vec<u8>, text: &'a [u8]) -> Option<&'a [u8]> {
    let (byte, rest) = match text {
        [b'n', rest @ ..] => (b'\n', rest),
        [b'r', rest @ ..] => (b'\r', rest),
        [b't', rest @ ..] => (b'\t', rest),
        [byte @ (b'\\' | b'\'' | b'"'), rest @ ..] => (*byte, rest),
        [b'x', high, low, rest @ ..] => (u8::try_from(hexadecimal(&[*high, *low])?).ok()?, rest),
        [b'u', b'{', rest @ ..] => {
            let (digits, rest) = rest.split_at(rest.iter().position(|&byte| byte == b'}')?);
            let c = char::from_u32(hexadecimal(digits)?)?;
            name.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
            return rest.get(1..);
        }
        _ => return None,
    };
    name.push(byte);
    Some(rest)
}

fn hexadecimal(digits: &[u8]) -> Option<u32> {
    // `from_str_radix` would accept a sign.
    let digits = str::from_utf8(digits).ok().filter(|digits| !digits.starts_with('+'))?;
    u32::from_str_radix(digits, 16).ok()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Generates names that mix arbitrary bytes, arbitrary characters and parts of escapes.
    fn names() -> impl Strategy<Value = Vec<u8>> {
        let syntax = [" ", "-", "'", "\\", "\\x", "\\u{", "}", "41", "n", "\n", "\u{200b}", "न्"];
        let piece = prop_oneof![
            any::<u8>().prop_map(|byte| vec![byte]),
            any::<char>().prop_map(|c| c.to_string().into_bytes()),
            prop::sample::select(syntax.to_vec()).prop_map(|text| text.as_bytes().to_vec()),
        ];
        prop::collection::vec(piece, 0..12).prop_map(|pieces| pieces.concat())
    }

    proptest! {
        #[test]
        fn escaped_name_round_trips(name in names()) {
            prop_assert_eq!(unescape(escape(&name).as_bytes()).unwrap(), name);
        }

        #[test]
        fn logged_name_round_trips(name in names()) {
            prop_assert_eq!(unescape(name.escape_ascii().to_string().as_bytes()).unwrap(), name);
        }

        #[test]
        fn escaped_name_survives_tables_messages_and_shells(name in names()) {
            let text = escape(&name);
            prop_assert_eq!(text.trim(), &text);
            prop_assert_eq!(&printable(&text), &text);
            prop_assert!(!text.starts_with('-') && !text.contains('\'') && !text.contains("  "));
        }
    }

    #[test]
    fn only_ambiguous_characters_are_escaped() {
        for (name, text) in [
            ("jobs/nightly backup-2".as_bytes(), "jobs/nightly backup-2"),
            ("größe/日本".as_bytes(), "größe/日本"),
            ("हिन्दी/ที่นี่".as_bytes(), "हिन्दी/ที่นี่"),
            ("a\u{94d}क\u{61c}".as_bytes(), r"a\u{94d}क\u{61c}"),
            (b"a\nb\0", r"a\nb\x00"),
            (br"a\nb", r"a\\nb"),
            (b"\xff", r"\xff"),
            (b" a ", r"\x20a\x20"),
            ("e\u{301}\u{200b}\u{a0}\u{3164}".as_bytes(), r"e\u{301}\u{200b}\u{a0}\u{3164}"),
        ] {
            assert_eq!(escape(name), text);
        }
    }

    #[test]
    fn malformed_escapes_are_rejected() {
        for text in [r"\", r"\q", r"\x4", r"\x+4", r"\u{}", r"\u{d800}", r"\u{41"] {
            assert!(unescape(text.as_bytes()).is_err(), "{text}");
        }
    }
}
