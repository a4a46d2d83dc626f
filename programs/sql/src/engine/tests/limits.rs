//! Tests of the engine's limits, rejected queries, parameter types, and filter pushdown.

use std::cell::RefCell;
use std::time::Duration;

use pgwire::api::Type;
use rusqlite::types::Value;
use tenure::statements::RowFilter;

use super::{context, execute, interrupt, never, plan, rows};
use crate::engine::{Plan, syntax};

const ENDLESS: &str = "SELECT count(*) FROM generate_series(1, 9000000000000000000)";

fn code(query: &str) -> &'static str {
    let result = plan(query).and_then(|plan| execute(&plan, &never()));
    result.map_or_else(|error| error.code, |_| "00000")
}

fn with_connection_stack(test: fn()) {
    let thread = std::thread::Builder::new().stack_size(syntax::STACK_SIZE);
    thread.spawn(test).unwrap().join().unwrap();
}

#[test]
fn running_query_stops_on_cancellation_or_timeout() {
    let (endless, cancellable) = (plan(ENDLESS).unwrap(), never());
    std::thread::scope(|scope| {
        let query = scope.spawn(|| execute(&endless, &cancellable));
        let timed_out = execute(&endless, &interrupt(Duration::from_millis(100))).unwrap_err();
        assert_eq!((timed_out.code, timed_out.message.ends_with("timeout")), ("57014", true));
        cancellable.cancel.cancel();
        assert!(query.join().unwrap().unwrap_err().message.ends_with("user request"));
    });
}

#[test]
fn backtracking_parser_stops_at_the_deadline() {
    let expired = interrupt(Duration::ZERO);
    assert_eq!(syntax::parse("SELECT 1", &expired).unwrap_err().code, "57014");
    with_connection_stack(|| {
        for prefix in ["CAST(", "POSITION(", "CASE ", "ARRAY[", "NOT ", "INTERVAL ", "a.b[", "("] {
            let query = format!("SELECT {} FROM", prefix.repeat(40));
            let interrupt = interrupt(Duration::from_millis(100));
            assert!(Plan::new(&query, &[], &context(), &interrupt).is_err());
        }
    });
}

#[test]
fn result_size_and_match_cost_are_bounded() {
    assert_eq!(code("SELECT * FROM generate_series(1, 9000000)"), "53200");
    assert_eq!(code(&format!("SELECT *{} FROM locks", ", *".repeat(200))), "54011");
    let (text, pattern) = ("a".repeat(100_000), "a".repeat(1_000));
    assert_eq!(code(&format!("SELECT '{text}' LIKE '%{pattern}b'")), "54000");
    // A long pattern is rejected before it is converted, even if there is no text to match.
    for operator in ["LIKE", "~"] {
        assert_eq!(code(&format!("SELECT NULL {operator} '{text}'")), "54000");
    }
    assert_eq!(syntax::split(&" ".repeat(2 << 20)).unwrap_err().code, "54000");
}

#[test]
fn replace_takes_linear_time_and_bounded_memory() {
    let repeat = |times| format!("replace('{}', 'a', '{}')", "a".repeat(2_000), "a".repeat(times));
    // A naive search would compare 4 * 10^12 bytes, which would exceed the test runner's timeout.
    let query = format!("SELECT replace({}, {} || 'b', '') IS NULL", repeat(2_000), repeat(1_000));
    assert_eq!(code(&query), "00000");
    assert_eq!(code(&format!("SELECT {} IS NULL", repeat(500_000))), "54000");
}

#[test]
fn deep_queries_do_not_overflow_the_stack() {
    with_connection_stack(|| {
        assert_eq!(code(&format!("SELECT {}1{}", "(".repeat(500), ")".repeat(500))), "54001");
        let nested = format!("SELECT {}'a'{}", "to_regtype(".repeat(20), ")::text".repeat(20));
        assert_eq!(code(&nested), "54001");
        for (start, link, tokens) in [
            ("SELECT 1", " + 1", 1),
            ("SELECT 'a'", " || 'a'", 1),
            ("SELECT 1", "::int", 2),
            ("SELECT $1::int", "[]", 2),
            ("SELECT $1", "[1]", 2),
            ("SELECT 1", " UNION SELECT 1", 2),
            ("SELECT 1 FROM locks", " CROSS JOIN locks", 3),
        ] {
            // A chain just under the parser's limit of 2,000 structural tokens must fail with an
            // error instead of overflowing the stack. A much longer chain must be rejected as too
            // complex (SQLSTATE 54001).
            assert_ne!(code(&format!("{start}{}", link.repeat(1_990 / tokens))), "00000", "{link}");
            assert_eq!(code(&format!("{start}{}", link.repeat(20_000))), "54001", "{link}");
        }
        // `pg_index` is always empty, but the translator still walks the expression to derive the
        // column's name and type. That must not overflow the stack; the result is irrelevant.
        code(&format!("SELECT 1{} FROM pg_index", " + 1".repeat(1_990)));
        assert_eq!(code(&format!("SELECT 1 WHERE 1 IN (1{})", ", 2".repeat(5_000))), "00000");
        assert_eq!(code(&format!("SELECT 1 WHERE 1 = 0{}", " OR 1 = 2".repeat(200))), "00000");
    });
}

#[test]
fn other_sql_is_rejected_with_a_hint() {
    for query in [
        "SELECT * FROM locks JOIN waiters USING (key)",
        "SELECT 1 FROM pg_class, locks",
        "SELECT * FROM (SELECT key FROM locks) l",
        "SELECT (SELECT count(*) FROM locks)",
        "SELECT key FROM locks WHERE EXISTS (SELECT 1)",
        "SELECT holder FROM locks GROUP BY holder",
        "SELECT DISTINCT holder FROM locks",
        "SELECT held_ms / 1000 FROM locks",
        "SELECT max(token) FROM locks",
        "SELECT key FROM locks FOR UPDATE",
        "SELECT * FROM information_schema.tables",
    ] {
        let error = plan(query).unwrap_err();
        assert!(error.hint().is_some_and(|hint| hint.contains("tenure.sql")), "{query}: {error:?}");
    }
}

#[test]
fn prefix_and_limit_are_pushed_down() {
    for (query, prefix, limit) in [
        ("SELECT key FROM locks LIMIT 3 OFFSET 2", "", Some(5)),
        ("SELECT key FROM locks ORDER BY token LIMIT 3", "", None),
        ("SELECT count(*) FROM locks LIMIT 3", "", None),
        ("SELECT 1 FROM locks l WHERE l.key LIKE 'a/%' AND token > 5", "a/", None),
        ("SELECT 1 FROM locks WHERE key = $1 LIMIT 1", "bound", None),
        ("SELECT 1 FROM locks WHERE key LIKE 'a_b%'", "a", None),
        ("SELECT 1 FROM locks WHERE key LIKE 'a!b' ESCAPE '!'", "", None),
        ("SELECT 1 FROM locks WHERE key ILIKE 'a%'", "", None),
        ("SELECT 1 FROM locks WHERE key = 'a' OR token = 1", "", None),
        ("SELECT 1 FROM locks WHERE NOT key = 'a'", "", None),
        ("SELECT 1 FROM locks WHERE holder = 'a' AND key = holder", "", None),
        (r"SELECT 1 FROM locks WHERE key = '\x00'", "", None),
    ] {
        let (plan, filters) = (plan(query).unwrap(), RefCell::new(Vec::new()));
        let read = |table, filter: &RowFilter| {
            filters.borrow_mut().push((filter.prefix.clone(), filter.limit));
            Ok(rows(table))
        };
        let parameters = vec![Value::Text("bound".into()); plan.parameters.len()];
        plan.execute(&parameters, &context(), &read, &never(), usize::MAX).unwrap();
        assert_eq!(filters.into_inner(), [(Vec::from(prefix), limit)], "{query}");
    }
}

#[test]
fn parameter_types_are_declared_or_inferred() {
    let query = "SELECT $3 FROM locks WHERE token = $1 AND holder LIKE $2 || '%' LIMIT $4";
    assert_eq!(plan(query).unwrap().parameters, [Type::INT8, Type::TEXT, Type::TEXT, Type::INT8]);
    let declared = |ty: Type| Plan::new(query, &[ty.oid()], &context(), &never());
    assert_eq!(declared(Type::INT2).unwrap().parameters[0], Type::INT2);
    assert_eq!(declared(Type::TEXT).unwrap_err().code, "0A000");
}

#[test]
fn only_unquoted_semicolons_split_statements() {
    let split = |text| syntax::split(text).unwrap();
    assert_eq!(split(" SELECT 'é'; ;\n-- a;\nSHOW LOCKS ; "), ["SELECT 'é'", "SHOW LOCKS "]);
    for whole in [
        "SELECT ';', \";\", 'it''s;'",
        "SELECT E'\\';', e'\\\\'",
        "SELECT $$;$$, $a$;$$;$a$, a$b$",
        "SELECT 1 /* ; /* ; */ ; */ + $1",
        "SELECT 'no end;",
        "RELEASE LOCK a/1:b-2.c -- ;",
    ] {
        assert_eq!(split(whole), [whole]);
    }
    assert_eq!(split("a; 'b"), ["a", "'b"]);
    assert!(split("/* ; */ ;; -- ;").is_empty());
}
