//! Scripts: several statements, which are all parsed before the first is executed.
//!
//! The grammar decides where a statement ends, so a line that continues a statement, such as
//! `DRY RUN`, is never separated from it. No optional clause starts with a statement's first
//! keyword, so statements on lines of their own need no semicolons.

use super::definitions::SCHEDULE;
use super::lexer::{LINE_BREAK, Lexeme, scan, tokenize};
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

/// Parses a script. A statement ends at a semicolon, or at the end of a line if the next line does
/// not continue it.
///
/// # Errors
/// The parse errors of [`super::Statements::execute`]. Byte offsets refer to the whole script.
pub fn parse_script(script: &str) -> Result<Vec<ScriptStatement<'_>>, StatementError> {
    let mut parser = Parser::for_script(scan(script)?, script.len());
    let mut statements = Vec::new();
    while let Some(start) = parser.skip_semicolons() {
        let parsed = parser.script_statement().and_then(|(statement, end)| {
            let text = script[start..end].trim_end();
            // This applies the limit on a statement's length.
            tokenize(text)?;
            check_schedule(&statement)?;
            Ok(ScriptStatement { text, statement })
        });
        statements.push(parsed.map_err(|StatementError { sqlstate, error }| {
            let line = script[..start].matches('\n').count() + 1;
            let message = format!("line {line}: {}", error.message());
            StatementError { sqlstate, error: Error::new(error.status(), message) }
        })?);
    }
    Ok(statements)
}

/// Returns whether `script` ends with a semicolon that is not part of a string or a comment.
pub fn is_terminated(script: &str) -> bool {
    let lexemes = scan(script).unwrap_or_default();
    let last = lexemes.iter().map(|(_, lexeme)| lexeme).rfind(|lexeme| **lexeme != LINE_BREAK);
    last == Some(&Lexeme::Symbol(';'))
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
