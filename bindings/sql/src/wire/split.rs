//! Splits a text into statements.

/// Returns the statements of a text with their offsets in bytes. Statements without a word are left
/// out. A quote that has no end is part of the last one, which is refused later.
pub fn statements(text: &str) -> Vec<(usize, &str)> {
    let (mut found, mut begin, mut at, mut has_word) = (Vec::new(), 0, 0, false);
    while at < text.len() {
        let rest = &text[at..];
        let (length, is_word) = part(rest);
        if rest.starts_with(';') {
            if has_word {
                found.push((begin, &text[begin..at]));
            }
            (begin, has_word) = (at + 1, false);
        } else if is_word && !has_word {
            (begin, has_word) = (at, true);
        }
        at += length;
    }
    if has_word {
        found.push((begin, &text[begin..]));
    }
    found
}

/// Returns the length of the first part of a text that must not be split, and whether it is more
/// than white space or a comment.
fn part(text: &str) -> (usize, bool) {
    let until = |end: &str, from: usize| {
        let inside = text.get(from..).unwrap_or_default();
        inside.find(end).map_or(text.len(), |at| from + at + end.len())
    };
    let mut characters = text.chars();
    match characters.next() {
        Some('\'' | '"') => (quoted(text, false), true),
        Some('e' | 'E') if text[1..].starts_with('\'') => (1 + quoted(&text[1..], true), true),
        Some('-') if text.starts_with("--") => (until("\n", 2), false),
        Some('/') if text.starts_with("/*") => (comment(text), false),
        Some('$') => {
            let name =
                text[1..].find(|c: char| !(c.is_alphanumeric() || c == '_')).map(|at| at + 1);
            match name.filter(|at| text[*at..].starts_with('$') && !text[1..].starts_with(digit)) {
                Some(at) => (until(&text[..=at], at + 1), true),
                None => (1, true),
            }
        }
        // A word is one part: the `e` at its end begins no text.
        Some(c) if c.is_alphanumeric() || c == '_' => {
            let is_inside = |c: char| c.is_alphanumeric() || matches!(c, '_' | '$');
            (text.find(|c| !is_inside(c)).unwrap_or(text.len()), true)
        }
        Some(c) => (c.len_utf8(), !c.is_whitespace()),
        None => (0, false),
    }
}

fn digit(c: char) -> bool {
    c.is_ascii_digit()
}

/// Returns the length of a text with its quotes. A doubled quote goes on with another text.
fn quoted(text: &str, has_escapes: bool) -> usize {
    let quote = text.as_bytes().first();
    let mut bytes = text.bytes().enumerate().skip(1);
    while let Some((at, byte)) = bytes.next() {
        if has_escapes && byte == b'\\' {
            bytes.next();
        } else if Some(&byte) == quote {
            return at + 1;
        }
    }
    text.len()
}

/// Returns the length of a comment, which may have others inside.
fn comment(text: &str) -> usize {
    let (mut depth, mut at) = (0, 0);
    while at < text.len() {
        let rest = &text.as_bytes()[at..];
        if rest.starts_with(b"/*") {
            (depth, at) = (depth + 1, at + 2);
        } else if rest.starts_with(b"*/") {
            (depth, at) = (depth - 1, at + 2);
            if depth == 0 {
                return at;
            }
        } else {
            at += 1;
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::statements;

    #[test]
    fn semicolons_in_texts_and_comments_split_nothing() {
        let split = |text| statements(text).into_iter().map(|(_, s)| s).collect::<Vec<_>>();
        assert_eq!(split(" SELECT 1; ;\n-- a;\nSHOW LOCKS ; "), ["SELECT 1", "SHOW LOCKS "]);
        for whole in [
            "SELECT ';', \";\", 'it''s;'",
            "SELECT E'\\';', e'\\\\'",
            "SELECT $$;$$, $a$;$$;$a$, a$b$",
            "SELECT 1 /* ; /* ; */ ; */ + $1",
            "SELECT 'no end;",
            "SELECT 'é;' -- ;",
        ] {
            assert_eq!(split(whole), [whole]);
        }
        assert_eq!(split("SELECT name'a';b"), ["SELECT name'a'", "b"]);
        assert!(split("/* ; */ ;; -- ;").is_empty());
        assert_eq!(statements("a; b"), [(0, "a"), (3, "b")]);
    }
}
