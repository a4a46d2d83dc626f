//! Compares the engine with PostgreSQL.
//!
//! `queries.sql` has one query per paragraph, and `results.txt` has the results of PostgreSQL 15.
//! If PostgreSQL 15 is installed, the test queries that server instead of reading `results.txt`.
//! Set `RECORD_RESULTS=1` to rewrite `results.txt`.

use std::fmt::Write as _;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use pgwire::api::Type;
use tenure::statements::{SqlValue, Table};

use super::{execute, never, plan, rows};
use crate::engine::types::output;
use crate::error::{Result, UNSUPPORTED};

/// A marker line in `queries.sql`. The queries before the marker must be supported. Those after it
/// may be rejected.
const OPTIONAL: &str = "-- Queries that may be rejected";
const TEST_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/engine/tests");

/// A private PostgreSQL server, stopped on drop.
struct Server {
    bin_dir: PathBuf,
    dir: PathBuf,
}

impl Server {
    /// Starts a server of version 15, if it is installed.
    fn start() -> Option<Server> {
        let bin_dir = PathBuf::from("/usr/lib/postgresql/15/bin");
        if !bin_dir.join("initdb").exists() {
            return None;
        }
        let dir = PathBuf::from(format!("/tmp/tenure-sql-{}", std::process::id()));
        let server = Server { bin_dir, dir };
        let (bin_dir, dir) = (server.bin_dir.display(), server.dir.display());
        server.run(&format!(
            "mkdir -m 700 {dir} && {bin_dir}/initdb -D {dir}/data -U tenure -A trust \
             --locale=C -E UTF8 \
             && {bin_dir}/pg_ctl -D {dir}/data -w -l {dir}/log start -o \
             \"-k {dir} -c listen_addresses= -c fsync=off -c timezone=UTC\""
        ));
        Some(server)
    }

    /// Runs a shell command. If the test runs as root, the command runs as the user `postgres`,
    /// because the server does not start as root.
    fn run(&self, command: &str) {
        let mut shell = Command::new("sh");
        shell.args(["-c", command]).current_dir("/").stdin(Stdio::null());
        if Path::new("/proc/self").metadata().unwrap().uid() == 0 {
            let users = std::fs::read_to_string("/etc/passwd").unwrap();
            let user = users.lines().find(|line| line.starts_with("postgres:")).unwrap();
            let mut numbers = user.split(':').skip(2).map(|number| number.parse::<u32>().unwrap());
            shell.uid(numbers.next().unwrap()).gid(numbers.next().unwrap());
        }
        let output = shell.output().unwrap();
        assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Feeds a script to `psql`, and returns what it prints.
    fn script(&self, script: &str) -> String {
        let mut psql = Command::new(self.bin_dir.join("psql"))
            .args(["-XAtq", "-U", "tenure", "-h"])
            .arg(&self.dir)
            .args(["-P", "null=\\N", "postgres"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut input = psql.stdin.take().unwrap();
        let script = script.to_owned();
        let writer = std::thread::spawn(move || input.write_all(script.as_bytes()));
        let output = psql.wait_with_output().unwrap();
        writer.join().unwrap().unwrap();
        String::from_utf8(output.stdout).unwrap()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let (bin_dir, dir) = (self.bin_dir.display(), self.dir.display());
        self.run(&format!("{bin_dir}/pg_ctl -D {dir}/data -m immediate stop; rm -r {dir}"));
    }
}

/// Returns a script that creates Tenure's tables in PostgreSQL and fills them with the test rows.
fn tables() -> String {
    let mut script = "CREATE SCHEMA tenure; SET search_path = tenure, public;\n".to_owned();
    script += "ALTER SCHEMA public OWNER TO tenure;\n";
    for table in Table::ALL {
        let columns = table.columns().iter();
        let columns: Vec<String> = columns
            .map(|column| format!("\"{}\" {}", column.name, column.column_type.as_str()))
            .collect();
        writeln!(script, "CREATE TABLE tenure.{} ({});", table.name(), columns.join(", ")).unwrap();
        let comment = |text: &str| text.replace('\'', "''");
        let name = table.name();
        writeln!(script, "COMMENT ON TABLE {name} IS '{}';", comment(table.description())).unwrap();
        for column in table.columns() {
            let (column, text) = (column.name, comment(column.description));
            writeln!(script, "COMMENT ON COLUMN {name}.\"{column}\" IS '{text}';").unwrap();
        }
        for row in rows(*table) {
            let values: Vec<String> = row
                .into_iter()
                .map(|value| match value {
                    SqlValue::Null => "NULL".to_owned(),
                    SqlValue::Boolean(boolean) => boolean.to_string(),
                    SqlValue::Integer(number) => number.to_string(),
                    SqlValue::Real(number) => number.to_string(),
                    SqlValue::Text(text) => format!("'{text}'"),
                    SqlValue::Timestamp(ms) => {
                        format!("'epoch'::timestamptz + {ms} * interval '1 ms'")
                    }
                })
                .collect();
            writeln!(script, "INSERT INTO tenure.{} VALUES ({});", table.name(), values.join(", "))
                .unwrap();
        }
    }
    script
}

fn queries(text: &str) -> Vec<String> {
    let lines = text.lines().filter(|line| !line.starts_with("--"));
    let text = lines.collect::<Vec<_>>().join("\n");
    text.split("\n\n").map(|query| query.trim().to_owned()).filter(|q| !q.is_empty()).collect()
}

/// Returns PostgreSQL's result for each query. A successful result has one `name|type` line per
/// column, then a line with `=`, then the rows. The result of a failed query is its SQLSTATE.
fn postgresql(server: &Server, queries: &[String]) -> Vec<String> {
    let mut script = tables();
    for query in queries {
        write!(script, "{query}\n\\gdesc\n\\echo = :SQLSTATE\n").unwrap();
        write!(script, "{query}\n\\g\n\\echo = :SQLSTATE\n\\echo ####\n").unwrap();
    }
    let output = server.script(&script);
    let parse_result = |text: &str| {
        let text = text.trim_start_matches('\n');
        let last = text.trim_end().rsplit("= ").next().unwrap();
        if last == "00000" {
            let (columns, rows) = text.split_once("= 00000\n").unwrap();
            // The engine does not report type modifiers, as in `numeric(10,2)`.
            let columns = columns.lines().map(|line| line.split('(').next().unwrap());
            let columns: String = columns.map(|line| format!("{line}\n")).collect();
            format!("{columns}=\n{}", rows.strip_suffix("= 00000\n").unwrap())
        } else {
            format!("{last}\n")
        }
    };
    output.split("####\n").filter(|text| !text.trim().is_empty()).map(parse_result).collect()
}

/// Returns the engine's result in the same format as the function `postgresql`.
fn engine(query: &str) -> Result<String> {
    let query = plan(query)?;
    let mut text = String::new();
    for column in &query.columns {
        let name = plan(&format!("SELECT format_type({}, NULL)", column.ty.oid()))?;
        let name = output(execute(&name, &never())?.remove(0).remove(0), &Type::TEXT)?;
        writeln!(text, "{}|{}", column.name, name.unwrap()).unwrap();
    }
    text.push_str("=\n");
    for row in execute(&query, &never())? {
        let values = row.into_iter().zip(&query.columns);
        let values = values.map(|(value, c)| Ok(output(value, &c.ty)?.unwrap_or("\\N".into())));
        writeln!(text, "{}", values.collect::<Result<Vec<_>>>()?.join("|")).unwrap();
    }
    Ok(text)
}

#[test]
fn results_equal_postgresql_or_query_is_rejected() {
    let text = include_str!("queries.sql");
    let (required, queries) = (queries(text.split_once(OPTIONAL).unwrap().0).len(), queries(text));
    let file = Path::new(TEST_DIR).join("results.txt");
    let recorded = || std::fs::read_to_string(&file).unwrap();
    let results: Vec<String> = match Server::start() {
        Some(server) => postgresql(&server, &queries),
        None => recorded().split("####\n").skip(1).map(str::to_owned).collect(),
    };
    assert_eq!(results.len(), queries.len());
    if std::env::var_os("RECORD_RESULTS").is_some() {
        std::fs::write(&file, format!("####\n{}", results.join("####\n"))).unwrap();
    }
    let mut differences = Vec::new();
    for (index, (query, expected)) in queries.iter().zip(&results).enumerate() {
        let actual = engine(query);
        let is_acceptable = match &actual {
            Ok(actual) => actual == expected,
            Err(error) if index < required => error.code == expected.trim(),
            Err(error) => error.code == UNSUPPORTED || !expected.contains("=\n"),
        };
        if !is_acceptable {
            let actual = actual.unwrap_or_else(|error| format!("{error:?}"));
            differences.push(format!("{query}\n-- expected\n{expected}-- actual\n{actual}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}
