//! Tokenizer for statements.

use super::sqlstate::{SqlState, StatementError};

/// Maximum statement length, in bytes.
const STATEMENT_MAX: usize = 1 << 20;

/// A lexical token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Lexeme {
    /// A keyword, number or unquoted name. Names may contain `-`, `.`, `/` and `:`.
    Word(String),
    /// `'text'`, `"text"`, `$$text$$` or `x'68657861'`.
    Text(Vec<u8>),
    /// Any other character.
    Symbol(char),
}

/// The end of a line, outside of strings and block comments.
pub(super) const LINE_BREAK: Lexeme = Lexeme::Symbol('\n');

/// A token and its byte offset in the statement.
pub(super) type SpannedLexeme = (usize, Lexeme);

fn syntax_error(at: usize, text: &str) -> StatementError {
    StatementError::new(SqlState::SyntaxError, format!("{text}, at byte {at}"))
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '_' | '-' | '.' | '/' | ':')
}

/// Tokenizes a statement, skipping comments and whitespace.
pub(super) fn tokenize(text: &str) -> Result<Vec<SpannedLexeme>, StatementError> {
    if text.len() > STATEMENT_MAX {
        return Err(StatementError::new(
            SqlState::ProgramLimitExceeded,
            format!("the statement is {} bytes long; the limit is {STATEMENT_MAX}", text.len()),
        ));
    }
    let mut tokens = scan(text)?;
    tokens.retain(|(_, lexeme)| *lexeme != LINE_BREAK);
    Ok(tokens)
}

/// Like [`tokenize`], but for a text of any length, and keeps each [`LINE_BREAK`].
pub(super) fn scan(text: &str) -> Result<Vec<SpannedLexeme>, StatementError> {
    let (mut tokens, mut at) = (Vec::new(), 0);
    while let Some(c) = text[at..].chars().next() {
        let rest = &text[at..];
        if matches!(c, '\n' | '\r') {
            tokens.push((at, LINE_BREAK));
            at += 1;
        } else if c.is_whitespace() {
            at += c.len_utf8();
        } else if rest.starts_with("--") {
            at += rest.find(['\n', '\r']).unwrap_or(rest.len());
        } else if let Some(content) = rest.strip_prefix("/*") {
            let end = content.find("*/").ok_or_else(|| syntax_error(at, "unterminated comment"))?;
            at += end + 4;
        } else if let Some(content) = rest.strip_prefix("$$") {
            let end = content.find("$$").ok_or_else(|| syntax_error(at, "unterminated string"))?;
            tokens.push((at, Lexeme::Text(content[..end].into())));
            at += end + 4;
        } else if c == '\'' || c == '"' {
            let (content, length) =
                quoted(rest, c).ok_or_else(|| syntax_error(at, "unterminated string"))?;
            tokens.push((at, Lexeme::Text(content.into_bytes())));
            at += length;
        } else if let Some(digits) = rest.strip_prefix(['x', 'X']).filter(|r| r.starts_with('\'')) {
            let bytes = quoted(digits, '\'').and_then(|(content, n)| Some((hex(&content)?, n)));
            let (bytes, length) = bytes
                .ok_or_else(|| syntax_error(at, "x'..' requires an even number of hex digits"))?;
            tokens.push((at, Lexeme::Text(bytes)));
            at += 1 + length;
        } else if is_word(c) {
            let length = rest.find(|c| !is_word(c)).unwrap_or(rest.len());
            tokens.push((at, Lexeme::Word(rest[..length].to_owned())));
            at += length;
        } else {
            tokens.push((at, Lexeme::Symbol(c)));
            at += c.len_utf8();
        }
    }
    Ok(tokens)
}

/// Parses the quoted string at the start of `text`, where a doubled quote is an escaped quote.
/// Returns the contents and the number of bytes consumed, or `None` if the string is unterminated.
fn quoted(text: &str, quote: char) -> Option<(String, usize)> {
    let (mut content, mut at) = (String::new(), 1);
    loop {
        let end = at + text[at..].find(quote)?;
        content.push_str(&text[at..end]);
        at = end + 1;
        if !text[at..].starts_with(quote) {
            return Some((content, at));
        }
        content.push(quote);
        at += 1;
    }
}

pub(super) fn hex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16).map(|digit| digit as u8);
    let digits: Vec<u8> = text.as_bytes().iter().map(digit).collect::<Option<_>>()?;
    digits
        .len()
        .is_multiple_of(2)
        .then(|| digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect())
}
