//! Admission of operations to a log.
//!
//! Every field has a bound in bytes, and every entry is decoded again before it is written. So
//! every entry of a log can be applied, put into a snapshot and read back.

use crate::base::codec::{self, EnvelopeKind};
use crate::base::ids::NODE_ID_MAX;
use crate::base::{Error, FeatureLevel, Key, Result, Status};

use super::bounds::{ENTRY_MAX, KEYS_MAX, METADATA_MAX, OPERATION_MAX, bytes, count};
use super::command::{LogEntry, Op, Request, Spec, WHY_MAX};

/// Metadata that make an [`Op::Annotate`] an operation of the latest level, in unit tests only.
#[cfg(test)]
pub(crate) const LATEST: &[u8] = b"an operation that only the latest release has";

fn keys(keys: &[Key]) -> Result<()> {
    count("keys", keys.len(), KEYS_MAX)
}

fn spec(spec: &Spec) -> Result<()> {
    bytes("metadata", &spec.metadata, METADATA_MAX)
}

impl Request {
    /// Returns whether a second application leaves the same state and gives the same answer.
    pub fn may_repeat(&self) -> bool {
        // A second release has no effect, but it answers that there was nothing to release. That
        // answer is wrong for a retry, so releases are not in this list.
        self.seq != 0
            || match &self.op {
                Op::OpenSession { .. }
                | Op::TakeOver { .. }
                | Op::RenewSession
                | Op::Cancel { .. }
                | Op::Tick => true,
                Op::Component(op) => op.may_repeat(),
                _ => false,
            }
    }
}

impl Op {
    /// Returns whether the operation makes the state grow. Such operations are refused while
    /// disk space is short.
    pub fn is_new_work(&self) -> bool {
        match self {
            Op::OpenSession { .. } | Op::Acquire { .. } | Op::AcquireAll { .. } => true,
            Op::Component(op) => op.is_new_work(),
            _ => false,
        }
    }

    /// Returns the level of the release that added the operation. An operation that is added here
    /// after the first release gets a line of its own.
    pub fn since(&self) -> FeatureLevel {
        match self {
            #[cfg(test)]
            Op::Annotate { metadata, .. } if metadata == LATEST => FeatureLevel::OWN,
            Op::Component(op) => op.since(),
            _ => FeatureLevel::FIRST,
        }
    }
}

impl Request {
    /// Returns the number of bytes that the request takes in a log.
    pub fn weight(&self) -> usize {
        codec::length(self)
    }

    /// Checks that every field is within its bound, whatever the state.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] with the name of the field and its bound.
    pub fn check(&self) -> Result<()> {
        match &self.op {
            Op::OpenSession { name, .. } | Op::TakeOver { name, .. } => {
                bytes("name", name, NODE_ID_MAX)
            }
            Op::Acquire { spec: s, .. } => spec(s),
            Op::AcquireAll { keys: k, spec: s, .. } => keys(k).and_then(|()| spec(s)),
            Op::Cancel { keys: k, .. } => keys(k),
            Op::Revoke { why, .. } => bytes("why", why, WHY_MAX),
            Op::Annotate { metadata, .. } => bytes("metadata", metadata, METADATA_MAX),
            Op::HandOver { to, .. } => bytes("to", to, NODE_ID_MAX),
            Op::Component(op) => op.check(),
            // Keys have a bound of their own, see `Key::new`.
            Op::Release { .. }
            | Op::Renew { .. }
            | Op::ForceRelease { .. }
            | Op::RenewSession
            | Op::CloseSession
            | Op::ReleaseAll
            | Op::Tick => Ok(()),
        }
    }

    /// Checks every field as [`Request::check`] does, and the length of the whole request.
    /// Returns that length, in bytes.
    ///
    /// # Errors
    /// As [`Request::check`].
    pub fn admit(&self) -> Result<usize> {
        self.check()?;
        let weight = self.weight();
        if weight > OPERATION_MAX {
            return Err(Error::invalid(
                "operation",
                format_args!("{weight} bytes with all its fields, at most {OPERATION_MAX}"),
            ));
        }
        Ok(weight)
    }
}

impl LogEntry {
    /// Appends the entry to `out` in its form in a log. Leaves `out` unchanged after an error.
    ///
    /// # Errors
    /// [`Status::Limit`] when the entry is too long or cannot be decoded again. Such an entry
    /// must not be written to a log.
    pub fn log_into(&self, out: &mut Vec<u8>) -> Result<()> {
        let start = out.len();
        let refuse = |out: &mut Vec<u8>, why: String| {
            out.truncate(start);
            Err(Error::new(Status::Limit, why))
        };
        if let Err(error) = codec::encode_into(EnvelopeKind::Entry, self, out) {
            return refuse(out, error.message().to_owned());
        }
        let length = out.len() - start;
        if length > ENTRY_MAX {
            return refuse(
                out,
                format!(
                    "{} operations: {length} bytes in the log, at most {ENTRY_MAX}",
                    self.ops.len()
                ),
            );
        }
        match codec::decode::<LogEntry>(EnvelopeKind::Entry, &out[start..], ENTRY_MAX) {
            Ok(again) if again == *self => Ok(()),
            Ok(_) => refuse(out, "an operation reads otherwise than it was written".to_owned()),
            Err(error) => {
                refuse(out, format!("an operation cannot be read again: {}", error.message()))
            }
        }
    }
}
