//! Statements for operators.

use std::ffi::c_char;
use std::sync::{Arc, Mutex};

use super::args::{OutParameter, TextOut, text};
use super::guard::{guard_blocking, guard_clone, guard_free};
use super::node::NodeObject;
use super::table::{self, HandleObject};
use super::types::{tenure_bytes, tenure_error, tenure_node};
use crate::admin::Statements;
use crate::base::sync::lock;
use crate::base::{Error, Status};

/// Statements of one operator, with what `SET` has changed. 0 names none.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_statements {
    /// Opaque.
    pub id: u64,
}

/// Longest statement, in bytes.
const STATEMENT_MAX: usize = 1 << 20;

#[derive(Clone)]
struct StatementsObject {
    statements: Arc<Statements>,
    /// Answer to the last statement.
    answer: Arc<Mutex<Option<String>>>,
}

impl HandleObject for StatementsObject {
    const TYPE: u8 = 29;
    const NAME: &'static str = "statements";
    fn poison(&self, why: &str) {
        self.statements.poison_node(why);
    }
}

/// Opens a place for the statements of one operator. docs/statements.md lists them.
///
/// Parameters: node; out_statements - where the handle goes; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT; #TENURE_LIMIT; #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Memory: free the handle with tenure_statements_free(). It does not keep the node open.
/// Threads: any.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_statements_open(
    node: tenure_node,
    out_statements: *mut tenure_statements,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = OutParameter::required(out_statements, "out_statements")?;
        let statements = Arc::new(Statements::new(&n.node));
        let id = table::insert(StatementsObject { statements, answer: Arc::default() })?;
        // SAFETY: the header asks for a writable place.
        unsafe { out.set(tenure_statements { id }) };
        Ok(())
    })
}

/// Executes one statement, such as `SHOW LOCKS`, and keeps the answer for tenure_statements_answer().
/// The message of an error ends with the code that SQL has for it: `... (SQLSTATE 42601)`.
///
/// Parameters: statements; statement - UTF-8, at most 1 MiB; err - may be NULL.
/// Returns: #TENURE_OK; #TENURE_INVALID_ARGUMENT for the statement; #TENURE_FORBIDDEN for a client
/// without the right; #TENURE_UNAVAILABLE; #TENURE_UNSUPPORTED; #TENURE_UNSAFE, #TENURE_BUSY and
/// #TENURE_CONFLICT for orders that cannot be carried out; for definitions also #TENURE_EXISTS,
/// #TENURE_NOT_FOUND and #TENURE_NOT_CONVERGED, as tenure_catalog_change_commit(); #TENURE_MISUSE;
/// #TENURE_LIMIT; #TENURE_CLOSED; #TENURE_POISONED; #TENURE_WOULD_DEADLOCK in a callback;
/// #TENURE_BAD_HANDLE; #TENURE_FORKED.
/// Threads: any; waits for the cluster.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_execute(
    statements: tenure_statements,
    statement: tenure_bytes,
    err: *mut tenure_error,
) -> i32 {
    guard_blocking(statements.id, err, |s: StatementsObject| {
        // SAFETY: the header asks for readable bytes.
        let statement = unsafe { text(statement, "statement", STATEMENT_MAX)? };
        *lock(&s.answer) = None;
        let result = s.statements.execute(statement).map_err(Error::from)?;
        *lock(&s.answer) = Some(result.to_json().to_string());
        Ok(())
    })
}

/// Gets the answer to the last statement that was executed: `{"tag": "SHOW", "columns": [{"name",
/// "type"}], "rows": [[..]], "notice": null}`. Instants are UTC ms.
///
/// Parameters: statements; buf, len - the buffer; out_needed - the size needed, with the NUL; err -
/// may be NULL.
/// Returns: #TENURE_OK; #TENURE_BUFFER_TOO_SMALL, only *out_needed is written; #TENURE_MISUSE if there
/// is none, because the last statement has failed; #TENURE_INVALID_ARGUMENT; #TENURE_BAD_HANDLE;
/// #TENURE_FORKED.
/// Memory: the caller's.
/// Threads: any; with several threads on one handle an answer may be another thread's.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_statements_answer(
    statements: tenure_statements,
    buf: *mut c_char,
    len: usize,
    out_needed: *mut usize,
    err: *mut tenure_error,
) -> i32 {
    guard_clone(statements.id, err, |s: StatementsObject| {
        let out = TextOut::new(buf, len, out_needed)?;
        let answer = lock(&s.answer).clone();
        let answer =
            answer.ok_or_else(|| Error::new(Status::Misuse, "no statement was executed"))?;
        // SAFETY: the header asks for a writable buffer.
        unsafe { out.put(answer.as_bytes()) }
    })
}

/// Frees the handle.
///
/// Parameters: statements - may be 0 or already freed. Other threads may be inside calls on it.
/// Returns: nothing.
/// Threads: any, also in callbacks. In a forked child it does nothing.
/// Since: 0.1.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_statements_free(statements: tenure_statements) {
    guard_free::<StatementsObject>(statements.id);
}
