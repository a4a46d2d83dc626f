//! Tokenizer for statements. It produces one token at a time, so that wrong input costs only as
//! much as precedes its first mistake.

/// A lexical token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Lexeme<'a> {
    /// A keyword, number or unquoted name. Names may contain `-`, `.`, `/` and `:`.
    Word(&'a str),
    /// `'text'`, `"text"`, `$$text$$` or `x'68657861'`.
    Text(Vec<u8>),
    /// Any other character.
    Symbol(char),
    /// A malformed string or comment, with the cause. The input ends after it.
    Malformed(&'static str),
    /// The end of the input.
    End,
}

/// A lexeme and its place in the input.
#[derive(Clone, Debug)]
pub(super) struct Token<'a> {
    pub lexeme: Lexeme<'a>,
    /// The byte offset.
    pub at: usize,
    /// If the token starts a line: the offset at which the previous token's line ends. Line breaks
    /// in block comments do not count.
    pub line_break: Option<usize>,
}

pub(super) struct Lexer<'a> {
    text: &'a str,
    /// The offset of the first byte that has not been read.
    pub offset: usize,
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '_' | '-' | '.' | '/' | ':')
}

impl<'a> Lexer<'a> {
    pub fn new(text: &'a str) -> Lexer<'a> {
        Lexer { text, offset: 0 }
    }

    /// Returns the next token, skipping comments and whitespace.
    pub fn next_token(&mut self) -> Token<'a> {
        let mut line_break = None;
        loop {
            let (at, rest) = (self.offset, &self.text[self.offset..]);
            if let [b'\n' | b'\r', ..] = rest.as_bytes() {
                line_break.get_or_insert(at);
            }
            let (lexeme, length) =
                scan(rest).unwrap_or_else(|cause| (Some(Lexeme::Malformed(cause)), rest.len()));
            self.offset += length;
            if let Some(lexeme) = lexeme {
                return Token { lexeme, at, line_break };
            }
        }
    }
}

/// Returns the first lexeme of `text`, or `None` for a comment or whitespace, and its length.
fn scan(text: &str) -> Result<(Option<Lexeme<'_>>, usize), &'static str> {
    const UNTERMINATED: &str = "unterminated string";
    let Some(first) = text.chars().next() else { return Ok((Some(Lexeme::End), 0)) };
    Ok(match text.as_bytes() {
        [b'-', b'-', ..] => (None, text.find(['\n', '\r']).unwrap_or(text.len())),
        [b'/', b'*', ..] => (None, text[2..].find("*/").ok_or("unterminated comment")? + 4),
        [b'$', b'$', content @ ..] => {
            let end = text[2..].find("$$").ok_or(UNTERMINATED)?;
            (Some(Lexeme::Text(content[..end].into())), end + 4)
        }
        [b'\'' | b'"', ..] => {
            let (content, length) = quoted(text, first).ok_or(UNTERMINATED)?;
            (Some(Lexeme::Text(content.into_bytes())), length)
        }
        [b'x' | b'X', b'\'', ..] => {
            let bytes = quoted(&text[1..], '\'').and_then(|(digits, n)| Some((hex(&digits)?, n)));
            let (bytes, length) = bytes.ok_or("x'..' requires an even number of hex digits")?;
            (Some(Lexeme::Text(bytes)), 1 + length)
        }
        _ if first.is_whitespace() => (None, first.len_utf8()),
        _ if is_word(first) => {
            let length = text.find(|c| !is_word(c)).unwrap_or(text.len());
            (Some(Lexeme::Word(&text[..length])), length)
        }
        _ => (Some(Lexeme::Symbol(first)), first.len_utf8()),
    })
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
