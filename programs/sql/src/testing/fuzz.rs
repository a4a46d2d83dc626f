//! The fuzz target `sql`: statement splitting, parsing, translation and execution.
//!
//! `tests/fuzz` runs it under libFuzzer. The test below replays its corpus.

#![allow(clippy::unwrap_used)]

use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use rusqlite::types::Value;
use tenure::base::Config;
use tenure::node::Node;
use tenure::statements::{ColumnType, RowFilter, SqlValue, Statements, Table};

use crate::engine::{CancelToken, Context, Interrupt, syntax, types};
use crate::wire::statement::Statement;

/// Parses Tenure's own statements, such as `SHOW LOCKS`. The fuzz target never executes them, so
/// the node need not stay open.
static STATEMENTS: LazyLock<Statements> =
    LazyLock::new(|| Statements::new(&Node::open(&Config::new()).unwrap()));

/// Treats the bytes as a query string. Any error is acceptable; a panic, a stack overflow or a hang
/// is a defect.
pub fn run(data: &[u8]) {
    let text = String::from_utf8_lossy(data).into_owned();
    let thread = std::thread::Builder::new().stack_size(syntax::STACK_SIZE);
    thread.spawn(move || execute(&text)).unwrap().join().unwrap();
}

/// Returns the seed inputs: the queries whose results the tests compare with PostgreSQL's, and some
/// other statements.
pub fn seeds() -> Vec<Vec<u8>> {
    let others = [
        "SHOW LOCKS LIKE 'orders/%' LIMIT 10; SHOW ROUTING 17; SHOW SCHEMA VERSION",
        "BEGIN READ ONLY; CREATE COLLECTION a AS $$;$$; /* ; */ ROLLBACK TO b; -- ;",
        "SET tenure.read_consistency = 'eventual'; RELEASE LOCK x'00ff'; DRAIN NODE db-1",
        "DEALLOCATE PREPARE \"a\"; CLOSE ALL; CREATE TABLE t (a int)",
        "SELECT key FROM locks WHERE key LIKE $1 || '%' AND token > $2 LIMIT $3",
    ];
    include_str!("../engine/tests/queries.sql").split("\n\n").chain(others).map(Vec::from).collect()
}

fn execute(text: &str) {
    let settings = Arc::new(|_: &str| Some("tenure".to_owned()));
    let context = Context { user: "user".into(), database: "database".into(), settings };
    let deadline = Instant::now() + Duration::from_millis(500);
    let interrupt = Interrupt { cancel: CancelToken::default(), deadline };
    for text in syntax::split(text).unwrap_or_default() {
        let Ok(Statement::Query(plan)) =
            Statement::parse(text, &[], &STATEMENTS, &context, &interrupt)
        else {
            continue;
        };
        let parameters = plan.parameters.iter();
        let parameters: Vec<Value> =
            parameters.map(|ty| types::input("1", ty).unwrap_or(Value::Null)).collect();
        let read = |table, _: &RowFilter| Ok(sample_rows(table));
        let rows = plan.execute(&parameters, &context, &read, &interrupt, 1 << 20);
        for row in rows.unwrap_or_default() {
            assert_eq!(row.len(), plan.columns.len());
            for (value, column) in row.into_iter().zip(&plan.columns) {
                let _ = types::output(value, &column.ty);
            }
        }
    }
}

fn sample_rows(table: Table) -> Vec<Vec<SqlValue>> {
    let values = table.columns().iter().map(|column| match column.column_type {
        ColumnType::Boolean => SqlValue::Boolean(true),
        ColumnType::Integer => SqlValue::Integer(i64::MAX),
        ColumnType::Real => SqlValue::Real(0.5),
        ColumnType::Text => SqlValue::Text("orders/é".to_owned()),
        ColumnType::Timestamp => SqlValue::Timestamp(1_767_225_600_000),
    });
    vec![values.collect(), vec![SqlValue::Null; table.columns().len()]]
}

#[cfg(test)]
mod tests {
    use tenure::base::{Rng, SeededRng};

    #[test]
    fn sql_target_survives_its_corpus_and_spliced_inputs() {
        let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fuzz/corpus/sql");
        let files = std::fs::read_dir(corpus).into_iter().flatten();
        let mut inputs = super::seeds();
        inputs.extend(files.map(|file| std::fs::read(file.unwrap().path()).unwrap()));
        inputs.iter().for_each(|input| super::run(input));

        let seed = std::env::var("TENURE_SEED").map_or(1, |seed| seed.parse().unwrap());
        let mut rng = SeededRng::new(seed);
        let mut below = |bound: usize| rng.below(bound as u64) as usize;
        for _ in 0..1_000 {
            let (head, tail) = (&inputs[below(inputs.len())], &inputs[below(inputs.len())]);
            let input = [&head[..below(head.len() + 1)], &tail[below(tail.len() + 1)..]].concat();
            let outcome = std::panic::catch_unwind(|| super::run(&input));
            assert!(outcome.is_ok(), "failed on {:?}", String::from_utf8_lossy(&input));
        }
    }
}
