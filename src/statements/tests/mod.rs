//! End-to-end statement tests, from text to result rows.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use super::lexer::{Lexeme, Lexer};
use super::*;
use crate::base::{Config, Error};
use crate::replication::{
    GroupSpec, HostReport, ReplicaHost, ReplicaOptions, ReplicaPosition, ReplicationMode, Upstream,
};

/// Examples of every statement kind and syntax variant.
const STATEMENTS: &[&str] = &[
    "SHOW LOCKS LIKE 'orders/%' LIMIT 10",
    "show tenure.members;",
    "SHOW ROUTING 'a''b'",
    "SHOW ROUTING 17",
    "SHOW tenure.read_consistency",
    "SET tenure.read_consistency = 'bounded_staleness:5'",
    "SET tenure.read_consistency TO eventual",
    "RESET tenure.read_consistency",
    "DISCARD ALL",
    "DRAIN NODE db-1",
    "UNDRAIN NODE \"db 1\"",
    "TRANSFER LEADER TO db-2",
    "REBALANCE DRY RUN",
    "MOVE SHARD '0-4095,5000' TO g2",
    "ABORT MIGRATION 7",
    "DECOMMISSION NODE db-1 DRY RUN",
    "RELEASE LOCK IF EXISTS $$it's$$",
    "REVOKE LOCK x'00ff'",
    "PAUSE SCHEDULE backup /* at night */",
    "RESUME SCHEDULE backup -- again",
    "RUN SCHEDULE backup",
    "CREATE COLLECTION IF NOT EXISTS orders AS 'a'",
    "CREATE index by_day ON orders AS x'00'",
    "ALTER COLLECTION IF EXISTS orders AS 'b' EXPECT VERSION 3",
    "ALTER COLLECTION orders RENAME TO bills",
    "DROP COLLECTION IF EXISTS bills CASCADE",
    "BEGIN",
    "COMMIT",
    "ROLLBACK",
    "START TRANSACTION ISOLATION LEVEL READ COMMITTED, READ ONLY",
    "SAVEPOINT a",
    "RELEASE SAVEPOINT a",
    "ROLLBACK TO SAVEPOINT a",
    "SET SESSION CHARACTERISTICS AS TRANSACTION READ WRITE",
    "SET search_path = tenure, public",
    "SET TIME ZONE 'UTC'",
    "SHOW TRANSACTION ISOLATION LEVEL",
    "SHOW SCHEMA VERSION",
    "SET tenure.ddl_wait = 0",
];

const CREATE_SCHEDULE: &str = r#"CREATE SCHEDULE nightly AS
    '{"tasks": [{"kind": "t"}], "every_ms": 60000, "scope": "singleton"}'"#;

fn code(text: &str) -> &'static str {
    parser::parse(text).unwrap_err().sqlstate.code()
}

fn token_offsets(text: &str) -> Vec<usize> {
    let mut lexer = Lexer::new(text);
    let tokens = std::iter::repeat_with(|| lexer.next_token());
    tokens.take_while(|token| token.lexeme != Lexeme::End).map(|token| token.at).collect()
}

/// Returns the statements of a script, as they are executed.
fn executed(script: &str) -> Vec<Statement> {
    let steps =
        parse_script(script).map(|step| step.unwrap_or_else(|e| panic!("{script:?}: {e:?}")));
    steps.map(|step| parser::parse(step.text).unwrap()).collect()
}

/// Returns the error with which the parsing of a script ends.
fn script_error(script: &str) -> StatementError {
    parse_script(script).last().unwrap().unwrap_err()
}

#[test]
fn script_keeps_any_two_statements_apart() {
    for first in STATEMENTS {
        for second in STATEMENTS {
            let expected = [first, second].map(|text| parser::parse(text).unwrap());
            for separator in ["\n", "\r", "\r\n\r\n", "\n;", " -- a; b\n", "\n/* a;\nb */ "] {
                assert_eq!(executed(&format!("{first}{separator}{second}")), expected);
            }
        }
    }
}

#[test]
fn statement_of_a_script_may_break_before_any_token() {
    for text in STATEMENTS.iter().chain([&CREATE_SCHEDULE]) {
        for at in token_offsets(text) {
            let script = format!("{}\n\n  -- next\n{}", &text[..at], &text[at..]);
            assert_eq!(executed(&script), [parser::parse(text).unwrap()], "{script:?}");
        }
    }
}

#[test]
fn mistake_anywhere_rejects_the_whole_script() {
    for mistake in [
        "DRY RUN",
        "DECOMMISSION NODE a\nDRYRUN",
        "DECOMMISSION NODE a\nDRY",
        "DECOMMISSION NODE a REBALANCE",
        "DROP TABLE\nCOMMIT",
        "SHOW LOKS",
        "REBALANCE\n'a",
        "REBALANCE /* a",
        "CREATE SCHEDULE a AS '{'",
    ] {
        let failed = script_error(&format!("REBALANCE;\n{mistake}\nREBALANCE"));
        let message = failed.error.message();
        assert!(message.starts_with("line 2: ") || message.starts_with("line 3: "), "{message}");
    }
}

#[test]
fn script_is_read_only_up_to_its_first_mistake() {
    let message = |script: &str| script_error(script).error.message().to_owned();
    assert!(message("1,2\n'").starts_with("line 1: unknown statement \"1\""));
    let long = format!("SET search_path = a{}, '", ", a".repeat(400_000));
    assert_eq!(script_error(&long).sqlstate, SqlState::ProgramLimitExceeded, "{}", message(&long));
}

#[test]
fn script_has_the_limit_of_each_statement_and_no_other() {
    let longest = format!("SAVEPOINT '{}'", "a".repeat((1 << 20) - 12));
    let comment = format!("/*{}*/", " ".repeat(1 << 20));
    for end in ["\n", " ;", " ", &format!("\n{comment}")] {
        assert_eq!(executed(&format!("{comment}{longest};{longest}{end}")).len(), 2);
    }
    for script in [longest.replace("'a", "'aa"), format!("{longest} -- a\n")] {
        assert_eq!(script_error(&script).sqlstate, SqlState::ProgramLimitExceeded);
    }
}

#[test]
fn only_a_real_semicolon_terminates_typed_input() {
    assert!(is_terminated("REBALANCE; -- now\n"));
    for text in ["", "REBALANCE -- now;\n", "DRAIN NODE 'a;\n", "BEGIN; REBALANCE\n"] {
        assert!(!is_terminated(text), "{text:?}");
    }
}

#[test]
fn truncated_statement_is_a_syntax_error() {
    for text in STATEMENTS {
        parser::parse(text).unwrap();
        for end in token_offsets(text) {
            let prefix = &text[..end];
            if let Err(failed) = parser::parse(prefix) {
                assert_eq!(failed.sqlstate, SqlState::SyntaxError, "{prefix:?}: {failed:?}");
            }
        }
        // A trailing word after a complete statement is a syntax error.
        let more = format!("{} surplus", text.trim_end_matches(';').split("--").next().unwrap());
        assert_eq!(code(&more), "42601", "{more:?}");
    }
}

#[test]
fn all_string_literal_forms_are_parsed() {
    let key = |text: &str| match parser::parse(&format!("RELEASE LOCK {text}")).unwrap() {
        Statement::Admin(AdminStatement::ReleaseLock(lock)) => lock.key,
        other => panic!("{other:?}"),
    };
    assert_eq!(key("a/b-c.d:e"), b"a/b-c.d:e");
    assert_eq!(key("'it''s'"), b"it's");
    assert_eq!(key("\"a\"\"b\""), b"a\"b");
    assert_eq!(key("$$'$$"), b"'");
    assert_eq!(key("x'00Ff'"), [0, 255]);
    for bad in ["'a", "x'0'", "x'0g'", "$$a", "/* a", "é é", ""] {
        assert_eq!(code(&format!("RELEASE LOCK {bad}")), "42601", "{bad:?}");
    }
}

#[test]
fn comment_delimiters_do_not_overlap() {
    assert_eq!(Lexer::new("/*/").next_token().lexeme, Lexeme::Malformed("unterminated comment"));
    for comment in ["/**/", "/*/ a */"] {
        assert!(token_offsets(comment).is_empty(), "{comment}");
    }
}

#[test]
fn errors_include_offset_and_hint() {
    let error = |text: &str| {
        let failed = parser::parse(text).unwrap_err();
        (failed.sqlstate.code(), Error::from(failed).message().to_owned())
    };
    let (state, text) = error("SHOW LOKS");
    assert_eq!(state, "42P01");
    assert!(
        text.contains("did you mean \"locks\"?") && text.ends_with("(SQLSTATE 42P01)"),
        "{text}"
    );
    let (state, text) = error("DRIAN NODE a");
    assert_eq!(state, "42601");
    assert!(text.contains("byte 0") && text.contains("\"DRAIN\""), "{text}");
    let (_, text) = error("HELP");
    assert!(text.starts_with("unknown statement \"HELP\"") && text.contains("docs/"), "{text}");
    let (_, text) = error("SHOW LOCKS WHERE key = 1");
    assert!(text.contains("unexpected \"WHERE\" at byte 11"), "{text}");
    assert!(error("MOVE SHARD 4 g2").1.contains("expected TO before \"g2\", at byte 13"));
    assert_eq!(error("SET tenure.read_consistency = 'linear'").0, "22023");
    assert_eq!(error("SET tenure.read_age_ms = 3").0, "22023");
    assert_eq!(error("SET work_mem = 3").0, "42704");
    assert_eq!(error("SHOW LOCKS LIKE '%a'").0, "0A000");
    let (state, text) = error("SELECT * FROM tenure.locks");
    assert_eq!(state, "0A000");
    assert!(text.contains("tenure-sql"), "{text}");
}

#[test]
fn rows_match_their_table_schema() {
    let node = Node::open(&Config::new()).unwrap();
    let session = node.session();
    let _held = session.try_acquire(b"held", &crate::node::LockOptions::default()).unwrap();
    let statements = Statements::new(&node);
    for table in Table::ALL {
        assert!(table.columns().iter().any(|column| column.name == table.name_column()));
        let shown = statements.execute(&format!("SHOW {}", table.name())).unwrap();
        assert_eq!(shown.columns, table.columns());
        for row in &shown.rows {
            assert_eq!(row.len(), shown.columns.len(), "{table:?}");
            for (value, column) in row.iter().zip(shown.columns) {
                let fits = match value {
                    SqlValue::Null => true,
                    SqlValue::Boolean(_) => column.column_type == ColumnType::Boolean,
                    SqlValue::Integer(_) => column.column_type == ColumnType::Integer,
                    SqlValue::Real(_) => column.column_type == ColumnType::Real,
                    SqlValue::Text(_) => column.column_type == ColumnType::Text,
                    SqlValue::Timestamp(_) => column.column_type == ColumnType::Timestamp,
                };
                assert!(fits, "{table:?}.{}: {value:?}", column.name);
            }
        }
    }
    let keys = |text: &str| {
        let rows = statements.execute(text).unwrap().rows;
        rows.into_iter().map(|row| row[1].clone()).collect::<Vec<_>>()
    };
    assert_eq!(keys("SHOW LOCKS"), [SqlValue::Text("held".into())]);
    assert_eq!(keys("SHOW LOCKS LIKE 'h%'"), [SqlValue::Text("held".into())]);
    assert_eq!(keys("SHOW LOCKS LIKE 'g%'"), []);
    assert_eq!(keys("SHOW LOCKS LIMIT 0"), []);
}

#[test]
fn release_lock_frees_the_lock() {
    let node = Node::open(&Config::new()).unwrap();
    let session = node.session();
    let grant = session.try_acquire(b"held", &crate::node::LockOptions::default()).unwrap();
    let token = grant.as_ref().unwrap().token();
    let statements = Statements::new(&node);
    let released = statements.execute("RELEASE LOCK held").unwrap();
    assert_eq!(released.tag, "RELEASE LOCK");
    assert_eq!(released.rows[0][1], SqlValue::integer(token.0));
    assert!(statements.execute("SHOW LOCKS").unwrap().rows.is_empty());
    for again in ["RELEASE LOCK held", "REVOKE LOCK held"] {
        assert_eq!(statements.execute(again).unwrap_err().sqlstate, SqlState::UndefinedObject);
        let allowed = statements.execute(&again.replace("held", "IF EXISTS held")).unwrap();
        assert!(allowed.rows.is_empty());
    }
}

#[test]
fn parameter_persists_until_reset() {
    let node = Node::open(&Config::new()).unwrap();
    let statements = Statements::new(&node);
    let level = || match &statements.execute("SHOW tenure.read_consistency").unwrap().rows[0][0] {
        SqlValue::Text(level) => level.clone(),
        other => panic!("{other:?}"),
    };
    assert_eq!(level(), "strong");
    statements.execute("SET tenure.read_consistency = 'bounded_staleness:2.5'").unwrap();
    assert_eq!(level(), "bounded_staleness:2.5");
    statements.execute("SHOW LOCKS").unwrap();
    statements.execute("RESET ALL").unwrap();
    assert_eq!(level(), "strong");
}

/// Rewrites the tables in docs/reference/statements.md if `UPDATE_GENERATED` is set.
#[test]
fn docs_list_every_table_and_column() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/statements.md");
    let page = std::fs::read_to_string(path).unwrap();
    let (begin, _) = page.split_once("\n### ").unwrap_or((&page, ""));
    let mut expected = begin.trim_end().to_owned() + "\n";
    for table in Table::ALL {
        let name = table.name();
        expected += &format!("\n### {name}\n\n{}.\n\n", table.description());
        expected += "| column | type | meaning |\n|---|---|---|\n";
        for Column { name, column_type, description } in table.columns() {
            expected += &format!("| `{name}` | {} | {description} |\n", column_type.as_str());
        }
    }
    if std::env::var_os("UPDATE_GENERATED").is_some() {
        return std::fs::write(path, &expected).unwrap();
    }
    assert!(page == expected, "docs/reference/statements.md is out of date: run make fix");
}

#[test]
fn ddl_transaction_is_atomic() {
    let node = Node::open(&Config::new()).unwrap();
    let statements = Statements::new(&node);
    let run = |text: &str| statements.execute(text);
    let names = || {
        let rows = run("SHOW OBJECTS").unwrap().rows;
        rows.into_iter().map(|row| row[2].clone()).collect::<Vec<_>>()
    };
    run("BEGIN").unwrap();
    run("CREATE COLLECTION orders AS 'a'").unwrap();
    run("CREATE INDEX by_day ON orders AS 'b'").unwrap();
    run(CREATE_SCHEDULE).unwrap();
    assert!(names().is_empty(), "uncommitted objects must be invisible");
    assert_eq!(run("DRAIN NODE a").unwrap_err().sqlstate, SqlState::ActiveTransaction);
    assert_eq!(run("SHOW LOCKS").unwrap_err().sqlstate, SqlState::InFailedTransaction);
    assert_eq!(run("COMMIT").unwrap().tag, "ROLLBACK");
    assert!(names().is_empty());

    run("BEGIN").unwrap();
    run("CREATE COLLECTION orders AS 'a'").unwrap();
    run("CREATE INDEX by_day ON orders AS 'b'").unwrap();
    assert_eq!(run("COMMIT").unwrap().tag, "COMMIT");
    assert_eq!(names(), [SqlValue::Text("orders".into()), SqlValue::Text("by_day".into())]);
    assert_eq!(
        run("CREATE COLLECTION orders AS 'c'").unwrap_err().sqlstate,
        SqlState::DuplicateObject
    );
    let dependants = run("DROP COLLECTION orders").unwrap_err();
    assert_eq!(dependants.sqlstate, SqlState::DependentObjectsStillExist);
    let text = dependants.error.message();
    assert!(text.contains("it has children: index \"by_day\""), "{text}");
    run("DROP COLLECTION orders CASCADE").unwrap();
    assert!(names().is_empty());
}

#[test]
fn binary_values_are_hex_encoded() {
    for (bytes, text) in [(&b"a b"[..], "a b"), (b"\x01\0", "\\x0100"), (b"\xff", "\\xff")] {
        assert_eq!(SqlValue::bytes(bytes), SqlValue::Text(text.into()));
    }
    assert_eq!(SqlValue::bytes(br"\xff"), SqlValue::Text("\\x5c786666".into()));
    assert_eq!(SqlValue::text("a\0"), SqlValue::Text("\\x6100".into()));
}

#[test]
fn failed_and_in_doubt_transactions_reject_statements() {
    let node = Node::open(&Config::new()).unwrap();
    let statements = Statements::new(&node);
    let run = |text: &str| statements.execute(text);
    run("BEGIN").unwrap();
    run("CREATE COLLECTION orders AS 'a'").unwrap();
    assert_eq!(run("CRATE INDEX by_day ON orders AS 'b'").unwrap_err().sqlstate.code(), "42601");
    assert_eq!(run("COMMIT").unwrap().tag, "ROLLBACK");
    assert!(run("SHOW OBJECTS").unwrap().rows.is_empty());

    let change = node.catalog_change().unwrap();
    let mut block = TransactionBlock::new(change, ParameterValues::default());
    block.savepoint("a", &ParameterValues::default()).unwrap();
    block.state = TransactionState::InDoubt;
    lock(&statements.state).block = Some(block);
    assert_eq!(run("ROLLBACK TO a").unwrap_err().sqlstate, SqlState::InFailedTransaction);
    let error = run("CREATE COLLECTION orders AS 'a'").unwrap_err();
    assert!(error.error.message().contains("run COMMIT again"), "{error:?}");
    assert!(run("ROLLBACK").unwrap().notice.is_some(), "must warn that the outcome is unknown");
    assert!(run("ROLLBACK").unwrap().notice.is_some(), "must warn that no transaction is open");
}

#[test]
fn show_routing_resolves_keys_and_shards() {
    for shards in [16_384, 16] {
        let node = Node::open(&Config::new()).unwrap();
        let without_host = node.shards(None, &Default::default()).unwrap();
        without_host.define(shards as u32, &[], false).unwrap();
        let statements = Statements::new(&node);
        let run = |text: &str| statements.execute(text);
        let ranges = run("SHOW RANGES").unwrap().rows;
        assert_eq!(ranges[0][..2], [SqlValue::Integer(0), SqlValue::Integer(shards - 1)]);
        assert_eq!(run("SHOW ROUTING 7").unwrap().rows[0][0], SqlValue::Integer(7));
        assert_eq!(run("SHOW ROUTING 20000").unwrap_err().sqlstate, SqlState::UndefinedObject);
        match run("SHOW ROUTING '123456789'") {
            Ok(result) => assert_eq!(result.rows[0][0], SqlValue::Integer(0x31c3)),
            Err(failed) => {
                assert_eq!((shards, failed.sqlstate), (16, SqlState::FeatureNotSupported));
            }
        }
        assert!(run("DRAIN NODE nobody").unwrap_err().error.message().contains("nobody"));
    }
}

/// An empty replica whose promotion never completes.
#[derive(Default)]
struct UnpromotableHost {
    is_promoting: AtomicBool,
}

impl ReplicaHost for UnpromotableHost {
    fn modes(&self) -> Vec<ReplicationMode> {
        ReplicationMode::ALL.to_vec()
    }

    fn position(&self, _: &str) -> Result<HostReport, Error> {
        Ok(ReplicaPosition::Empty.into())
    }

    fn follow(&self, _: &str, _: Option<&Upstream>, _: u64) -> Result<(), Error> {
        Ok(())
    }

    fn promote(&self, _: &str, _: u64) -> Result<(), Error> {
        self.is_promoting.store(true, SeqCst);
        Err(Status::Again.into())
    }
}

#[test]
fn lock_holder_is_not_the_primary_before_its_promotion() {
    let wait_until = |what: &str, is_done: &dyn Fn() -> bool| {
        let poll = |_| {
            std::thread::sleep(Duration::from_millis(10));
            is_done()
        };
        assert!((0..6_000).any(poll), "timed out waiting until {what}");
    };
    let node = Node::open(&Config::new()).unwrap();
    let (host, options) = (Arc::new(UnpromotableHost::default()), ReplicaOptions::default());
    let replica = node.replica("g", host.clone(), &options).unwrap();
    replica.start().unwrap();

    let replicas = vec![node.id().as_str().to_owned()];
    let spec = GroupSpec { name: "g".to_owned(), replicas, ..GroupSpec::default() };
    let create = || node.groups().create(spec.clone()).is_ok();
    wait_until("the node has registered", &create);
    let statements = Statements::new(&node);
    let rows = |text: &str| statements.execute(text).unwrap().rows;
    wait_until("the replica holds the lock and is being promoted", &|| {
        host.is_promoting.load(SeqCst) && !rows("SHOW LOCKS LIKE 'tenure/group/%'").is_empty()
    });
    let (group, replica) = (rows("SHOW GROUPS").remove(0), rows("SHOW REPLICAS").remove(0));
    assert_eq!(
        (group.len(), replica.len()),
        (Table::Groups.columns().len(), Table::Replicas.columns().len())
    );
    assert_eq!(group[..3], [SqlValue::text("g"), SqlValue::text("sync"), SqlValue::Null]);
    assert_eq!(replica[3], SqlValue::Boolean(false));
    assert_eq!(replica[7..9], [SqlValue::text("empty"), SqlValue::Null]);
    assert!(rows("SHOW REPLICAS LIKE 'h%'").is_empty());
    assert_eq!(rows("SHOW ALERTS")[0][0], SqlValue::text("group_no_primary"));
}

#[test]
fn schedule_lifecycle_statements() {
    let node = Node::open(&Config::new()).unwrap();
    let statements = Statements::new(&node);
    let run = |text: &str| statements.execute(text);
    let paused =
        || run("SHOW SCHEDULES").unwrap().rows.into_iter().map(|row| row[2].clone()).next();
    run(CREATE_SCHEDULE).unwrap();
    assert_eq!(paused(), Some(SqlValue::Boolean(false)));
    run("PAUSE SCHEDULE nightly").unwrap();
    assert_eq!(paused(), Some(SqlValue::Boolean(true)));
    run("RESUME SCHEDULE nightly").unwrap();
    assert_eq!(run("RUN SCHEDULE nightly").unwrap().rows.len(), 1);
    run("DROP SCHEDULE nightly").unwrap();
    assert_eq!(paused(), None);
    run("DROP SCHEDULE IF EXISTS nightly").unwrap();
    assert_eq!(run("DROP SCHEDULE nightly").unwrap_err().sqlstate, SqlState::UndefinedObject);
}

#[test]
fn savepoint_restores_ddl_and_parameters() {
    let node = Node::open(&Config::new()).unwrap();
    let statements = Statements::new(&node);
    let run = |text: &str| statements.execute(text);
    let code = |text: &str| run(text).unwrap_err().sqlstate.code();
    assert_eq!(code("SAVEPOINT a"), "25P01");
    run("SET application_name = first").unwrap();
    run("BEGIN").unwrap();
    run("CREATE COLLECTION orders AS 'a'").unwrap();
    run("SAVEPOINT a").unwrap();
    run("SET application_name = second").unwrap();
    run("CREATE COLLECTION bills AS 'a'").unwrap();
    assert_eq!(code("SHOW LOKS"), "42P01");
    assert_eq!(code("SHOW LOCKS"), "25P02");
    assert_eq!(code("ROLLBACK TO b"), "3B001");
    run("ROLLBACK TO A").unwrap();
    assert_eq!(statements.transaction_state(), Some(TransactionState::Open));
    assert_eq!(statements.parameter("APPLICATION_NAME").unwrap(), "first");
    run("RELEASE a").unwrap();
    run("COMMIT").unwrap();
    assert_eq!(run("SHOW OBJECTS").unwrap().rows.len(), 1);
}

#[test]
fn postgresql_parameters_match_driver_expectations() {
    let node = Node::open(&Config::new()).unwrap();
    let statements = Statements::new(&node);
    let run = |text: &str| statements.execute(text);
    let show = |text: &str| run(text).unwrap().rows[0][0].clone();
    assert_eq!(show("SHOW transaction isolation level"), SqlValue::Text("read committed".into()));
    assert_eq!(show("SHOW standard_conforming_strings"), SqlValue::Text("on".into()));
    for accepted in ["DateStyle TO 'ISO'", "client_encoding = 'utf8'", "statement_timeout = '5s'"] {
        run(&format!("SET {accepted}")).unwrap();
    }
    assert_eq!(statements.parameter("statement_timeout").unwrap(), "5000");
    run("RESET statement_timeout").unwrap();
    assert_eq!(statements.parameter("statement_timeout").unwrap(), "0");
    for rejected in ["TimeZone = 'Europe/Berlin'", "client_encoding = latin1", "server_version = 3"]
    {
        let failed = run(&format!("SET {rejected}")).unwrap_err();
        assert_eq!(failed.sqlstate.code(), "22023", "{rejected}");
    }
    run("SET application_name = a").unwrap();
    run("BEGIN").unwrap();
    run("SET application_name = b").unwrap();
    assert_eq!(run("DISCARD ALL").unwrap_err().sqlstate, SqlState::ActiveTransaction);
    run("ROLLBACK").unwrap();
    assert_eq!(show("SHOW application_name"), SqlValue::Text("a".into()));
    run("DISCARD ALL").unwrap();
    assert_eq!(show("SHOW application_name"), SqlValue::Text(String::new()));
}

#[test]
fn user_class_and_read_only_mode_reject_writes() {
    let node = Node::open(&Config::new()).unwrap();
    let code = |class: UserClass, texts: &[&str]| {
        let statements = Statements::with_class(&node, class);
        texts.iter().find_map(|text| statements.execute(text).err()).map(|e| e.sqlstate.code())
    };
    let (release, create) = ("RELEASE LOCK a", "CREATE COLLECTION orders AS 'a'");
    assert_eq!(code(UserClass::Viewer, &["SHOW LOCKS", release]), Some("42501"));
    assert_eq!(code(UserClass::Operator, &[create]), Some("42501"));
    assert_eq!(code(UserClass::Owner, &["BEGIN READ ONLY", create]), Some("25006"));
    let set_read_only = "SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY";
    assert_eq!(code(UserClass::Owner, &[set_read_only, create]), Some("25006"));
    assert_eq!(
        code(UserClass::Owner, &[set_read_only, "BEGIN READ WRITE", create, "COMMIT"]),
        None
    );
}
