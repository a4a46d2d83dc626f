//! Scripts: several statements, which are all parsed before the first is executed.
//!
//! The grammar decides where a statement ends, so a line that continues a statement, such as
//! `DRY RUN`, is never separated from it. No optional clause starts with a statement's first
//! keyword, so statements on lines of their own need no semicolons.

use std::iter;

use super::definitions::SCHEDULE;
use super::lexer::{Lexeme, Lexer};
use super::parser::Parser;
use super::sqlstate::StatementError;
use super::statement::DefinitionAction::{Create, Replace};
use super::statement::{Definition, Statement};
use crate::base::Error;
use crate::orchestrator::planner::parse;

/// A statement of a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptStatement<'a> {
    /// The text to pass to [`super::Statements::execute`].
    pub text: &'a str,
    /// What the text means.
    pub statement: Statement,
}

/// Parses a script, one statement at a time. A statement ends at a semicolon, or at the end of a
/// line if the next line does not continue it. Execute none until the iterator has ended without
/// an error.
///
/// # Errors
/// The parse errors of [`super::Statements::execute`]. Byte offsets refer to the whole script.
/// Nothing is read after the first error.
pub fn parse_script(
    script: &str,
) -> impl Iterator<Item = Result<ScriptStatement<'_>, StatementError>> {
    let mut remaining = Some(Parser::new(script));
    iter::from_fn(move || {
        let parser = remaining.as_mut()?;
        let start = parser.skip_semicolons()?;
        let parsed = parser.script_statement().and_then(|(statement, text)| {
            check_schedule(&statement).map(|()| ScriptStatement { text, statement })
        });
        Some(parsed.map_err(|StatementError { sqlstate, error }| {
            remaining = None;
            let line = script[..start].matches('\n').count() + 1;
            let message = format!("line {line}: {}", error.message());
            StatementError { sqlstate, error: Error::new(error.status(), message) }
        }))
    })
}

/// Returns whether `script` ends with a semicolon that is not part of a string or a comment.
pub fn is_terminated(script: &str) -> bool {
    let mut lexer = Lexer::new(script);
    let lexemes = iter::repeat_with(|| lexer.next_token().lexeme);
    lexemes.take_while(|lexeme| *lexeme != Lexeme::End).last() == Some(Lexeme::Symbol(';'))
}

/// Parses the JSON of a schedule, which the grammar treats as a string.
fn check_schedule(statement: &Statement) -> Result<(), StatementError> {
    let Statement::Define(Definition { kind, action, .. }) = statement else { return Ok(()) };
    if let Create { payload, .. } | Replace { payload, .. } = action
        && kind == SCHEDULE
    {
        parse::schedule(payload)?;
    }
    Ok(())
}
