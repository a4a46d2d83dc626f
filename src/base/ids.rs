//! Identifiers: node IDs, fencing tokens and session IDs.

use std::fmt;

use super::codec::{Decode, Encode};
use super::error::{Error, Result};
use super::tagged;

/// Maximum length of a node ID, in bytes.
pub const NODE_ID_MAX: usize = 64;

/// A node ID, which is the node's operator-chosen name: 1 to [`NODE_ID_MAX`] printable ASCII
/// characters, excluding space and backslash. Gates, replica groups and sessions have such names
/// too. These names never need escaping, so a name can be copied from any message into a command.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NodeId(Box<str>);

impl NodeId {
    /// Validates `name` and creates a node ID.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] if the name is empty, is too long or contains an
    /// invalid character.
    pub fn new(name: &str) -> Result<NodeId> {
        NodeId::from_argument("node_id", name)
    }

    /// Like [`NodeId::new`], but error messages refer to `argument`.
    pub(crate) fn from_argument(argument: &str, name: &str) -> Result<NodeId> {
        if name.is_empty() || name.len() > NODE_ID_MAX {
            return Err(Error::invalid(
                argument,
                format_args!("length {} is not in the range 1 to {NODE_ID_MAX} bytes", name.len()),
            ));
        }
        if let Some(c) = name.chars().find(|c| !c.is_ascii_graphic()) {
            return Err(Error::invalid(
                argument,
                format_args!("character {c:?} is not allowed; use printable ASCII without spaces"),
            ));
        }
        if name.contains('\\') {
            return Err(Error::invalid(argument, "must not contain a backslash"));
        }
        Ok(NodeId(name.into()))
    }

    /// Returns the ID as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The range of the tokens and epochs that derive from the Unix time in microseconds, as they do
/// after a bootstrap, an election or a restore. It corresponds to the years 2005 to 2255.
pub const RESTORED_TOKENS: std::ops::Range<u64> = 1 << 50..1 << 53;

/// A fencing token. Tokens strictly increase across all grants of a ledger, and are in the range
/// `1..2^63`.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    Encode,
    Decode,
    serde::Serialize,
    tagged::Encode,
    tagged::Decode,
)]
#[cbor(transparent)]
pub struct Token(#[n(0)] pub u64);

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A session ID. The ledger never reuses an ID. The value 0 means no session.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    Encode,
    Decode,
    serde::Serialize,
    tagged::Encode,
    tagged::Decode,
)]
#[cbor(transparent)]
pub struct SessionId(#[n(0)] pub u64);

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
