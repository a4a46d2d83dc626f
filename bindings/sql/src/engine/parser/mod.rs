//! Text to a [`Query`], by the grammar of PostgreSQL 15.
//!
//! | file | purpose |
//! |---|---|
//! | `mod` | tokens, names and keywords |
//! | `queries` | `SELECT` and its clauses |
//! | `sources` | `FROM` |
//! | `expressions` | operators, by their precedence |
//! | `operands` | what stands between operators |
//! | `names` | types |

mod expressions;
mod names;
mod operands;
mod queries;
mod sources;

use super::SqlError;
use super::facts::facts;
use super::lexer::{Lexeme, Token, tokens};
use super::syntax::Query;

/// Most bytes of stack that the nesting of a query may take, here and in the analysis. The threads of
/// connections have 8 MiB.
const STACK_BYTES: usize = 3 << 20;

/// Guard against queries that are nested too deeply.
#[derive(Clone, Copy)]
pub(super) struct StackGuard(usize);

impl StackGuard {
    /// Notes where the stack is now.
    pub(super) fn new() -> StackGuard {
        let here = 0_u8;
        StackGuard(std::ptr::from_ref(&here).addr())
    }

    /// Refuses to go deeper once the stack has grown too far.
    pub(super) fn check(self) -> Result<(), SqlError> {
        if self.0.abs_diff(StackGuard::new().0) > STACK_BYTES {
            return Err(SqlError::new("54001", "stack depth limit exceeded"));
        }
        Ok(())
    }
}

/// Most nodes above each other in chains such as `a + b + c`.
const LINKS: usize = 400;

/// Reads one query.
///
/// # Errors
/// `42601` with the place; `0A000` for grammar that only PostgreSQL itself carries out.
pub(super) fn parse(text: &str) -> Result<Query, SqlError> {
    let (tokens, stack) = (tokens(text)?, StackGuard::new());
    let mut parser = Parser { text, tokens, at: 0, stack, links: 0 };
    let query = parser.query()?;
    if parser.peek() != &Lexeme::End {
        return Err(parser.unexpected());
    }
    Ok(query)
}

/// Kinds of keywords, as `pg_get_keywords()` has them.
const COLUMN_NAMES: &str = "UC";
const FUNCTION_NAMES: &str = "UT";

struct Parser<'t> {
    text: &'t str,
    tokens: Vec<Token>,
    at: usize,
    stack: StackGuard,
    /// Nodes above each other in the deepest chain of the part that is being read.
    links: usize,
}

impl Parser<'_> {
    /// Reads a part of the tree whose chains are counted apart from those beside it.
    fn part<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, SqlError>,
    ) -> Result<T, SqlError> {
        let beside = std::mem::take(&mut self.links);
        let part = read(self);
        self.links = self.links.max(beside);
        part
    }

    /// Counts a node that takes what was read of this part as its left side. Such chains grow
    /// without any stack of the parser, and what walks through the tree needs stack for each node.
    fn link(&mut self, place: usize) -> Result<(), SqlError> {
        self.links += 1;
        if self.links > LINKS {
            return Err(SqlError::new("54001", "stack depth limit exceeded").at(place));
        }
        Ok(())
    }

    fn token(&self, ahead: usize) -> &Token {
        // The last token is the end, which is never passed.
        &self.tokens[(self.at + ahead).min(self.tokens.len() - 1)]
    }

    fn peek(&self) -> &Lexeme {
        &self.token(0).lexeme
    }

    fn place(&self) -> usize {
        self.token(0).start
    }

    fn advance(&mut self) {
        self.at += 1;
    }

    /// Returns the word without quotes that comes after some tokens, or an empty text.
    fn word_at(&self, ahead: usize) -> &str {
        match &self.token(ahead).lexeme {
            Lexeme::Word(word) => word,
            _ => "",
        }
    }

    fn word(&self) -> &str {
        self.word_at(0)
    }

    fn sign_at(&self, ahead: usize, sign: char) -> bool {
        self.token(ahead).lexeme == Lexeme::Sign(sign)
    }

    fn accept(&mut self, word: &str) -> bool {
        let found = self.word() == word;
        self.at += usize::from(found);
        found
    }

    fn accept_sign(&mut self, sign: char) -> bool {
        let found = self.sign_at(0, sign);
        self.at += usize::from(found);
        found
    }

    fn expect(&mut self, word: &str) -> Result<(), SqlError> {
        if self.accept(word) { Ok(()) } else { Err(self.unexpected()) }
    }

    fn expect_sign(&mut self, sign: char) -> Result<(), SqlError> {
        if self.accept_sign(sign) { Ok(()) } else { Err(self.unexpected()) }
    }

    /// Returns the error that PostgreSQL has for the next token.
    fn unexpected(&self) -> SqlError {
        let token = self.token(0);
        let message = match token.lexeme {
            Lexeme::End => "syntax error at end of input".to_owned(),
            _ => format!("syntax error at or near \"{}\"", &self.text[token.start..token.end]),
        };
        SqlError::new("42601", message).at(token.start)
    }

    fn refuse<T>(&self, what: &str) -> Result<T, SqlError> {
        Err(SqlError::unsupported(what).at(self.place()))
    }

    /// Reads a name, which may be a keyword of some kinds, or of all for an empty text.
    fn name(&mut self, kinds: &str) -> Result<String, SqlError> {
        let name = match self.peek() {
            Lexeme::Quoted(name) => name.clone(),
            Lexeme::Word(word) if kinds.is_empty() || is_name(word, kinds) => word.clone(),
            _ => return Err(self.unexpected()),
        };
        self.advance();
        Ok(name)
    }

    /// Reads `.name` as often as it comes.
    fn further_names(&mut self, names: &mut Vec<String>) -> Result<(), SqlError> {
        while self.sign_at(0, '.') && self.token(1).lexeme != Lexeme::Operator("*".to_owned()) {
            self.advance();
            names.push(self.name("")?);
        }
        Ok(())
    }

    /// Reads what a function returns, as often as there are commas.
    fn list<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, SqlError>,
    ) -> Result<Vec<T>, SqlError> {
        let mut items = vec![item(self)?];
        while self.accept_sign(',') {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Reads `(name, ...)`.
    fn name_list(&mut self) -> Result<Vec<String>, SqlError> {
        self.expect_sign('(')?;
        let names = self.list(|parser| parser.name(COLUMN_NAMES))?;
        self.expect_sign(')')?;
        Ok(names)
    }
}

/// Returns whether a word without quotes may be a name where keywords of some kinds may.
fn is_name(word: &str, kinds: &str) -> bool {
    facts().keywords.get(word).is_none_or(|keyword| kinds.contains(keyword.kind))
}
