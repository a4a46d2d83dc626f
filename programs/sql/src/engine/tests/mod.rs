//! Query engine tests against fixed rows, without a cluster.

mod limits;
mod postgresql;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tenure::statements::{RowFilter, SqlValue, Table};

use super::{CancelToken, Context, Interrupt, Plan, Row};
use crate::error::Result;

fn text(text: &str) -> SqlValue {
    SqlValue::Text(text.to_owned())
}

fn integer(number: i64) -> SqlValue {
    SqlValue::Integer(number)
}

/// Returns the rows that every test reads.
fn rows(table: Table) -> Vec<Vec<SqlValue>> {
    match table {
        Table::Locks => {
            let lock = |token: i64, key: &str, holder: &str, held: i64, waiters: i64, metadata| {
                let mode = if waiters > 1 { "exclusive" } else { "shared" };
                vec![
                    integer(token),
                    text(key),
                    text(holder),
                    integer(token % 3),
                    text(mode),
                    integer(held),
                    integer(10_000 - held),
                    integer(waiters),
                    metadata,
                ]
            };
            vec![
                lock(17, "orders/master", "db-1", 94_120, 3, text("eu")),
                lock(18, "orders/archive", "db-2", 250, 0, SqlValue::Null),
                lock(19, "Invoices", "db-1", 7, 1, text("100%")),
                lock(21, "jobs_nightly", "db-3", 3_600_000, 2, text("")),
                lock(22, "jobs-hourly", "db-2", 250, 0, SqlValue::Null),
            ]
        }
        Table::Waiters => {
            let waiter = |request: i64, key: &str, position: i64, name: &str, waited: i64| {
                vec![integer(request), text(key), integer(position), text(name), integer(waited)]
            };
            vec![
                waiter(1, "orders/master", 1, "db-2", 1_873),
                waiter(2, "orders/master", 2, "db-3", 920),
                waiter(1, "orders/master", 3, "db-4", 12),
                waiter(7, "Invoices", 1, "db-2", 5),
                waiter(3, "jobs_nightly", 1, "db-1", 40_000),
                waiter(4, "jobs_nightly", 2, "db-2", 39_999),
            ]
        }
        Table::Runs => {
            let run = |run: i64, token: SqlValue, node: &str, state: &str, progress| {
                vec![
                    integer(run),
                    token,
                    text(if run % 2 == 0 { "nightly" } else { "compact" }),
                    SqlValue::Null,
                    SqlValue::Timestamp(1_767_225_600_000 + run * 3_723_014),
                    integer(run % 3 + 1),
                    text(node),
                    text(state),
                    progress,
                    SqlValue::Null,
                ]
            };
            vec![
                run(1, integer(5), "db-1", "running", SqlValue::Real(0.25)),
                run(2, SqlValue::Null, "db-2", "waiting", SqlValue::Null),
                run(3, integer(9), "db-2", "running", SqlValue::Real(0.1)),
                run(4, integer(11), "db-3", "stuck", SqlValue::Real(1.0)),
            ]
        }
        Table::Members => {
            let member = |name: &str, state: &str, leader: bool, lag: SqlValue| {
                vec![
                    text(name),
                    text("10.0.0.1:7001"),
                    text(state),
                    SqlValue::Boolean(leader),
                    SqlValue::Boolean(name != "db-4"),
                    lag,
                    text("0.1.0"),
                ]
            };
            vec![
                member("db-1", "healthy", true, integer(0)),
                member("db-2", "healthy", false, integer(3)),
                member("db-4", "unreachable", false, SqlValue::Null),
            ]
        }
        _ => Vec::new(),
    }
}

fn context() -> Context {
    let settings = Arc::new(|name: &str| (name == "search_path").then(|| "tenure, public".into()));
    Context { user: "tenure".to_owned(), database: "postgres".to_owned(), settings }
}

fn interrupt(timeout: Duration) -> Interrupt {
    Interrupt { cancel: CancelToken::default(), deadline: Instant::now() + timeout }
}

fn never() -> Interrupt {
    interrupt(Duration::from_secs(3_600))
}

fn plan(query: &str) -> Result<Plan> {
    Plan::new(query, &[], &context(), &never())
}

fn execute(plan: &Plan, interrupt: &Interrupt) -> Result<Vec<Row>> {
    let read = |table, _: &RowFilter| Ok(rows(table));
    plan.execute(&[], &context(), &read, interrupt, 1 << 20)
}
