//! Functions that SQLite calls, by the names that `operators`, `casts` and `functions` use.
//!
//! | file | functions |
//! |---|---|
//! | `numbers` | of whole numbers, `numeric` and `double precision` |
//! | `moments` | of instants, days and intervals |
//! | `strings` | of texts, patterns and arrays |
//! | `session` | of the session and the system catalogs |

mod moments;
mod numbers;
mod session;
mod strings;

use std::sync::{Arc, Mutex, PoisonError};

use rusqlite::functions::FunctionFlags;
use rusqlite::{Connection, Error, Result};

use super::number::Numeric;
use super::plan::Datum;
use super::time::Span;
use super::{SessionView, SqlError};

/// Most bytes of a text that a function makes.
const TEXT_BYTES_MAX: usize = 32 << 20;

/// What functions may ask about the query that calls them.
pub(super) struct Call {
    pub session: SessionView,
    /// Beginning of the query, microseconds since 1970.
    pub now: i64,
}

type Answer = std::result::Result<Datum, SqlError>;

/// A function: its name, the number of its arguments, and its body. It is not called with null.
type Routine = (&'static str, i32, fn(&Call, &[Datum]) -> Answer);

/// Error of a function, for which SQLite has only a text.
#[derive(Clone, Default)]
pub(super) struct Failure(Arc<Mutex<Option<SqlError>>>);

impl Failure {
    /// Keeps the first error, and returns one for SQLite.
    pub(super) fn note(&self, error: SqlError) -> Error {
        let message = error.message.clone();
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(error);
        Error::UserFunctionError(message.into())
    }

    pub(super) fn take(&self) -> Option<SqlError> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// Makes the functions known to SQLite.
pub(super) fn register(connection: &Connection, call: &Arc<Call>, failure: &Failure) -> Result<()> {
    let strict = [numbers::ROUTINES, moments::ROUTINES, strings::ROUTINES, session::ROUTINES];
    let lenient = [strings::LENIENT, session::LENIENT];
    let all = strict.into_iter().flatten().map(|routine| (routine, true));
    for (routine, strict) in
        all.chain(lenient.into_iter().flatten().map(|routine| (routine, false)))
    {
        let (name, arguments, body) = *routine;
        let (call, failure) = (Arc::clone(call), failure.clone());
        // None is deterministic: SQLite would call those before they are reached, and fail there.
        connection.create_scalar_function(
            name,
            arguments,
            FunctionFlags::SQLITE_UTF8,
            move |context| {
                let arguments = (0..context.len()).map(|index| context.get(index));
                let arguments = arguments.collect::<Result<Vec<Datum>>>()?;
                if strict && arguments.contains(&Datum::Null) {
                    return Ok(Datum::Null);
                }
                body(&call, &arguments).map_err(|error| failure.note(error))
            },
        )?;
    }
    Ok(())
}

/// Refuses to make a text that takes too much memory.
pub(super) fn check_length(bytes: usize) -> std::result::Result<(), SqlError> {
    if bytes > TEXT_BYTES_MAX {
        return Err(SqlError::new("54000", "a value would have more than 32 MiB"));
    }
    Ok(())
}

fn mismatch() -> SqlError {
    SqlError::new("XX000", "a function was called with a value of another type")
}

fn whole(arguments: &[Datum], index: usize) -> std::result::Result<i64, SqlError> {
    match arguments.get(index) {
        Some(Datum::Integer(number)) => Ok(*number),
        _ => Err(mismatch()),
    }
}

fn real(arguments: &[Datum], index: usize) -> std::result::Result<f64, SqlError> {
    match arguments.get(index) {
        Some(Datum::Real(number)) => Ok(*number),
        _ => Err(mismatch()),
    }
}

fn text(arguments: &[Datum], index: usize) -> std::result::Result<&str, SqlError> {
    match arguments.get(index) {
        Some(Datum::Text(text)) => Ok(text),
        _ => Err(mismatch()),
    }
}

fn numeric(arguments: &[Datum], index: usize) -> std::result::Result<Numeric, SqlError> {
    Numeric::parse(text(arguments, index)?)?.ok_or_else(mismatch)
}

fn span(arguments: &[Datum], index: usize) -> std::result::Result<Span, SqlError> {
    Ok(Span::stored(text(arguments, index)?))
}

fn truth(truth: bool) -> Answer {
    Ok(Datum::Integer(truth.into()))
}
