//! Runs a [`Plan`] in a new in-memory SQLite database.
//!
//! A *cluster table*, such as `locks`, shows the cluster's state. Its rows are copied into that
//! database before the query runs.

use std::sync::{Arc, LazyLock, OnceLock};

use regex_lite::Regex;
use rusqlite::functions::{Context as Arguments, FunctionFlags};
use rusqlite::limits::Limit;
use rusqlite::types::{Value, ValueRef};
use rusqlite::{Connection, ErrorCode, Statement, params_from_iter};
use tenure::statements::{RowFilter, SqlValue, Table};

use super::{Context, Interrupt, Plan, Row, Scan, catalog, types};
use crate::error::{Result, SqlError, UNSUPPORTED, unsupported};

/// Number of SQLite instructions between interrupt checks.
const PROGRESS_INTERVAL: i32 = 1_000;
/// SQLite's memory limit, which is shared by all queries of the process.
const MAX_HEAP_BYTES: i64 = 1 << 30;
const MAX_VALUE_BYTES: i32 = 16 << 20;
/// Limit on the pattern length times the text length, because a match cannot be interrupted.
const MAX_MATCH_COST: usize = 1 << 24;
/// Limit on the pattern length, because the conversion to a regular expression cannot be
/// interrupted.
const MAX_PATTERN_BYTES: usize = 64 << 10;
/// Maximum length of the prefix by which a read of a cluster table is filtered, such as `orders/`
/// for `key LIKE 'orders/%'`. A longer prefix could exceed the cluster's limit on name length.
/// Truncation is safe, because a shorter prefix only selects more rows.
const MAX_PREFIX_CHARS: usize = 60;

/// Matches the regular expressions that mean the same in PostgreSQL and regex-lite.
static PORTABLE_REGEX: LazyLock<Option<Regex>> =
    LazyLock::new(|| Regex::new(r"^(?:[\^$()|]|(?:[\w ./:-]|\\[$.])\*?)*$").ok());

/// Reads a cluster table.
pub type ReadTable<'a> = &'a dyn Fn(Table, &RowFilter) -> Result<Vec<Vec<SqlValue>>>;

impl From<rusqlite::Error> for SqlError {
    fn from(error: rusqlite::Error) -> SqlError {
        let code = match error.sqlite_error_code() {
            Some(ErrorCode::OutOfMemory) => "53200",
            Some(ErrorCode::TooBig) => "54000",
            // SQLite has further limits, such as 64 tables in a join.
            _ => UNSUPPORTED,
        };
        let cause = match error {
            rusqlite::Error::SqlInputError { msg, .. } => msg,
            error => error.to_string(),
        };
        SqlError::new(code, format!("cannot execute query: {cause}"))
    }
}

impl Plan {
    /// Returns the query's rows, or fails with SQLSTATE `53200` (out of memory) if they exceed
    /// `max_bytes`.
    pub fn execute(
        &self,
        parameters: &[Value],
        context: &Context,
        read: ReadTable<'_>,
        interrupt: &Interrupt,
        max_bytes: usize,
    ) -> Result<Vec<Row>> {
        let db = Database::open(context, interrupt)?;
        let values: Vec<&Value> = parameters.iter().chain(&self.constants).collect();
        let rows = self.load(&db, &values, read).and_then(|()| {
            interrupt.check()?;
            collect(db.prepare(&self.sql, &values)?, max_bytes)
        });
        // If an interrupt or one of the functions defined here stopped the query, SQLite returns
        // only a generic error. Report the original cause instead.
        rows.or_else(|error| interrupt.check().and(Err(db.failure.get().cloned().unwrap_or(error))))
    }

    fn load(&self, db: &Database, values: &[&Value], read: ReadTable<'_>) -> Result<()> {
        // The SQL contains no client text, so it contains `pg_` exactly when it uses `pg_catalog`.
        if self.sql.contains("pg_") {
            catalog::load(&db.connection)?;
        }
        let Some(Scan { table, pattern, limit }) = &self.scan else { return Ok(()) };
        // The filter is only an optimization, so errors are ignored here. The query evaluates the
        // same expressions and reports their errors.
        let evaluate = |sql: &Option<String>| {
            let statement = db.prepare(&format!("SELECT {}", sql.as_ref()?), values).ok()?;
            collect(statement, usize::MAX).ok()?.pop()?.pop()
        };
        let mut filter = RowFilter { prefix: Vec::new(), limit: None };
        if let Some(Value::Text(pattern)) = evaluate(pattern) {
            let prefix = pattern.chars().take_while(|c| !matches!(c, '%' | '_' | '\\'));
            filter.prefix = prefix.take(MAX_PREFIX_CHARS).collect::<String>().into_bytes();
        }
        if let Some(Value::Integer(limit @ 1..)) = evaluate(limit) {
            filter.limit = limit.try_into().ok();
        }
        // Columns without a declared type keep SQLite from converting values.
        let columns: Vec<_> = table.columns().iter().map(|c| format!("\"{}\"", c.name)).collect();
        let (name, slots) = (table.name(), vec!["?"; columns.len()].join(", "));
        db.connection
            .execute_batch(&format!("CREATE TABLE \"{name}\" ({})", columns.join(", ")))?;
        let mut insert =
            db.connection.prepare(&format!("INSERT INTO \"{name}\" VALUES ({slots})"))?;
        for row in read(*table, &filter)? {
            if row.iter().any(|value| matches!(value, SqlValue::Real(real) if real.is_nan())) {
                return unsupported("a table that contains NaN");
            }
            insert.execute(params_from_iter(row.into_iter().map(types::stored)))?;
        }
        Ok(())
    }
}

fn collect(mut statement: Statement<'_>, max_bytes: usize) -> Result<Vec<Row>> {
    let (width, mut rows, mut bytes) = (statement.column_count(), Vec::new(), 0);
    let mut cursor = statement.raw_query();
    while let Some(row) = cursor.next()? {
        let values = (0..width).map(|index| {
            let value: Value = row.get(index)?;
            // Count the size of `Value` twice: once for the value, and once as an estimate of the
            // allocation overhead of its row.
            bytes += 2 * size_of::<Value>() + if let Value::Text(t) = &value { t.len() } else { 0 };
            if bytes > max_bytes {
                let message =
                    format!("cannot return result: it exceeds {max_bytes} bytes; add LIMIT");
                return Err(SqlError::new("53200", message));
            }
            Ok(value)
        });
        let mut row = values.collect::<Result<Row>>()?;
        row.shrink_to_fit();
        rows.push(row);
    }
    Ok(rows)
}

struct Database {
    connection: Connection,
    interrupt: Interrupt,
    /// The first error that a function raised.
    failure: Arc<OnceLock<SqlError>>,
}

impl Database {
    fn open(context: &Context, interrupt: &Interrupt) -> Result<Database> {
        let mut connection = Connection::open_in_memory()?;
        connection.set_limit(Limit::SQLITE_LIMIT_LENGTH, MAX_VALUE_BYTES)?;
        connection.pragma_update_and_check(None, "hard_heap_limit", MAX_HEAP_BYTES, |_| Ok(()))?;
        connection.execute_batch("PRAGMA temp_store = MEMORY; BEGIN")?;
        let progress = interrupt.clone();
        connection.progress_handler(PROGRESS_INTERVAL, Some(move || progress.check().is_err()))?;
        let db = Database { connection, interrupt: interrupt.clone(), failure: Arc::default() };

        let Context { user, database, settings } = context.clone();
        db.define("current_user", move |_| Ok(user.clone().into()))?;
        db.define("current_database", move |_| Ok(database.clone().into()))?;
        db.define("current_setting", move |arguments| {
            let name = arguments.get::<String>(0)?.to_ascii_lowercase();
            settings(&name)
                .map_or_else(|| unsupported(format!("the setting {name}")), |s| Ok(s.into()))
        })?;
        // The schema names are fixed and need no escaping, so the `Debug` format of their list is a
        // valid JSON array.
        let paths = [false, true].map(|all| format!("{:?}", catalog::search_path(context, all)));
        db.define("current_schemas", move |arguments| {
            Ok(paths[usize::from(arguments.get::<bool>(0)?)].clone().into())
        })?;
        db.define("unsupported", |arguments| unsupported(arguments.get::<String>(0)?))?;
        db.define("in_range", |arguments| match arguments.get::<i64>(0)? {
            value if (arguments.get(1)?..=arguments.get(2)?).contains(&value) => Ok(value.into()),
            value => unsupported(format!("the out-of-range value {value}")),
        })?;
        db.define("like_regex", like_regex)?;
        db.define("posix_regex", posix_regex)?;
        db.define("matches", matches)?;
        db.define("replace_all", replace_all)?;
        Ok(db)
    }

    /// Defines a function that returns NULL if any argument is NULL.
    fn define(
        &self,
        name: &str,
        body: impl Fn(&Arguments<'_>) -> Result<Value> + Send + 'static,
    ) -> Result<()> {
        let (failure, interrupt) = (Arc::clone(&self.failure), self.interrupt.clone());
        let function = move |arguments: &mut Arguments<'_>| {
            if (0..arguments.len()).any(|index| arguments.get_raw(index) == ValueRef::Null) {
                return Ok(Value::Null);
            }
            // The progress handler runs only every `PROGRESS_INTERVAL` instructions, which can
            // include many slow calls. Each call therefore checks for an interrupt too.
            interrupt.check().and_then(|()| body(arguments)).map_err(|error| {
                rusqlite::Error::UserFunctionError(failure.get_or_init(|| error).code.into())
            })
        };
        // SQLite may evaluate a deterministic call early, even in a branch that is never taken.
        // `unsupported` always fails, so it must not be marked as deterministic.
        let mut flags = FunctionFlags::SQLITE_UTF8;
        flags.set(FunctionFlags::SQLITE_DETERMINISTIC, name != "unsupported");
        Ok(self.connection.create_scalar_function(name, -1, flags, function)?)
    }

    fn prepare(&self, sql: &str, values: &[&Value]) -> Result<Statement<'_>> {
        let mut statement = self.connection.prepare(sql)?;
        for (index, value) in (1..=statement.parameter_count()).zip(values) {
            statement.raw_bind_parameter(index, value)?;
        }
        Ok(statement)
    }
}

fn pattern(arguments: &Arguments<'_>) -> Result<String> {
    let too_long = || SqlError::new("54000", "cannot match pattern: it is too long");
    Some(arguments.get::<String>(0)?).filter(|p| p.len() <= MAX_PATTERN_BYTES).ok_or_else(too_long)
}

fn posix_regex(arguments: &Arguments<'_>) -> Result<Value> {
    match (pattern(arguments)?, &*PORTABLE_REGEX) {
        (regex, Some(portable)) if portable.is_match(&regex) => Ok(format!("(?s){regex}").into()),
        (regex, _) => unsupported(format!("the regular expression {regex:?}")),
    }
}

/// Converts a `LIKE` pattern to a regular expression. regex-lite folds only ASCII case, as the `C`
/// collation does.
fn like_regex(arguments: &Arguments<'_>) -> Result<Value> {
    let (pattern, escape) = (pattern(arguments)?, arguments.get::<String>(1)?);
    let folds_case: bool = arguments.get(2)?;
    if escape.chars().count() > 1 {
        return unsupported("an escape string of several characters");
    }
    let mut regex = if folds_case { "(?si)^" } else { "(?s)^" }.to_owned();
    let mut characters = pattern.chars();
    while let Some(c) = characters.next() {
        regex += &match c {
            c if escape.starts_with(c) => match characters.next() {
                Some(escaped) => regex_lite::escape(&escaped.to_string()),
                None => return unsupported("a pattern that ends with the escape character"),
            },
            '%' => ".*".to_owned(),
            '_' => ".".to_owned(),
            c => regex_lite::escape(&c.to_string()),
        };
    }
    Ok((regex + "$").into())
}

/// Implements `replace` in linear time. SQLite's own `replace` takes quadratic time and cannot be
/// interrupted.
fn replace_all(arguments: &Arguments<'_>) -> Result<Value> {
    let (text, from, to): (String, String, String) =
        (arguments.get(0)?, arguments.get(1)?, arguments.get(2)?);
    if from.is_empty() {
        return Ok(text.into());
    }
    if text.matches(&from).count().saturating_mul(to.len()) > MAX_VALUE_BYTES as usize {
        return Err(SqlError::new("54000", "cannot replace text: the result is too long"));
    }
    Ok(text.replace(&from, &to).into())
}

fn matches(arguments: &Arguments<'_>) -> Result<Value> {
    let (text, pattern) = (arguments.get::<String>(0)?, arguments.get::<String>(1)?);
    if pattern.len().saturating_mul(text.len().max(256)) > MAX_MATCH_COST {
        return Err(SqlError::new("54000", "cannot match pattern: text or pattern is too long"));
    }
    let regex = arguments.get_or_create_aux(1, |_| Regex::new(&pattern))?;
    Ok(regex.is_match(&text).into())
}
