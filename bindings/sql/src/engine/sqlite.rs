//! Carries out a [`Plan`]: a new database in memory for each query, which can only be read.

use std::sync::Arc;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::limits::Limit;
use rusqlite::{Connection, ErrorCode, ToSql};
use tenure::admin::SqlValue;

use super::plan::{Datum, Plan, TableRead};
use super::routines::{self, Call, Failure};
use super::types::{PgType, PgValue};
use super::{
    CancelToken, ColumnSet, Limits, SessionView, SqlError, TableSource, aggregates, system, values,
};

/// Steps of SQLite between two looks at the clock.
const STEPS: i32 = 10_000;
/// Most bytes that SQLite may have for all queries of the process; it knows no limit for one.
const HEAP_BYTES: i64 = 1 << 30;
/// Most bytes of a text for SQLite, and of a value.
const LENGTH_MAX: i32 = 64 << 20;

/// A plan, with everything that carrying it out needs.
pub(super) struct Run<'r> {
    pub plan: &'r Plan,
    pub source: &'r dyn TableSource,
    pub session: &'r SessionView,
    pub cancel: &'r CancelToken,
    pub limits: &'r Limits,
}

/// Returns the error for what SQLite says, which a user should never see.
fn broken(error: &rusqlite::Error) -> SqlError {
    match error.sqlite_error_code() {
        Some(ErrorCode::OutOfMemory) => out_of_memory(),
        Some(ErrorCode::TooBig) => SqlError::new("54000", "a value would be too long"),
        _ => SqlError::new("XX000", format!("the query engine has failed: {error}")),
    }
}

fn out_of_memory() -> SqlError {
    SqlError::new("53200", "out of memory: the rows of this query take more than is allowed")
}

fn size(datum: &Datum) -> u64 {
    let text = match datum {
        Datum::Text(text) => text.len(),
        Datum::Blob(bytes) => bytes.len(),
        Datum::Null | Datum::Integer(_) | Datum::Real(_) => 0,
    };
    (size_of::<Datum>() + text) as u64
}

fn stored(value: SqlValue) -> Datum {
    match value {
        SqlValue::Null => Datum::Null,
        SqlValue::Boolean(truth) => Datum::Integer(truth.into()),
        SqlValue::Integer(number) => Datum::Integer(number),
        // SQLite knows no other numbers, and PostgreSQL would sort them last.
        SqlValue::Real(number) => {
            if number.is_finite() {
                Datum::Real(number)
            } else {
                Datum::Null
            }
        }
        SqlValue::Text(text) => Datum::Text(text),
        SqlValue::Instant(ms) => Datum::Integer(ms.saturating_mul(1_000)),
    }
}

impl Run<'_> {
    /// Returns the rows of the query.
    pub(super) fn rows(&self, parameters: &[PgValue]) -> Result<Vec<Vec<PgValue>>, SqlError> {
        let failure = Failure::default();
        // The error of a function is the reason for that of SQLite.
        let answer = self.carry_out(parameters, &failure);
        answer.map_err(|error| failure.take().unwrap_or(error))
    }

    fn carry_out(
        &self,
        parameters: &[PgValue],
        failure: &Failure,
    ) -> Result<Vec<Vec<PgValue>>, SqlError> {
        self.check_time()?;
        let mut memory = 0;
        let tables: Vec<Vec<Vec<Datum>>> = self
            .plan
            .tables
            .iter()
            .map(|read| self.read(read, &mut memory))
            .collect::<Result<_, _>>()?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
        let call = Arc::new(Call {
            session: self.session.clone(),
            now: i64::try_from(now).unwrap_or(i64::MAX),
        });
        let mut connection = open(&call, failure).map_err(|error| broken(&error))?;
        for (number, (read, rows)) in self.plan.tables.iter().zip(tables).enumerate() {
            fill(&connection, number, read, rows).map_err(|error| broken(&error))?;
        }
        self.restrict(&mut connection).map_err(|error| broken(&error))?;
        self.select(&connection, parameters, memory)
    }

    fn check_time(&self) -> Result<(), SqlError> {
        let reason = if self.cancel.is_cancelled() {
            "canceling statement due to user request"
        } else if Instant::now() >= self.limits.deadline {
            "canceling statement due to statement timeout"
        } else {
            return Ok(());
        };
        Err(SqlError::new("57014", reason))
    }

    /// Returns the rows of a table, with the columns that the query names.
    fn read(&self, read: &TableRead, memory: &mut u64) -> Result<Vec<Vec<Datum>>, SqlError> {
        let rows = match read.relation.table {
            Some(table) => {
                let columns = read.columns.iter().zip(0..);
                let set = columns.fold(0, |set, (read, column)| set | u64::from(*read) << column);
                let rows = self.source.rows(table, ColumnSet(set), &read.filter)?;
                self.check_time()?;
                rows.into_iter().map(|row| row.into_iter().map(stored).collect()).collect()
            }
            None => system::rows(read.relation, self.session),
        };
        if rows.len() > self.limits.table_rows {
            let (name, most) = (read.relation.name, self.limits.table_rows);
            let error =
                SqlError::new("54000", format!("the table \"{name}\" has more than {most} rows"));
            let hint = "name fewer with LIKE 'prefix%' or LIMIT".to_owned();
            return Err(SqlError { hint: Some(hint), ..error });
        }
        let named = |row: Vec<Datum>| -> Vec<Datum> {
            row.into_iter()
                .zip(&read.columns)
                .filter(|(_, read)| **read)
                .map(|(value, _)| value)
                .collect()
        };
        let rows: Vec<Vec<Datum>> = rows.into_iter().map(named).collect();
        *memory += rows.iter().flatten().map(size).sum::<u64>();
        if *memory > self.limits.memory_bytes { Err(out_of_memory()) } else { Ok(rows) }
    }

    /// Allows nothing but to read, and ends the query in time.
    fn restrict(&self, connection: &mut Connection) -> rusqlite::Result<()> {
        let (cancel, deadline) = (self.cancel.clone(), self.limits.deadline);
        connection.progress_handler(
            STEPS,
            Some(move || cancel.is_cancelled() || Instant::now() >= deadline),
        )?;
        connection.authorizer(Some(|context: AuthContext<'_>| match context.action {
            AuthAction::Select | AuthAction::Read { .. } | AuthAction::Function { .. } => {
                Authorization::Allow
            }
            _ => Authorization::Deny,
        }))
    }

    fn select(
        &self,
        connection: &Connection,
        parameters: &[PgValue],
        mut memory: u64,
    ) -> Result<Vec<Vec<PgValue>>, SqlError> {
        let failed = |error: rusqlite::Error| match error.sqlite_error_code() {
            Some(ErrorCode::OperationInterrupted) => match self.check_time() {
                Err(late) => late,
                Ok(()) => broken(&error),
            },
            _ => broken(&error),
        };
        let mut statement = connection.prepare(&self.plan.sql).map_err(failed)?;
        let stored = parameters.iter().zip(&self.plan.parameters);
        let stored = stored.map(|(value, kind)| values::store(value, *kind));
        let stored = stored.collect::<Result<Vec<Datum>, _>>()?;
        for (letter, data, first) in [("p", &stored, 1), ("c", &self.plan.constants, 0)] {
            for (datum, number) in data.iter().zip(first..) {
                let name = format!(":{letter}{number}");
                // Constants that only a type was read from are not in the text.
                if let Some(index) = statement.parameter_index(&name).map_err(failed)? {
                    let value: &dyn ToSql = datum;
                    statement.raw_bind_parameter(index, value).map_err(failed)?;
                }
            }
        }
        let kinds: Vec<PgType> = self.plan.columns.iter().map(|column| column.kind).collect();
        let mut found = statement.raw_query();
        let mut rows = Vec::new();
        while let Some(row) = found.next().map_err(failed)? {
            let mut values = Vec::with_capacity(kinds.len());
            for (index, kind) in kinds.iter().enumerate() {
                let datum: Datum = row.get(index).map_err(failed)?;
                memory += size(&datum);
                values.push(values::load(datum, *kind)?);
            }
            if memory > self.limits.memory_bytes {
                return Err(out_of_memory());
            }
            rows.push(values);
        }
        Ok(rows)
    }
}

fn open(call: &Arc<Call>, failure: &Failure) -> rusqlite::Result<Connection> {
    let connection = Connection::open_in_memory()?;
    connection.set_limit(Limit::SQLITE_LIMIT_LENGTH, LENGTH_MAX)?;
    connection.execute_batch("PRAGMA temp_store = MEMORY")?;
    connection.pragma_update_and_check(None, "hard_heap_limit", HEAP_BYTES, |_| Ok(()))?;
    for kind in [PgType::Numeric, PgType::Interval] {
        let name = if kind == PgType::Numeric { "numeric" } else { "interval" };
        connection
            .create_collation(name, move |left, right| aggregates::compare(kind, left, right))?;
    }
    routines::register(&connection, call, failure)?;
    aggregates::register(&connection, failure)?;
    Ok(connection)
}

/// Creates the table of a relation. Its columns have no types, so that SQLite converts nothing.
fn fill(
    connection: &Connection,
    number: usize,
    read: &TableRead,
    rows: Vec<Vec<Datum>>,
) -> rusqlite::Result<()> {
    let columns = read.columns.iter().enumerate().filter(|(_, read)| **read);
    let mut columns: Vec<String> = columns.map(|(index, _)| format!("c{index}")).collect();
    if columns.is_empty() {
        columns.push("no_column".to_owned());
    }
    let places = vec!["?"; columns.len()].join(", ");
    connection.execute_batch(&format!("CREATE TABLE t{number} ({}); BEGIN", columns.join(", ")))?;
    let mut insert = connection.prepare(&format!("INSERT INTO t{number} VALUES ({places})"))?;
    for row in rows {
        if row.is_empty() {
            insert.execute([Datum::Null])?;
        } else {
            insert.execute(rusqlite::params_from_iter(row))?;
        }
    }
    connection.execute_batch("COMMIT")
}
