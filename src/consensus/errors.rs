//! Error constructors, and error translation for callers and peers.

use crate::base::{Error, Status};

/// Wraps a fatal openraft error, after which this member cannot continue.
pub(super) fn fatal(error: impl std::fmt::Display) -> Error {
    Error::new(Status::Poisoned, format!("consensus stopped: {error}"))
}

/// Translates a local error for peers and clients. A failure of this member alone becomes
/// [`Status::Unavailable`], so that peers and clients treat the outcome as unknown and try another
/// member.
pub(crate) fn error_for_peers(error: Error) -> Error {
    match error.status() {
        Status::Unavailable
        | Status::InvalidArgument
        | Status::NotFound
        | Status::Forbidden
        | Status::Limit
        | Status::Misuse
        | Status::Unsafe
        | Status::Unsupported => error,
        _ => unavailable(format!("the member has stopped: {}", error.message())),
    }
}

/// Translates a request decoding error for the sender.
pub(crate) fn undecodable(error: Error) -> Error {
    if error.status() != Status::DataVersion {
        return error;
    }
    Error::new(
        Status::Unsupported,
        "cannot decode the request: it comes from a newer release; upgrade the receiving member",
    )
}

/// Converts the error of a request to the leader into the error that the local caller sees. The
/// cause alone would name only one member. Between members, [`Status::Io`] means that the request
/// was never sent.
pub(super) fn no_quorum(cause: Error) -> Error {
    if !matches!(cause.status(), Status::Unavailable | Status::Io) {
        return cause;
    }
    unavailable(format!("this member reaches no quorum: {}", cause.message()))
}

pub(super) fn unavailable(reason: impl Into<std::borrow::Cow<'static, str>>) -> Error {
    Error::new(Status::Unavailable, reason)
}
