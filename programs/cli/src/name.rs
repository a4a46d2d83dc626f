//! Names on the command line and in output.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::os::unix::ffi::OsStrExt;
use std::str::FromStr;

use clap::builder::{OsStringValueParser, TypedValueParser, ValueParser, ValueParserFactory};
use serde_json::Value;
use tenure::base::escape::{escape, unescape};
use tenure::base::ids::{NODE_ID_MAX, NodeId};
use tenure::base::suggestions;
use tenure::base::text::excerpt;

use crate::error::{Error, Result};

/// The fields of the library's reports that hold a name or a list of names.
#[rustfmt::skip]
const NAME_FIELDS: &[&str] = &[
    "dropping", "from", "group", "groups", "id", "key", "name", "node", "primary", "primary_of",
    "replaces", "replica", "schedule", "successor", "target", "to",
];

/// The fields that hold maps with user-defined keys. Such a key may equal an entry of
/// `NAME_FIELDS`, so these maps are not escaped.
const FREE_FORM_FIELDS: &[&str] = &["attributes", "labels", "requires"];

/// The name of a lock, job, schedule or other object.
///
/// A name is escaped in both text and JSON output, and unescaped when it is parsed as an argument.
/// Any printed name can therefore be pasted into a command line.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(Vec<u8>);

impl Name {
    /// Wraps the unescaped bytes of a name.
    pub fn new(bytes: impl AsRef<[u8]>) -> Name {
        Name(bytes.as_ref().to_vec())
    }

    /// Returns the unescaped bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the unescaped text, for objects whose names are UTF-8.
    ///
    /// # Errors
    /// A usage error if the name is not UTF-8.
    pub fn to_str(&self) -> Result<&str> {
        str::from_utf8(&self.0)
            .map_err(|_| Error::usage(format!("cannot use the name {self}: it is not UTF-8")))
    }

    /// Returns the name as one word of a suggested shell command.
    pub fn shell_word(&self) -> String {
        // The escaped text contains no single quote, so it is safe to enclose in single quotes.
        let text = self.to_string();
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-/:@,+=".contains(c);
        if !text.is_empty() && text.chars().all(is_plain) { text } else { format!("'{text}'") }
    }

    /// Returns `; did you mean "NAME"?` if one of `names` is similar, or else an empty string.
    pub fn did_you_mean(&self, names: impl IntoIterator<Item = impl AsRef<[u8]>>) -> String {
        suggestions::did_you_mean_name(&self.0, names)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&escape(&self.0))
    }
}

impl serde::Serialize for Name {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl ValueParserFactory for Name {
    type Parser = ValueParser;

    fn value_parser() -> ValueParser {
        let parse = |text: OsString| unescape(text.as_bytes()).map(Name).map_err(Error::from);
        OsStringValueParser::new().try_map(parse).into()
    }
}

/// How `lock` and `once` read their name.
///
/// They compete with programs that pass the same text to the library, so they take it literally.
/// A name that looks like one that Tenure has printed is rejected, because the wrong guess would
/// let two holders run at once.
#[derive(clap::Args)]
pub struct NameSyntax {
    /// Take the name literally, even if it contains \\, \xNN or \u{
    #[arg(long, conflicts_with = "escaped")]
    literal: bool,
    /// Decode the name's escapes, with which other commands print it
    #[arg(long)]
    escaped: bool,
}

impl NameSyntax {
    /// Returns the name that an argument stands for.
    ///
    /// # Errors
    /// A usage error if the argument is ambiguous, or has a malformed escape.
    pub fn parse(&self, argument: &OsStr) -> Result<Name> {
        let text = argument.as_bytes();
        if self.escaped {
            return Ok(Name(unescape(text)?));
        }
        let is_escape = |at: usize| match &text[at..] {
            [b'\\', b'\\', ..] | [b'\\', b'u', b'{', ..] => true,
            [b'\\', b'x', high, low, ..] => high.is_ascii_hexdigit() && low.is_ascii_hexdigit(),
            _ => false,
        };
        if !self.literal && (0..text.len()).any(is_escape) {
            return Err(Error::usage(format!(
                "cannot use the name {}: its backslash may start an escape; pass --literal, or \
                 --escaped for a name that Tenure has printed",
                excerpt(&argument.to_string_lossy())
            )));
        }
        Ok(Name::new(text))
    }
}

/// The name of a node or a replica group, as an argument. It is escaped like a [`Name`].
///
/// An `Id` is never empty, because an empty name means "no node" in a shard command. A request to
/// replace a replica with "no node" would remove that replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Id(NodeId);

impl Id {
    /// Returns the unescaped text.
    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }
}

impl FromStr for Id {
    type Err = Error;

    fn from_str(text: &str) -> Result<Id> {
        let name = Name(unescape(text.as_bytes())?);
        NodeId::new(name.to_str()?).map(Id).map_err(|_| {
            Error::usage(format!(
                "expected 1 to {NODE_ID_MAX} printable ASCII characters except space and backslash"
            ))
        })
    }
}

impl From<&Id> for String {
    fn from(id: &Id) -> String {
        id.as_str().to_owned()
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Name::new(self.as_str()).fmt(f)
    }
}

impl serde::Serialize for Id {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Converts one of the library's reports to JSON, and escapes the names in it.
///
/// # Errors
/// If the report cannot be serialized.
pub fn escaped_json(report: &impl serde::Serialize) -> Result<Value> {
    let mut value = serde_json::to_value(report)?;
    escape_names(&mut value, false);
    Ok(value)
}

fn escape_names(value: &mut Value, is_name: bool) {
    match value {
        Value::String(text) if is_name => *text = escape(text.as_bytes()),
        Value::Array(items) => items.iter_mut().for_each(|item| escape_names(item, is_name)),
        Value::Object(fields) => fields
            .iter_mut()
            .filter(|(field, _)| !FREE_FORM_FIELDS.contains(&field.as_str()))
            .for_each(|(field, item)| escape_names(item, NAME_FIELDS.contains(&field.as_str()))),
        _ => {}
    }
}
