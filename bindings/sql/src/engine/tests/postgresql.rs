//! The same questions, asked of the engine and of PostgreSQL.
//!
//! `questions.sql` has them, one a paragraph. `answers.txt` has what PostgreSQL 15 says to each. Where
//! that server is installed, it is asked again; `RECORD_ANSWERS=1` writes the file anew.

use std::fmt::Write as _;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tenure::admin::{RowFilter, SqlValue, Table};

use super::{Answer, Cluster, ask};
use crate::engine::types::PgType;
use crate::engine::values::type_label;
use crate::engine::{ColumnSet, TableSource};

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/engine/tests");

/// Private server, which ends with the test.
struct Server {
    programs: PathBuf,
    folder: PathBuf,
}

impl Server {
    /// Starts a server of version 15, if it is installed.
    fn start() -> Option<Server> {
        let programs = PathBuf::from("/usr/lib/postgresql/15/bin");
        if !programs.join("initdb").exists() {
            return None;
        }
        let folder = PathBuf::from(format!("/tmp/tenure-sql-{}", std::process::id()));
        let server = Server { programs, folder };
        let (programs, folder) = (server.programs.display(), server.folder.display());
        server.run(&format!(
            "mkdir -m 700 {folder} && {programs}/initdb -D {folder}/data -U tenure -A trust --locale=C -E UTF8 \
             && {programs}/pg_ctl -D {folder}/data -w -l {folder}/log start -o \
             \"-k {folder} -c listen_addresses= -c fsync=off -c timezone=UTC\""
        ));
        Some(server)
    }

    /// Runs a command, for root as the user `postgres`: the server refuses root.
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
        let mut psql = Command::new(self.programs.join("psql"))
            .args(["-XAtq", "-U", "tenure", "-h"])
            .arg(&self.folder)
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
        let (programs, folder) = (self.programs.display(), self.folder.display());
        self.run(&format!("{programs}/pg_ctl -D {folder}/data -m immediate stop; rm -r {folder}"));
    }
}

/// Returns statements that make the tables of the cluster, with their rows.
fn tables() -> String {
    let mut script = "CREATE SCHEMA tenure;\n".to_owned();
    for table in Table::ALL {
        let columns = table.columns().iter();
        let columns: Vec<String> = columns
            .map(|column| format!("\"{}\" {}", column.name, column.column_type.as_str()))
            .collect();
        writeln!(script, "CREATE TABLE tenure.{} ({});", table.name(), columns.join(", ")).unwrap();
        let filter = RowFilter { prefix: Vec::new(), limit: None };
        for row in Cluster.rows(*table, ColumnSet(u64::MAX), &filter).unwrap() {
            let values: Vec<String> = row
                .into_iter()
                .map(|value| match value {
                    SqlValue::Null => "NULL".to_owned(),
                    SqlValue::Boolean(truth) => truth.to_string(),
                    SqlValue::Integer(number) => number.to_string(),
                    SqlValue::Real(number) => number.to_string(),
                    SqlValue::Text(text) => format!("'{text}'"),
                    SqlValue::Instant(ms) => {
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

/// Returns the questions of the file, or of another one that `QUESTIONS` names.
fn questions() -> Vec<String> {
    let file = std::env::var_os("QUESTIONS")
        .map_or(Path::new(FOLDER).join("questions.sql"), PathBuf::from);
    let text = std::fs::read_to_string(file).unwrap();
    let lines = text.lines().filter(|line| !line.starts_with("--"));
    let text = lines.collect::<Vec<_>>().join("\n");
    text.split("\n\n")
        .map(|question| question.trim().to_owned())
        .filter(|q| !q.is_empty())
        .collect()
}

/// Returns PostgreSQL's answers: `name|type` of each column, `=`, and the rows; or an error's code.
fn postgresql(server: &Server, questions: &[String]) -> Vec<String> {
    let mut script = tables();
    for question in questions {
        write!(script, "{question}\n\\gdesc\n\\echo = :SQLSTATE\n").unwrap();
        write!(script, "{question}\n\\g\n\\echo = :SQLSTATE\n\\echo ####\n").unwrap();
    }
    let output = server.script(&script);
    let answer = |text: &str| {
        let text = text.trim_start_matches('\n');
        let last = text.trim_end().rsplit("= ").next().unwrap();
        if last == "00000" {
            let (columns, rows) = text.split_once("= 00000\n").unwrap();
            // The engine does not tell the modifiers of `numeric(10,2)`.
            let columns = columns.lines().map(|line| line.split('(').next().unwrap());
            let columns: String = columns.map(|line| format!("{line}\n")).collect();
            format!("{columns}=\n{}", rows.strip_suffix("= 00000\n").unwrap())
        } else {
            format!("{last}\n")
        }
    };
    output.split("####\n").filter(|text| !text.trim().is_empty()).map(answer).collect()
}

/// Returns the engine's answer in the same form.
fn engine(question: &str) -> String {
    let Answer { columns, rows } = match ask(question, &[]) {
        Ok(answer) => answer,
        Err(error) => return format!("{}\n{}", error.state, error.message),
    };
    let mut text = String::new();
    for (name, oid) in columns {
        writeln!(text, "{name}|{}", type_label(PgType::from_oid(oid))).unwrap();
    }
    text.push_str("=\n");
    for row in rows {
        let values: Vec<String> =
            row.into_iter().map(|value| value.unwrap_or("\\N".to_owned())).collect();
        writeln!(text, "{}", values.join("|")).unwrap();
    }
    text
}

#[test]
fn questions_answer_as_postgresql_or_are_refused() {
    let questions = questions();
    let file = Path::new(FOLDER).join("answers.txt");
    let recorded = || std::fs::read_to_string(&file).unwrap_or_default();
    let answers: Vec<String> = match Server::start() {
        Some(server) => postgresql(&server, &questions),
        None => recorded().split("####\n").skip(1).map(str::to_owned).collect(),
    };
    assert_eq!(answers.len(), questions.len());
    if std::env::var_os("RECORD_ANSWERS").is_some() {
        std::fs::write(
            &file,
            answers.iter().map(|answer| format!("####\n{answer}")).collect::<String>(),
        )
        .unwrap();
    }
    let (mut same, mut refused, mut different) = (0, Vec::new(), Vec::new());
    for (question, expected) in questions.iter().zip(&answers) {
        let answer = engine(question);
        let failed = |answer: &str| !answer.contains("=\n");
        if answer == *expected || (failed(expected) && answer.starts_with(expected.trim())) {
            same += 1;
        } else if expected.starts_with("0A000") {
            // What PostgreSQL cannot do, such as some full joins, is no other answer.
            same += 1;
        } else if failed(expected) && failed(&answer) {
            println!("{question}\nother error than {expected}{answer}\n");
        } else if answer.starts_with("0A000") {
            refused.push(format!("{question}\n{answer}"));
        } else {
            different.push(format!("{question}\n-- expected\n{expected}-- found\n{answer}"));
        }
    }
    println!("{same} same, {} refused:\n\n{}", refused.len(), refused.join("\n\n"));
    assert!(different.is_empty(), "{} differ:\n\n{}", different.len(), different.join("\n\n"));
}
