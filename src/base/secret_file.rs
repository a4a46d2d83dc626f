//! Reads secrets and tokens from files that other users cannot access.

use std::path::Path;

use super::permissions::Protection;
use super::user_file::UserFile;
use super::{Error, Result, Status};

/// Allowed secret length, in bytes.
const LENGTHS: std::ops::RangeInclusive<usize> = 16..=4096;

/// Reads a secret, as [`UserFile::secret`] defines it.
///
/// # Errors
/// Those of [`UserFile::open`]; [`Status::Refused`] if the secret is not 16 to 4096 bytes long.
pub fn read(path: &Path) -> Result<Vec<u8>> {
    let secret = UserFile::open(path, Protection::Secret)?.secret();
    if !LENGTHS.contains(&secret.len()) {
        return Err(rejected(path, "the secret must be 16 to 4096 bytes long"));
    }
    Ok(secret)
}

/// Reads a secret that clients present in an HTTP header.
///
/// # Errors
/// Those of [`read`]; [`Status::Refused`] if no header could match the token.
pub fn read_token(path: &Path) -> Result<Vec<u8>> {
    let token = read(path)?;
    if !token.iter().all(|byte| matches!(byte, b' '..=b'~' | b'\t')) {
        return Err(rejected(path, "the token must be one line of ASCII; save the file as UTF-8"));
    }
    Ok(token)
}

fn rejected(path: &Path, cause: &str) -> Error {
    Error::new(Status::Refused, format!("{}: {cause}", path.display()))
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
