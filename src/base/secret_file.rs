//! Reads secrets and tokens from files that other users cannot access.

use std::io::Read;
use std::path::Path;

use super::permissions::{self, Protection};
use super::{Error, Result, Status};

/// Allowed secret length, in bytes.
const LENGTHS: std::ops::RangeInclusive<usize> = 16..=4096;
/// The longest secret, plus two bytes for CR LF, plus one byte to detect a file that is too long.
const READ_LIMIT: usize = *LENGTHS.end() + 3;

/// Reads a secret, stripping trailing newlines.
///
/// # Errors
/// [`Status::Io`]; [`Status::Refused`] if other users have access to the file, or if the secret is
/// not 16 to 4096 bytes long.
pub fn read(path: &Path) -> Result<Vec<u8>> {
    let io_error = |e: std::io::Error| Error::io(path.display(), &e);
    let rejected =
        |reason: &str| Error::new(Status::Refused, format!("{}: {reason}", path.display()));
    let file = permissions::open(path, Protection::Secret)?;
    let mut bytes = Vec::new();
    let length = file.take(READ_LIMIT as u64).read_to_end(&mut bytes).map_err(io_error)?;
    while bytes.last().is_some_and(|b| matches!(b, b'\n' | b'\r')) {
        bytes.pop();
    }
    if length == READ_LIMIT || !LENGTHS.contains(&bytes.len()) {
        return Err(rejected("the secret must be 16 to 4096 bytes long"));
    }
    Ok(bytes)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn secret_with_wrong_permissions_or_length_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        fs::write(&path, "0123456789abcdef\n").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        assert_eq!(read(&path).unwrap_err().status(), Status::Refused);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        assert_eq!(read(&path).unwrap(), b"0123456789abcdef");
        for secret in ["short\n".to_owned(), "x".repeat(4096) + "\n\n\nmore"] {
            fs::write(&path, secret).unwrap();
            assert!(read(&path).unwrap_err().message().contains("16 to 4096"));
        }
    }
}
