//! What ends a query, what it asks of the cluster, and how its errors look.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use tenure::admin::{RowFilter, SqlValue, Table};

use super::{Cluster, ask, limits, session};
use crate::engine::{
    CancelToken, ColumnSet, Engine, Limits, PgType, PgValue, SqlError, TableSource,
};

/// Takes far longer than any test.
const ENDLESS: &str = "SELECT count(*) FROM generate_series(1, 90000) a, generate_series(1, 90000) b, \
                       generate_series(1, 90000) c WHERE a <> b";

fn state(query: &str, cancel: &CancelToken, limits: Limits) -> &'static str {
    let prepared = Engine.prepare(query, &[]).unwrap();
    let answer = Engine.run(&prepared, &[], &Cluster, &session(), cancel, &limits);
    answer.map_or_else(|error| error.state, |_| "00000")
}

#[test]
fn a_query_ends_when_it_is_cancelled_or_late() {
    let cancel = CancelToken::default();
    let canceller = cancel.clone();
    let thread = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(100));
        canceller.cancel();
    });
    assert_eq!(state(ENDLESS, &cancel, limits()), "57014");
    thread.join().unwrap();
    let deadline = Instant::now() + Duration::from_millis(100);
    assert_eq!(state(ENDLESS, &CancelToken::default(), Limits { deadline, ..limits() }), "57014");
}

#[test]
fn rows_and_memory_are_bounded() {
    let cancel = CancelToken::default();
    let all = "SELECT * FROM tenure.locks";
    assert_eq!(state(all, &cancel, Limits { table_rows: 4, ..limits() }), "54000");
    assert_eq!(state(all, &cancel, Limits { memory_bytes: 100, ..limits() }), "53200");
    let many = "SELECT a FROM generate_series(1, 90000) a, generate_series(1, 9) b";
    assert_eq!(state(many, &cancel, Limits { memory_bytes: 1 << 20, ..limits() }), "53200");
}

#[test]
fn long_patterns_end_in_time() {
    let (text, pattern) = ("a".repeat(1_000_000), "a".repeat(500_000));
    for operation in [format!("LIKE '%{pattern}b%'"), format!("~ '{pattern}b'")] {
        let query = format!("SELECT '{text}' {operation}");
        assert_eq!(state(&query, &CancelToken::default(), limits()), "54000");
    }
}

#[test]
fn deep_queries_are_refused() {
    let refused = || {
        let nested = format!("SELECT {}1{}", "(".repeat(50_000), ")".repeat(50_000));
        assert_eq!(Engine.prepare(&nested, &[]).unwrap_err().state, "54001");
        let long = format!("SELECT 1{}", " + 1".repeat(50_000));
        assert_eq!(Engine.prepare(&long, &[]).unwrap_err().state, "54001");
        for (begin, link) in [
            ("SELECT $1", ".a"),
            ("SELECT $1", "[1]"),
            ("SELECT 1", " UNION SELECT 1"),
            ("SELECT 1 FROM locks", " CROSS JOIN locks"),
            ("SELECT 1 FROM locks", " NATURAL JOIN locks"),
        ] {
            let long = format!("{begin}{}", link.repeat(250_000));
            assert_eq!(Engine.prepare(&long, &[]).unwrap_err().state, "54001", "{link}");
        }
        // Chains within each other.
        let mut long = "1".to_owned();
        for _ in 0..500 {
            long = format!("({long}){}", " + 1".repeat(300));
        }
        let long = format!("SELECT {long}");
        assert_eq!(Engine.prepare(&long, &[]).unwrap_err().state, "54001");
        let flat = format!("SELECT 1 WHERE 1 IN (1{})", ", 1 + 1 + 1".repeat(1_000));
        assert_eq!(state(&flat, &CancelToken::default(), limits()), "00000");
        let tools = format!("SELECT 1 WHERE 1 = 0{}", " OR 1 = 2".repeat(200));
        assert_eq!(state(&tools, &CancelToken::default(), limits()), "00000");
    };
    // As much stack as the thread of a connection has.
    std::thread::Builder::new().stack_size(8 << 20).spawn(refused).unwrap().join().unwrap();
}

/// Notes what is asked of the cluster.
#[derive(Default)]
struct Recorder(Mutex<Vec<(Table, String, Option<usize>)>>);

impl TableSource for Recorder {
    fn rows(
        &self,
        table: Table,
        columns: ColumnSet,
        filter: &RowFilter,
    ) -> Result<Vec<Vec<SqlValue>>, SqlError> {
        let prefix = String::from_utf8(filter.prefix.clone()).unwrap();
        self.0.lock().unwrap().push((table, prefix, filter.limit));
        Cluster.rows(table, columns, filter)
    }
}

fn reads(query: &str) -> Vec<(Table, String, Option<usize>)> {
    let prepared = Engine.prepare(query, &[]).unwrap();
    let source = Recorder::default();
    Engine.run(&prepared, &[], &source, &session(), &CancelToken::default(), &limits()).unwrap();
    source.0.into_inner().unwrap()
}

#[test]
fn the_cluster_is_asked_for_what_is_needed() {
    let locks = |prefix: &str, limit| vec![(Table::Locks, prefix.to_owned(), limit)];
    assert_eq!(reads("SELECT 1"), []);
    assert_eq!(reads("SELECT relname FROM pg_class LIMIT 1"), []);
    assert_eq!(reads("SELECT key FROM locks LIMIT 3 OFFSET 2"), locks("", Some(5)));
    assert_eq!(reads("SELECT key FROM locks ORDER BY token LIMIT 3"), locks("", None));
    assert_eq!(reads("SELECT count(*) FROM locks LIMIT 3"), locks("", None));
    assert_eq!(
        reads("SELECT 1 FROM locks l WHERE l.key LIKE 'a/%' AND token > 5"),
        locks("a/", None)
    );
    assert_eq!(reads("SELECT 1 FROM locks WHERE key = 'a/b' LIMIT 1"), locks("a/b", None));
    // Another meaning of the same name, another column, an alternative, a character that stands for any.
    for filter in [
        "holder = 'a'",
        "key = 'a' OR token = 1",
        "key LIKE 'a_b%'",
        "NOT key = 'a'",
        r"key = '\x00'",
    ] {
        assert_eq!(
            reads(&format!("SELECT 1 FROM locks WHERE {filter}")),
            locks("", None),
            "{filter}"
        );
    }
    let outer = "SELECT (SELECT count(*) FROM locks WHERE w.key = 'a') FROM waiters w";
    assert!(reads(outer).contains(&(Table::Locks, String::new(), None)));
    // One read for both places, so that they agree.
    assert_eq!(
        reads("SELECT 1 FROM locks a JOIN locks b ON a.token = b.token WHERE a.key = 'x'"),
        locks("", None)
    );
}

#[test]
fn errors_name_their_place() {
    let place = |query: &str| Engine.prepare(query, &[]).unwrap_err().position;
    assert_eq!(place("SELECT 'é', kye FROM tenure.locks"), Some(13));
    assert_eq!(place("SELECT key FROM tenure.lokcs"), Some(17));
    assert_eq!(place("SELECT key\nFORM tenure.locks"), Some(17));
    assert_eq!(place("SELECT token + 'x' FROM tenure.locks"), Some(16));
}

#[test]
fn parameters_get_their_types_from_the_query() {
    let query =
        "SELECT key, $3 FROM tenure.locks WHERE token = $1 AND holder LIKE $2 || '%' LIMIT $4";
    let prepared = Engine.prepare(query, &[]).unwrap();
    assert_eq!(prepared.parameters(), [PgType::Int8, PgType::Text, PgType::Text, PgType::Int8]);
    let text = |text: &str| PgValue::Text(text.to_owned());
    let answer = ask(query, &[PgValue::Int(17), text("db"), PgValue::Null, text("5")]).unwrap();
    assert_eq!(answer.rows, [[Some("orders/master".to_owned()), None]]);
    let fixed = Engine.prepare("SELECT $1 + 1", &[PgType::Int4.oid()]).unwrap();
    assert_eq!(fixed.columns()[0].kind, PgType::Int4);
    assert_eq!(Engine.prepare("SELECT $1 = $2", &[]).unwrap().parameters(), [PgType::Text; 2]);
}
