//! Hand-written parser for [`Statement`].

use std::str::FromStr;
use std::time::Duration;

use super::lexer::{Lexeme, Lexer, Token};
use super::parameters::SessionParameter;
use super::sqlstate::{SqlState, StatementError};
use super::statement::{
    AdminStatement, Definition, DefinitionAction, NamedLock, Parameter, RoutingKey, RowFilter,
    Statement,
};
use super::table::Table;
use crate::base::suggestions::did_you_mean;
use crate::base::text::excerpt;
use crate::replication::ReadLevel;

/// Leading keywords of all statements.
const VERBS: &[&str] = &[
    "ABORT",
    "ALTER",
    "BEGIN",
    "COMMIT",
    "CREATE",
    "DECOMMISSION",
    "DISCARD",
    "DRAIN",
    "DROP",
    "END",
    "MOVE",
    "PAUSE",
    "REBALANCE",
    "RELEASE",
    "RESET",
    "RESUME",
    "REVOKE",
    "ROLLBACK",
    "RUN",
    "SAVEPOINT",
    "SET",
    "SHOW",
    "START",
    "TRANSFER",
    "UNDRAIN",
];

/// Maximum statement length, in bytes.
const STATEMENT_MAX: usize = 1 << 20;
/// Maximum `tenure.ddl_wait`, in seconds.
const DEFINITION_WAIT_MAX_S: u64 = 3_600;

type Parsed<T> = Result<T, StatementError>;

pub(super) struct Parser<'a> {
    text: &'a str,
    lexer: Lexer<'a>,
    /// The first token that has not been consumed.
    next: Token<'a>,
    /// The offset at which the last consumed token ends.
    consumed: usize,
    /// In a script: the offset of the current statement.
    start: Option<usize>,
}

/// Parses one statement, with an optional trailing semicolon.
///
/// # Errors
/// [`SqlState::SyntaxError`], with the byte offset; [`SqlState::UndefinedTable`],
/// [`SqlState::UndefinedObject`], [`SqlState::InvalidParameterValue`] and
/// [`SqlState::FeatureNotSupported`].
pub(super) fn parse(text: &str) -> Parsed<Statement> {
    check_length(text.len())?;
    let mut parser = Parser::new(text);
    let statement = parser.statement()?;
    match parser.skip_semicolons() {
        None => Ok(statement),
        Some(_) => Err(surplus(&parser.next)),
    }
}

fn check_length(length: usize) -> Parsed<()> {
    if length <= STATEMENT_MAX {
        return Ok(());
    }
    let text =
        format!("the statement is at least {length} bytes long; the limit is {STATEMENT_MAX}");
    Err(StatementError::new(SqlState::ProgramLimitExceeded, text))
}

/// Returns the syntax error at `token`. `describe` gets the token's text, which is empty at the end
/// of the input. A malformed token is itself the error.
fn syntax_error(token: &Token<'_>, describe: impl FnOnce(&str) -> String) -> StatementError {
    let text = match &token.lexeme {
        Lexeme::Word(word) => describe(&excerpt(word)),
        Lexeme::Text(text) => {
            // This is more than an excerpt shows.
            let head = &text[..text.len().min(1024)];
            describe(&format!("'{}'", excerpt(&head.escape_ascii().to_string())))
        }
        Lexeme::Symbol(symbol) => describe(&symbol.to_string()),
        Lexeme::Malformed(cause) => format!("{cause}, at byte {}", token.at),
        Lexeme::End => describe(""),
    };
    StatementError::new(SqlState::SyntaxError, text)
}

/// Returns the error for a token after the end of a statement.
fn surplus(token: &Token<'_>) -> StatementError {
    syntax_error(token, |text| format!("unexpected {text:?} at byte {}", token.at))
}

fn unexpected(token: &Token<'_>, expected: &str) -> StatementError {
    syntax_error(token, |text| match text {
        "" => format!("expected {expected} at end of input, byte {}", token.at),
        _ => format!("expected {expected} before {text:?}, at byte {}", token.at),
    })
}

impl<'a> Parser<'a> {
    pub(super) fn new(text: &'a str) -> Parser<'a> {
        let mut lexer = Lexer::new(text);
        Parser { text, next: lexer.next_token(), lexer, consumed: 0, start: None }
    }

    /// Returns the offset of the script's next statement, if there is one.
    pub(super) fn skip_semicolons(&mut self) -> Option<usize> {
        self.start = None;
        while self.eat_symbol(';') {}
        (!matches!(self.next.lexeme, Lexeme::End)).then_some(self.next.at)
    }

    /// Parses the script's next statement, and returns it with its text.
    pub(super) fn script_statement(&mut self) -> Parsed<(Statement, &'a str)> {
        let start = self.next.at;
        (self.start, self.next.line_break) = (Some(start), None);
        let statement = self.statement();
        // If `advance` has cut the statement short, that is the cause of any other error.
        check_length(self.consumed.saturating_sub(start))?;
        let statement = statement?;
        let end = match (self.next.line_break, &self.next.lexeme) {
            (Some(at), _) => at,
            (None, Lexeme::Symbol(';') | Lexeme::End) => self.next.at,
            (None, _) => return Err(surplus(&self.next)),
        };
        let text = self.text[start..end].trim_end();
        check_length(text.len()).map(|()| (statement, text))
    }

    /// Consumes a token. A script ends where one of its statements exceeds [`STATEMENT_MAX`].
    fn advance(&mut self) {
        let at = self.lexer.offset;
        self.consumed = at;
        self.next = match self.start {
            Some(start) if at - start > STATEMENT_MAX => {
                Token { lexeme: Lexeme::End, at, line_break: None }
            }
            _ => self.lexer.next_token(),
        };
    }

    /// Consumes the next token if it is this keyword, ignoring case.
    fn eat_keyword(&mut self, keyword: &str) -> bool {
        let matched =
            matches!(self.next.lexeme, Lexeme::Word(w) if w.eq_ignore_ascii_case(keyword));
        if matched {
            self.advance();
        }
        matched
    }

    fn eat_symbol(&mut self, expected: char) -> bool {
        let matched = matches!(self.next.lexeme, Lexeme::Symbol(symbol) if symbol == expected);
        if matched {
            self.advance();
        }
        matched
    }

    fn expect_keyword(&mut self, keyword: &str) -> Parsed<()> {
        if self.eat_keyword(keyword) { Ok(()) } else { Err(unexpected(&self.next, keyword)) }
    }

    /// Consumes a word or a string literal, preserving case.
    fn bytes(&mut self, expected: &str) -> Parsed<Vec<u8>> {
        let bytes = match &self.next.lexeme {
            // If a line lacks its last name, the next line's statement must not supply it.
            Lexeme::Word(word)
                if self.start.is_some()
                    && self.next.line_break.is_some()
                    && VERBS.iter().any(|verb| word.eq_ignore_ascii_case(verb)) =>
            {
                return Err(unexpected(&self.next, expected));
            }
            Lexeme::Word(word) => word.as_bytes().to_vec(),
            Lexeme::Text(text) => text.clone(),
            Lexeme::Symbol(_) | Lexeme::Malformed(_) | Lexeme::End => {
                return Err(unexpected(&self.next, expected));
            }
        };
        self.advance();
        Ok(bytes)
    }

    fn name(&mut self, expected: &str) -> Parsed<String> {
        let at = self.next.at;
        String::from_utf8(self.bytes(expected)?).map_err(|_| {
            let text = format!("{expected} must be valid UTF-8, at byte {at}");
            StatementError::new(SqlState::SyntaxError, text)
        })
    }

    fn number<T: FromStr>(&mut self, expected: &str) -> Parsed<T> {
        let token = self.next.clone();
        self.name(expected)?.parse().map_err(|_| unexpected(&token, expected))
    }

    /// Consumes an optional `DRY RUN`.
    fn dry_run(&mut self) -> Parsed<bool> {
        if !self.eat_keyword("DRY") {
            return Ok(false);
        }
        self.expect_keyword("RUN").map(|()| true)
    }

    fn statement(&mut self) -> Parsed<Statement> {
        let first = self.next.clone();
        let verb = self.name("a statement")?.to_ascii_uppercase();
        Ok(match verb.as_str() {
            "SHOW" => self.show()?,
            "SET" => self.set()?,
            "CREATE" => self.create()?,
            "ALTER" => self.alter()?,
            "DROP" => {
                let kind = self.name("an object kind")?.to_ascii_lowercase();
                let if_exists = self.if_exists()?;
                let name = self.name("a name")?;
                let action =
                    DefinitionAction::Drop { cascade: self.eat_keyword("CASCADE"), if_exists };
                Statement::Define(Definition { kind, name, action })
            }
            "BEGIN" => {
                self.optional_transaction();
                Statement::Begin { read_only: self.transaction_modes()? }
            }
            "START" => {
                self.expect_keyword("TRANSACTION")?;
                Statement::Begin { read_only: self.transaction_modes()? }
            }
            "COMMIT" | "END" => {
                self.optional_transaction();
                Statement::Commit
            }
            "ROLLBACK" => {
                self.optional_transaction();
                match self.eat_keyword("TO") {
                    true => Statement::RollbackTo(self.savepoint()?),
                    false => Statement::Rollback,
                }
            }
            "SAVEPOINT" => Statement::Savepoint(self.name("a savepoint name")?),
            "RESET" if self.eat_keyword("ALL") => Statement::ResetParameters,
            "RESET" => match self.parameter()? {
                Parameter::ReadAge => return Err(read_only()),
                parameter @ (Parameter::ReadConsistency
                | Parameter::DefinitionWait
                | Parameter::Session(_)) => Statement::ResetParameter(parameter),
            },
            "DISCARD" => self.expect_keyword("ALL").map(|()| Statement::Discard)?,
            "RELEASE" if !self.eat_keyword("LOCK") => {
                Statement::ReleaseSavepoint(self.savepoint()?)
            }
            _ => Statement::Admin(self.admin_statement(&verb, &first)?),
        })
    }

    /// Parses the rest of a statement whose first token, `first`, is `verb`. For
    /// `RELEASE`, the caller has also consumed `LOCK`.
    fn admin_statement(&mut self, verb: &str, first: &Token<'_>) -> Parsed<AdminStatement> {
        Ok(match verb {
            "DRAIN" => AdminStatement::DrainNode(self.node()?),
            "UNDRAIN" => AdminStatement::UndrainNode(self.node()?),
            "TRANSFER" => {
                self.expect_keyword("LEADER")?;
                let to = self.eat_keyword("TO").then(|| self.name("a member")).transpose()?;
                AdminStatement::TransferLeader(to)
            }
            "REBALANCE" => AdminStatement::Rebalance { dry_run: self.dry_run()? },
            "MOVE" => {
                if !self.eat_keyword("SHARDS") {
                    self.expect_keyword("SHARD")?;
                }
                let shards = self.name("a shard")?;
                self.expect_keyword("TO")?;
                AdminStatement::MoveShards { shards, to: self.name("a group")? }
            }
            "ABORT" => {
                self.expect_keyword("MIGRATION")?;
                AdminStatement::AbortMigration(self.number("a migration ID")?)
            }
            "DECOMMISSION" => {
                let node = self.node()?;
                AdminStatement::DecommissionNode { node, dry_run: self.dry_run()? }
            }
            "RELEASE" => AdminStatement::ReleaseLock(self.lock()?),
            "REVOKE" => {
                self.expect_keyword("LOCK")?;
                AdminStatement::RevokeLock(self.lock()?)
            }
            "PAUSE" => AdminStatement::PauseSchedule(self.schedule()?),
            "RESUME" => AdminStatement::ResumeSchedule(self.schedule()?),
            "RUN" => AdminStatement::RunSchedule(self.schedule()?),
            "SELECT" | "WITH" => {
                let text = "SELECT is only available through `tenure-sql serve` and the PostgreSQL \
                     views; use SHOW here, as in SHOW LOCKS LIKE 'orders/%' LIMIT 10";
                return Err(StatementError::new(SqlState::FeatureNotSupported, text));
            }
            _ => {
                let hint = match did_you_mean(verb, VERBS.iter().copied()) {
                    none if none.is_empty() => "; see docs/reference/statements.md".to_owned(),
                    hint => hint,
                };
                return Err(syntax_error(first, |text| {
                    format!("unknown statement {text:?}, at byte {}{hint}", first.at)
                }));
            }
        })
    }

    /// Consumes an optional `IF EXISTS`.
    fn if_exists(&mut self) -> Parsed<bool> {
        if !self.eat_keyword("IF") {
            return Ok(false);
        }
        self.expect_keyword("EXISTS").map(|()| true)
    }

    fn create(&mut self) -> Parsed<Statement> {
        let kind = self.name("an object kind")?.to_ascii_lowercase();
        let if_not_exists = self.eat_keyword("IF");
        if if_not_exists {
            self.expect_keyword("NOT")?;
            self.expect_keyword("EXISTS")?;
        }
        let name = self.name("a name")?;
        let parent = self.eat_keyword("ON").then(|| self.name("a parent name")).transpose()?;
        self.expect_keyword("AS")?;
        let payload = self.bytes("a definition")?;
        let action = DefinitionAction::Create { parent, payload, if_not_exists };
        Ok(Statement::Define(Definition { kind, name, action }))
    }

    fn alter(&mut self) -> Parsed<Statement> {
        let kind = self.name("an object kind")?.to_ascii_lowercase();
        let (if_exists, name) = (self.if_exists()?, self.name("a name")?);
        let mut action = if self.eat_keyword("RENAME") {
            self.expect_keyword("TO")?;
            DefinitionAction::Rename { to: self.name("a new name")?, expected: None, if_exists }
        } else {
            self.expect_keyword("AS")?;
            let payload = self.bytes("a definition")?;
            DefinitionAction::Replace { payload, expected: None, if_exists }
        };
        if self.eat_keyword("EXPECT") {
            self.expect_keyword("VERSION")?;
            let version = self.number("a version")?;
            if let DefinitionAction::Replace { expected, .. }
            | DefinitionAction::Rename { expected, .. } = &mut action
            {
                *expected = Some(version);
            }
        }
        Ok(Statement::Define(Definition { kind, name, action }))
    }

    fn node(&mut self) -> Parsed<String> {
        self.expect_keyword("NODE")?;
        self.name("a node")
    }

    /// Parses `[IF EXISTS] 'key'`.
    fn lock(&mut self) -> Parsed<NamedLock> {
        let if_exists = self.if_exists()?;
        Ok(NamedLock { if_exists, key: self.bytes("a lock name")? })
    }

    fn schedule(&mut self) -> Parsed<String> {
        self.expect_keyword("SCHEDULE")?;
        self.name("a schedule ID")
    }

    fn show(&mut self) -> Parsed<Statement> {
        if self.eat_keyword("ROUTING") {
            return Ok(Statement::ShowRouting(if matches!(self.next.lexeme, Lexeme::Text(_)) {
                RoutingKey::Key(self.bytes("a key")?)
            } else {
                RoutingKey::Shard(self.number("a quoted key or a shard number")?)
            }));
        }
        if self.eat_keyword("SCHEMA") {
            return self.expect_keyword("VERSION").map(|()| Statement::ShowSchemaVersion);
        }
        if let Some(parameter) = self.multi_word_parameter()? {
            return Ok(Statement::ShowParameter(parameter));
        }
        let name = self.name("a table")?.to_ascii_lowercase();
        if let Some(parameter) = parameter(&name) {
            return Ok(Statement::ShowParameter(parameter));
        }
        let plain = name.strip_prefix("tenure.").unwrap_or(&name);
        let Some(table) = Table::ALL.iter().copied().find(|table| table.name() == plain) else {
            let hint = did_you_mean(plain, Table::ALL.iter().map(|table| table.name()));
            let tables =
                || Table::ALL.iter().map(|table| table.name()).collect::<Vec<_>>().join(", ");
            let hint =
                if hint.is_empty() { format!("; the tables are {}", tables()) } else { hint };
            let text = format!("table {:?} does not exist{hint}", excerpt(&name));
            return Err(StatementError::new(SqlState::UndefinedTable, text));
        };
        Ok(Statement::Show { table, filter: self.filter()? })
    }

    fn filter(&mut self) -> Parsed<RowFilter> {
        let mut filter = RowFilter { prefix: Vec::new(), limit: None };
        if self.eat_keyword("LIKE") {
            let pattern = self.bytes("a pattern such as 'orders/%'")?;
            let prefix = pattern.strip_suffix(b"%").filter(|prefix| !prefix.contains(&b'%'));
            filter.prefix = prefix.map(<[u8]>::to_vec).ok_or_else(|| {
                let text = "LIKE supports only prefix patterns, such as 'orders/%'";
                StatementError::new(SqlState::FeatureNotSupported, text)
            })?;
        }
        if self.eat_keyword("LIMIT") {
            filter.limit = Some(self.number("a number of rows")?);
        }
        Ok(filter)
    }

    /// Consumes an optional multi-word parameter name, such as `TIME ZONE`.
    fn multi_word_parameter(&mut self) -> Parsed<Option<Parameter>> {
        let name = if self.eat_keyword("TRANSACTION") {
            self.expect_keyword("ISOLATION")?;
            self.expect_keyword("LEVEL")?;
            "transaction_isolation"
        } else if self.eat_keyword("TIME") {
            self.expect_keyword("ZONE")?;
            "timezone"
        } else {
            return Ok(None);
        };
        Ok(parameter(name))
    }

    fn parameter(&mut self) -> Parsed<Parameter> {
        let name = self.name("a parameter")?;
        parameter(&name.to_ascii_lowercase()).ok_or_else(|| {
            let name = excerpt(&name);
            let text = format!("unrecognized parameter {name:?}; see docs/reference/statements.md");
            StatementError::new(SqlState::UndefinedObject, text)
        })
    }

    /// Consumes the optional noise word `WORK` or `TRANSACTION`.
    fn optional_transaction(&mut self) {
        let _ = self.eat_keyword("WORK") || self.eat_keyword("TRANSACTION");
    }

    /// Parses `[SAVEPOINT] name`.
    fn savepoint(&mut self) -> Parsed<String> {
        self.eat_keyword("SAVEPOINT");
        self.name("a savepoint name")
    }

    /// Parses transaction modes such as `ISOLATION LEVEL READ COMMITTED` and `READ ONLY`. Returns
    /// whether the transaction is read-only, or `None` if unspecified.
    fn transaction_modes(&mut self) -> Parsed<Option<bool>> {
        let mut read_only = None;
        loop {
            if self.eat_keyword("ISOLATION") {
                self.expect_keyword("LEVEL")?;
                if self.eat_keyword("READ") {
                    if !self.eat_keyword("UNCOMMITTED") {
                        self.expect_keyword("COMMITTED")?;
                    }
                } else if self.eat_keyword("SERIALIZABLE") || self.eat_keyword("REPEATABLE") {
                    let text = "the only supported isolation level is READ COMMITTED";
                    return Err(StatementError::new(SqlState::FeatureNotSupported, text));
                } else {
                    return Err(unexpected(&self.next, "READ COMMITTED"));
                }
            } else if self.eat_keyword("READ") {
                read_only = Some(self.eat_keyword("ONLY"));
                if read_only == Some(false) {
                    self.expect_keyword("WRITE")?;
                }
            } else if self.eat_keyword("NOT") {
                self.expect_keyword("DEFERRABLE")?;
            } else if !self.eat_keyword("DEFERRABLE") {
                return Ok(read_only);
            }
            self.eat_symbol(',');
        }
    }

    fn set(&mut self) -> Parsed<Statement> {
        if self.eat_keyword("LOCAL") {
            let text = "SET LOCAL is not supported; use SET, which ROLLBACK undoes";
            return Err(StatementError::new(SqlState::FeatureNotSupported, text));
        }
        if self.eat_keyword("SESSION") && self.eat_keyword("CHARACTERISTICS") {
            self.expect_keyword("AS")?;
            self.expect_keyword("TRANSACTION")?;
            let read_only = self.transaction_modes()?;
            return Ok(Statement::SetTransaction { session_default: true, read_only });
        }
        if self.eat_keyword("TRANSACTION") {
            let read_only = self.transaction_modes()?;
            return Ok(Statement::SetTransaction { session_default: false, read_only });
        }
        let parameter = match self.multi_word_parameter()? {
            Some(parameter) => parameter,
            None => {
                let parameter = self.parameter()?;
                if !self.eat_symbol('=') {
                    self.expect_keyword("TO")?;
                }
                parameter
            }
        };
        if self.eat_keyword("DEFAULT") && parameter != Parameter::ReadAge {
            return Ok(Statement::ResetParameter(parameter));
        }
        let mut value = self.name("a value")?;
        while matches!(parameter, Parameter::Session(_)) && self.eat_symbol(',') {
            value.extend([", ", &self.name("a value")?]);
        }
        match parameter {
            Parameter::Session(parameter) => {
                let value = parameter.normalize(value)?;
                Ok(Statement::SetSessionParameter { parameter, value })
            }
            Parameter::ReadConsistency => {
                Ok(Statement::SetReadConsistency(ReadLevel::parse(&value)?))
            }
            Parameter::DefinitionWait => {
                let seconds =
                    value.parse().ok().filter(|seconds| *seconds <= DEFINITION_WAIT_MAX_S);
                let seconds = seconds.ok_or_else(|| {
                    let text = format!(
                        "ddl_wait: expected 0 to {DEFINITION_WAIT_MAX_S} seconds, got {:?}",
                        excerpt(&value)
                    );
                    StatementError::new(SqlState::InvalidParameterValue, text)
                })?;
                Ok(Statement::SetDefinitionWait(Duration::from_secs(seconds)))
            }
            Parameter::ReadAge => Err(read_only()),
        }
    }
}

/// Looks up a parameter by its lowercase name.
pub(super) fn parameter(name: &str) -> Option<Parameter> {
    match name {
        "tenure.read_consistency" => Some(Parameter::ReadConsistency),
        "tenure.ddl_wait" => Some(Parameter::DefinitionWait),
        "tenure.read_age_ms" => Some(Parameter::ReadAge),
        _ => SessionParameter::find(name).map(Parameter::Session),
    }
}

fn read_only() -> StatementError {
    let text = "cannot set tenure.read_age_ms: the parameter is read-only";
    StatementError::new(SqlState::InvalidParameterValue, text)
}
