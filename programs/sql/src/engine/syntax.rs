//! Splits and parses SQL with sqlparser, with limits on size, depth and time that protect against
//! hostile input.

use std::any::TypeId;

use sqlparser::ast::{Expr, Ident, ObjectName, Query};
use sqlparser::dialect::{Dialect, PostgreSqlDialect, Precedence};
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Location, Token, TokenWithSpan, Tokenizer};

use super::{Interrupt, catalog};
use crate::error::{Result, SqlError, UNSUPPORTED, unsupported};

/// Stack size in bytes that suffices to parse, print and drop any tree within the token limits.
pub const STACK_SIZE: usize = 32 << 20;
/// Limit on the input size. The tokenizer needs about 100 bytes of memory for each byte of input.
const MAX_TEXT_BYTES: usize = 1 << 20;
/// Limit on all tokens. It also keeps the number of bound values below SQLite's limit.
const MAX_TOKENS: usize = 20_000;
/// Limit on tokens other than commas and literals. It bounds the depth of the tree. sqlparser's
/// recursion limit does not bound that depth, because `1 + 1 + ...` is parsed in a loop.
const MAX_STRUCTURAL_TOKENS: usize = 2_000;
/// Maximum length of an identifier. PostgreSQL truncates longer identifiers; this engine rejects
/// them.
pub(super) const MAX_NAME_BYTES: usize = 63;

const POSTGRESQL: PostgreSqlDialect = PostgreSqlDialect {};

/// PostgreSQL's expression grammar with an interrupt check, because sqlparser backtracks and does
/// not bound its running time.
#[derive(Debug)]
struct Interruptible(Interrupt);

impl Dialect for Interruptible {
    fn dialect(&self) -> TypeId {
        POSTGRESQL.dialect()
    }

    fn is_identifier_start(&self, c: char) -> bool {
        POSTGRESQL.is_identifier_start(c)
    }

    fn is_identifier_part(&self, c: char) -> bool {
        POSTGRESQL.is_identifier_part(c)
    }

    fn get_next_precedence(&self, parser: &Parser) -> Option<std::result::Result<u8, ParserError>> {
        POSTGRESQL.get_next_precedence(parser)
    }

    fn prec_value(&self, precedence: Precedence) -> u8 {
        POSTGRESQL.prec_value(precedence)
    }

    fn supports_array_typedef_with_brackets(&self) -> bool {
        true
    }

    fn parse_prefix(&self, _: &mut Parser) -> Option<std::result::Result<Expr, ParserError>> {
        // Report an interrupt as `RecursionLimitExceeded`, because the parser backtracks and
        // continues after any other error.
        self.0.check().is_err().then_some(Err(ParserError::RecursionLimitExceeded))
    }
}

/// Splits a text at semicolons, and drops empty statements and leading comments.
pub fn split(text: &str) -> Result<Vec<&str>> {
    if text.len() > MAX_TEXT_BYTES {
        let message = format!("cannot parse query: its text exceeds {MAX_TEXT_BYTES} bytes");
        return Err(SqlError::new("54000", message));
    }
    // pgwire replaces invalid UTF-8 with U+FFFD before the text arrives here.
    if text.contains(char::REPLACEMENT_CHARACTER) {
        return Err(SqlError::new("22021", "cannot parse statement: invalid UTF-8"));
    }
    let (mut location, mut offset) = (Location::new(1, 1), 0);
    let mut seek = |target: Location| {
        while let Some(c) = text[offset..].chars().next().filter(|_| location < target) {
            offset += c.len_utf8();
            location = match c {
                '\n' => Location::new(location.line + 1, 1),
                _ => Location::new(location.line, location.column + 1),
            };
        }
        offset
    };
    let mut tokens = Vec::new();
    let tokenized = Tokenizer::new(&POSTGRESQL, text).tokenize_with_location_into_buf(&mut tokens);
    let (mut statements, mut start) = (Vec::new(), None);
    for TokenWithSpan { token, span } in &tokens {
        match token {
            Token::Whitespace(_) => {}
            Token::SemiColon => statements.extend(start.take().map(|i| &text[i..seek(span.start)])),
            _ => start = start.or_else(|| Some(seek(span.start))),
        }
    }
    // What cannot be tokenized belongs to the last statement, whose parser reports the error.
    if tokenized.is_err() && start.is_none() {
        start = Some(tokens.last().map_or(0, |token| seek(token.span.end)));
    }
    statements.extend(start.map(|start| &text[start..]));
    Ok(statements)
}

/// Parses one query. Also returns its highest parameter number.
pub(super) fn parse(text: &str, interrupt: &Interrupt) -> Result<(Box<Query>, usize)> {
    // sqlparser rejects some valid SQL, so its errors do not prove a syntax error.
    let invalid =
        |cause: String| SqlError::new(UNSUPPORTED, format!("cannot parse query: {cause}"));
    let too_complex = || SqlError::new("54001", "cannot parse query: it is too long or too deep");
    let tokens = Tokenizer::new(&POSTGRESQL, text).tokenize_with_location();
    let mut tokens = tokens.map_err(|error| invalid(error.to_string()))?;
    let (mut structural, mut parameters, mut follows_number) = (0, 0, false);
    for TokenWithSpan { token, .. } in &tokens {
        match token {
            // sqlparser would misread `ISNULL`, `NOTNULL` or a word attached to a number as an
            // alias. It would also misread `==` as `=`.
            Token::Word(word) if follows_number || is_null_test(&word.value) => {
                return unsupported(format!("{token} in this position"));
            }
            Token::DoubleEq => return unsupported(token),
            Token::Placeholder(name) => parameters = parameters.max(parameter_number(name)?),
            Token::Whitespace(_) | Token::Comma | Token::Number(..) => {}
            Token::SingleQuotedString(_) => {}
            _ => structural += 1,
        }
        follows_number = matches!(token, Token::Number(..));
    }
    tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));
    if structural > MAX_STRUCTURAL_TOKENS || tokens.len().max(parameters) > MAX_TOKENS {
        return Err(too_complex());
    }
    let dialect = Interruptible(interrupt.clone());
    let mut parser = Parser::new(&dialect).with_tokens_with_locations(tokens);
    let query = parser.parse_query().and_then(|query| {
        parser.expect_token(&Token::EOF)?;
        Ok(query)
    });
    interrupt.check()?;
    match query {
        Ok(query) => Ok((query, parameters)),
        Err(ParserError::RecursionLimitExceeded) => Err(too_complex()),
        Err(ParserError::ParserError(cause) | ParserError::TokenizerError(cause)) => {
            Err(invalid(cause))
        }
    }
}

fn is_null_test(word: &str) -> bool {
    word.eq_ignore_ascii_case("isnull") || word.eq_ignore_ascii_case("notnull")
}

pub(super) fn parameter_number(placeholder: &str) -> Result<usize> {
    match placeholder.strip_prefix('$').and_then(|digits| digits.parse().ok()) {
        Some(number @ 1..) => Ok(number),
        _ => unsupported(format!("the parameter {placeholder}")),
    }
}

/// Applies PostgreSQL's case folding.
pub(super) fn identifier(ident: &Ident) -> Result<String> {
    match (ident.quote_style, ident.value.len()) {
        (None, 1..=MAX_NAME_BYTES) => Ok(ident.value.to_ascii_lowercase()),
        (Some('"'), 1..=MAX_NAME_BYTES) => Ok(ident.value.clone()),
        _ => unsupported(format!("the name {ident}")),
    }
}

/// Returns whether sqlparser took a reserved word, such as `current_role`, for a name.
pub(super) fn is_keyword(ident: &Ident) -> bool {
    ident.quote_style.is_none() && catalog::is_listed("reserved", &ident.value)
}

pub(super) fn path(name: &ObjectName) -> Result<Vec<String>> {
    let parts = name.0.iter().map(|part| part.as_ident());
    parts.map(|part| part.map_or_else(|| unsupported(name), identifier)).collect()
}

/// Returns the name of a built-in object, which may be qualified with `pg_catalog`.
pub(super) fn builtin(name: &ObjectName) -> Result<String> {
    match &path(name)?[..] {
        [name] => Ok(name.clone()),
        [schema, name] if schema == "pg_catalog" => Ok(name.clone()),
        _ => unsupported(name),
    }
}
