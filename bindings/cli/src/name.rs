//! Names on the command line and in output.

use std::ffi::OsString;
use std::fmt;
use std::os::unix::ffi::OsStrExt;

use clap::builder::{OsStringValueParser, TypedValueParser, ValueParser, ValueParserFactory};
use tenure::base::escape::{escape, unescape};
use tenure::base::suggestions;

use crate::error::{Error, Result};

/// The name of a lock, job, schedule or other object.
///
/// It is escaped when printed, also in JSON, and unescaped when parsed as an argument. Any printed
/// name can therefore be pasted into a command line.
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

    /// Returns `; did you mean "NAME"?` if one of `names` is similar, or else an empty string.
    pub fn did_you_mean(&self, names: impl IntoIterator<Item = impl AsRef<[u8]>>) -> String {
        let names: Vec<String> = names.into_iter().map(|name| escape(name.as_ref())).collect();
        suggestions::nearest(&self.to_string(), names.iter().map(String::as_str))
            .map_or_else(String::new, |name| format!("; did you mean \"{name}\"?"))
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
