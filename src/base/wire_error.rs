//! Wire format for errors.

use super::codec::{Decode, Encode};
use super::error::Error;
use super::status::Status;
use super::text::truncated;

/// Messages are truncated to this many bytes.
const MESSAGE_MAX: usize = 1024;

/// A serialized [`Error`]. `errno` is omitted because it is meaningless to the receiver.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WireError {
    status: i32,
    token: u64,
    message: String,
    retry_after_ms: u64,
}

impl From<&Error> for WireError {
    fn from(error: &Error) -> WireError {
        WireError {
            status: error.status() as i32,
            token: error.token(),
            message: truncated(error.message(), MESSAGE_MAX).to_owned(),
            retry_after_ms: error.retry_after_ms(),
        }
    }
}

impl From<WireError> for Error {
    /// An unknown status from a newer version maps to [`Status::Unavailable`], which tells the
    /// caller that the operation may or may not have taken effect. [`Status::Ok`] is not valid in
    /// an error, and also maps to `Unavailable`.
    fn from(wire: WireError) -> Error {
        match Status::from_code(wire.status) {
            Some(Status::Ok) | None => Error::new(
                Status::Unavailable,
                format!(
                    "the peer returned the unrecognized error code {}: {}",
                    wire.status, wire.message
                ),
            ),
            Some(status) => Error::new(status, wire.message)
                .with_token(wire.token)
                .with_retry_after(wire.retry_after_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_round_trips() {
        let error =
            Error::new(Status::Fenced, "é".repeat(2000)).with_token(77).with_retry_after(250);
        let back = Error::from(WireError::from(&error));
        assert_eq!((back.status(), back.token(), back.retry_after_ms()), (Status::Fenced, 77, 250));
        assert!(back.message().len() <= MESSAGE_MAX && error.message().starts_with(back.message()));
    }

    #[test]
    fn unknown_status_maps_to_unavailable() {
        let newer = WireError { status: 299, token: 5, message: "m".into(), retry_after_ms: 0 };
        let error = Error::from(newer);
        assert_eq!(
            (error.status(), error.token(), error.message()),
            (Status::Unavailable, 0, "the peer returned the unrecognized error code 299: m")
        );
    }
}
