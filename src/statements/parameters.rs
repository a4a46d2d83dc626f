//! Session parameters: Tenure's own, and the PostgreSQL parameters that client drivers set and read
//! when they connect.

use std::collections::BTreeMap;
use std::time::Duration;

use super::sqlstate::{SqlState, StatementError};
use super::statement::Parameter;
use super::table::{Column, text};
use crate::base::text::excerpt;
use crate::replication::ReadLevel;

/// Default for `tenure.ddl_wait`: how long DDL waits until all hosts have applied the change and
/// stopped using older definitions.
const DEFINITION_WAIT: Duration = Duration::from_secs(10);

/// Parameter that makes the current transaction read-only.
pub(super) const TRANSACTION_READ_ONLY: &str = "transaction_read_only";
/// Parameter that makes later transactions and autocommit statements read-only.
pub(super) const DEFAULT_READ_ONLY: &str = "default_transaction_read_only";

/// The values that a parameter accepts.
#[derive(Debug, PartialEq, Eq)]
enum ValueRule {
    /// Any text.
    Any,
    /// `on` or `off`.
    Boolean,
    /// A duration: a number with the unit `ms` (the default), `s` or `min`.
    Time,
    /// Only the default value, or one of these lowercase aliases for it.
    Fixed(&'static [&'static str]),
}

/// A PostgreSQL session parameter.
#[derive(Debug, PartialEq, Eq)]
pub struct SessionParameter {
    /// The single result column of `SHOW`, named after the parameter.
    pub(super) columns: &'static [Column],
    default: &'static str,
    rule: ValueRule,
}

macro_rules! parameter {
    ($name:literal, $text:literal, $default:expr, $rule:expr) => {
        SessionParameter {
            columns: const { &[text($name, $text)] },
            default: $default,
            rule: $rule,
        }
    };
}

use ValueRule::{Any, Boolean, Fixed, Time};

/// All supported PostgreSQL parameters, ordered by name.
pub(super) static SESSION_PARAMETERS: &[SessionParameter] = &[
    parameter!("application_name", "name of the client application", "", Any),
    parameter!("bytea_output", "output format of bytea", "hex", Fixed(&[])),
    parameter!("client_encoding", "character encoding", "UTF8", Fixed(&["utf-8", "unicode"])),
    parameter!("client_min_messages", "minimum level of notices", "notice", Any),
    parameter!("DateStyle", "date format", "ISO, MDY", Fixed(&["iso", "iso,mdy", "iso, dmy"])),
    parameter!(
        "default_transaction_isolation",
        "default for new transactions",
        "read committed",
        Fixed(&[])
    ),
    parameter!("default_transaction_read_only", "default for new transactions", "off", Boolean),
    parameter!("extra_float_digits", "ignored; all digits are sent", "1", Any),
    parameter!("integer_datetimes", "timestamps are integers", "on", Fixed(&[])),
    parameter!("IntervalStyle", "interval format", "postgres", Fixed(&[])),
    parameter!("max_identifier_length", "maximum name length, in bytes", "63", Fixed(&[])),
    parameter!("search_path", "schemas for unqualified names", "tenure, public", Any),
    parameter!("server_encoding", "character encoding", "UTF8", Fixed(&[])),
    parameter!("server_version", "PostgreSQL version reported to clients", VERSION, Fixed(&[])),
    parameter!(
        "standard_conforming_strings",
        "backslashes in strings are literal",
        "on",
        Fixed(&["true", "1"])
    ),
    parameter!("statement_timeout", "query timeout; 0 selects the default", "0", Time),
    parameter!("TimeZone", "time zone of timestamps", "UTC", Fixed(&["gmt", "etc/utc", "z", "0"])),
    parameter!("transaction_isolation", "isolation level", "read committed", Fixed(&[])),
    parameter!("transaction_read_only", "whether the transaction is read-only", "off", Boolean),
];

/// Drivers parse the leading PostgreSQL version number. The rest is informational.
const VERSION: &str = concat!("15.0 (Tenure ", env!("CARGO_PKG_VERSION"), ")");

impl SessionParameter {
    /// Returns the parameter's name in PostgreSQL's spelling.
    pub fn name(&self) -> &'static str {
        self.columns.first().map_or("", |column| column.name)
    }

    /// Looks up a parameter by its case-insensitive name.
    pub fn find(name: &str) -> Option<&'static SessionParameter> {
        SESSION_PARAMETERS.iter().find(|parameter| parameter.name().eq_ignore_ascii_case(name))
    }

    /// Validates a value and returns its canonical form.
    pub(super) fn normalize(&self, value: String) -> Result<String, StatementError> {
        let lower = value.to_lowercase();
        let accepted = match self.rule {
            Any => return Ok(value),
            Boolean => match lower.as_str() {
                "on" | "true" | "yes" | "1" => Some("on".to_owned()),
                "off" | "false" | "no" | "0" => Some("off".to_owned()),
                _ => None,
            },
            Time => milliseconds(&lower).map(|ms| ms.to_string()),
            Fixed(names) => {
                let is_default = lower == self.default.to_lowercase() || names.contains(&&*lower);
                is_default.then(|| self.default.to_owned())
            }
        };
        accepted.ok_or_else(|| {
            let expected = match self.rule {
                Boolean => "on or off",
                Time => "a duration such as 5s",
                Any | Fixed(_) => self.default,
            };
            let value = excerpt(&value);
            let text = format!("{}: {value:?} is not supported; expected {expected}", self.name());
            StatementError::new(SqlState::InvalidParameterValue, text)
        })
    }
}

fn milliseconds(text: &str) -> Option<u32> {
    let digits = text.trim_end_matches(|c: char| c.is_alphabetic() || c == ' ');
    let unit = match text[digits.len()..].trim() {
        "" | "ms" => 1,
        "s" => 1_000,
        "min" => 60_000,
        _ => return None,
    };
    digits.parse::<u32>().ok()?.checked_mul(unit)
}

/// Values of a session's parameters.
#[derive(Clone, Debug)]
pub(super) struct ParameterValues {
    pub read_level: ReadLevel,
    pub definition_wait: Duration,
    /// PostgreSQL parameters that have been set explicitly, by name.
    texts: BTreeMap<&'static str, String>,
}

impl Default for ParameterValues {
    fn default() -> ParameterValues {
        ParameterValues {
            read_level: ReadLevel::Strong,
            definition_wait: DEFINITION_WAIT,
            texts: BTreeMap::new(),
        }
    }
}

impl ParameterValues {
    pub fn text(&self, parameter: &SessionParameter) -> &str {
        self.texts.get(parameter.name()).map_or(parameter.default, String::as_str)
    }

    /// Stores a value that `SessionParameter::normalize` has validated.
    pub fn set_text(&mut self, parameter: &SessionParameter, value: String) {
        self.texts.insert(parameter.name(), value);
    }

    pub fn reset(&mut self, parameter: Parameter) {
        match parameter {
            Parameter::ReadConsistency => self.read_level = ReadLevel::Strong,
            Parameter::DefinitionWait => self.definition_wait = DEFINITION_WAIT,
            Parameter::ReadAge => {}
            Parameter::Session(parameter) => {
                self.texts.remove(parameter.name());
            }
        }
    }

    pub fn is_on(&self, name: &str) -> bool {
        self.texts.get(name).is_some_and(|value| value == "on")
    }

    /// Sets a Boolean parameter whose default is off.
    pub fn set_flag(&mut self, name: &'static str, is_on: bool) {
        self.texts.remove(name);
        if is_on {
            self.texts.insert(name, "on".to_owned());
        }
    }
}
