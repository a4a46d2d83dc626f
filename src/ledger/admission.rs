//! Validation of operations before they are appended to the log.
//!
//! Every field has a size limit, and every entry is test-decoded before it is written. This
//! guarantees that any logged entry can be applied, included in a snapshot and restored.

use crate::base::codec::{self, EnvelopeKind};
use crate::base::ids::NODE_ID_MAX;
use crate::base::{Error, FeatureLevel, Key, Result, Status};

use super::bounds::{ENTRY_MAX, KEYS_MAX, METADATA_MAX, OPERATION_MAX, bytes, count};
use super::command::{LogEntry, Op, Request, Spec, WHY_MAX};

/// Test-only metadata that makes an [`Op::Annotate`] require the latest feature level.
#[cfg(test)]
pub(crate) const LATEST: &[u8] = b"operation of the latest feature level";

fn keys(keys: &[Key]) -> Result<()> {
    count("keys", keys.len(), KEYS_MAX)
}

fn spec(spec: &Spec) -> Result<()> {
    bytes("metadata", &spec.metadata, METADATA_MAX)
}

impl Request {
    /// Returns whether the request is idempotent: applying it twice gives the same state and the
    /// same outcome.
    pub fn may_repeat(&self) -> bool {
        // Sequenced requests are deduplicated by their session. An unsequenced release is not
        // idempotent: the retry changes nothing, but wrongly reports that the lock was not held.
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
    /// Returns whether the operation grows the state. Such operations are rejected while disk
    /// space is low.
    pub fn is_new_work(&self) -> bool {
        match self {
            Op::OpenSession { .. } | Op::Acquire { .. } | Op::AcquireAll { .. } => true,
            Op::Component(op) => op.is_new_work(),
            _ => false,
        }
    }

    /// Returns the feature level that introduced the operation. Every operation added after the
    /// first release needs its own match arm here.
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
    /// Returns the encoded size of the request, in bytes.
    pub fn weight(&self) -> usize {
        codec::length(self)
    }

    /// Checks the size limit of every field. The check does not depend on the ledger's state.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`], naming the field and its limit.
    pub fn check(&self) -> Result<()> {
        match &self.op {
            Op::OpenSession { name, .. } | Op::TakeOver { name, .. } => {
                bytes("name", name, NODE_ID_MAX)
            }
            Op::Acquire { spec: s, .. } => spec(s),
            Op::AcquireAll { keys: k, spec: s, .. } => keys(k).and_then(|()| spec(s)),
            Op::Cancel { keys: k, .. } => keys(k),
            Op::Revoke { why, .. } => bytes("reason", why, WHY_MAX),
            Op::Annotate { metadata, .. } => bytes("metadata", metadata, METADATA_MAX),
            Op::HandOver { to, .. } => bytes("to", to, NODE_ID_MAX),
            Op::Component(op) => op.check(),
            // `Key::new` already limits the key length.
            Op::Release { .. }
            | Op::Renew { .. }
            | Op::ForceRelease { .. }
            | Op::RenewSession
            | Op::CloseSession
            | Op::ReleaseAll
            | Op::Tick => Ok(()),
        }
    }

    /// Runs [`Request::check`], then checks the total encoded size. Returns that size, in bytes.
    ///
    /// # Errors
    /// Same as [`Request::check`].
    pub fn admit(&self) -> Result<usize> {
        self.check()?;
        let weight = self.weight();
        if weight > OPERATION_MAX {
            return Err(Error::invalid(
                "operation",
                format_args!("total size of {weight} bytes exceeds the limit of {OPERATION_MAX}"),
            ));
        }
        Ok(weight)
    }
}

impl LogEntry {
    /// Encodes the entry in the log format and appends it to `out`. On error, `out` is unchanged.
    ///
    /// # Errors
    /// [`Status::Limit`] if the entry is too large or does not survive an encode/decode round trip.
    /// Such an entry must not be written to the log.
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
                    "cannot log {} operations: {length} bytes exceeds the limit of {ENTRY_MAX}",
                    self.ops.len()
                ),
            );
        }
        // A committed entry that cannot be decoded could not be applied by any replica.
        match codec::decode::<LogEntry>(EnvelopeKind::Entry, &out[start..], ENTRY_MAX) {
            Ok(again) if again == *self => Ok(()),
            Ok(_) => refuse(out, "cannot log entry: encoding is not reversible".to_owned()),
            Err(error) => {
                refuse(out, format!("cannot log entry: decoding failed: {}", error.message()))
            }
        }
    }
}
