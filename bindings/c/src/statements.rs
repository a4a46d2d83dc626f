//! Administrative SQL statements.
//!
//! @warning Experimental: this API may change in any release.

use std::ffi::c_char;
use std::sync::Arc;

use tenure::base::Error;
use tenure::statements::Statements;

use crate::args::{OutParameter, text};
use crate::base::tenure_bytes;
use crate::error::ErrorOut;
use crate::guard::{guard_blocking, guard_clone, guard_free};
use crate::node::{NodeObject, tenure_node};
use crate::owned::TextOut;
use crate::table;
use crate::table::HandleObject;

const STATEMENT_MAX: usize = 1 << 20;

impl HandleObject for StatementsObject {
    const TYPE: u8 = 29;
    const NAME: &'static str = "statements";
    fn poison(&self, reason: &str) {
        self.statements.poison_node(reason);
    }
}

#[derive(Clone)]
struct StatementsObject {
    statements: Arc<Statements>,
}

/// An operator's SQL session, which stores the settings that `SET` statements change.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_statements {
    /// Opaque.
    pub id: u64,
}

/// Opens a SQL session on any node. docs/reference/statements.md lists the statements.
///
/// @param node Node handle.
/// @param out_statements Receives the handle, which does not keep the node open. Free it with
///   tenure_statements_free().
/// @param err Receives error details. May be NULL.
/// @return #TENURE_OK or a common error.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_statements_open(
    node: tenure_node,
    out_statements: *mut tenure_statements,
    err: ErrorOut,
) -> i32 {
    guard_clone(node.id, err, |n: NodeObject| {
        let out = OutParameter::required(out_statements, "out_statements")?;
        let statements = Arc::new(Statements::new(&n.node));
        let id = table::insert(StatementsObject { statements })?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.set(tenure_statements { id }) };
        Ok(())
    })
}

/// Executes one statement, such as `SHOW LOCKS`, and returns a JSON object for display, with `tag`,
/// `columns`, `rows` and `notice`. Timestamps are in Unix ms. Error messages end with the SQL error
/// code, as in `(SQLSTATE 42601)`.
///
/// @param statements Statements handle.
/// @param statement The statement, at most 1 MiB of UTF-8.
/// @param out_text Receives the NUL-terminated result. Free it with tenure_free().
/// @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
/// @param err Receives error details. May be NULL.
/// @return #TENURE_ERR_UNSAFE, #TENURE_ERR_BUSY, #TENURE_ERR_CONFLICT or #TENURE_ERR_MISUSE if a
///   command cannot be executed. DDL can also fail as tenure_catalog_change_commit() does.
///   Otherwise #TENURE_OK or a common error.
/// @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_statements_execute(
    statements: tenure_statements,
    statement: tenure_bytes,
    out_text: *mut *mut c_char,
    out_len: *mut usize,
    err: ErrorOut,
) -> i32 {
    guard_blocking(statements.id, err, |s: StatementsObject| {
        let out = TextOut::new(out_text, out_len)?;
        // SAFETY: guaranteed by the caller.
        let statement = unsafe { text(statement, "statement", STATEMENT_MAX)? };
        let result = s.statements.execute(statement).map_err(Error::from)?;
        // SAFETY: guaranteed by the caller.
        unsafe { out.put(result.to_json().to_string().as_bytes()) }
    })
}

/// Frees the handle.
///
/// @param statements Handle to free. May be zero or already freed.
/// @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
///   nothing in a forked child.
#[unsafe(no_mangle)]
pub extern "C" fn tenure_statements_free(statements: tenure_statements) {
    guard_free::<StatementsObject>(statements.id);
}
