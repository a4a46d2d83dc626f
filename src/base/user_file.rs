//! The one reader of the files that users supply: settings, ACLs, certificates, secrets, scripts.
//!
//! It reads at most a limit, because a wrong path may name a disk image or a device. It also
//! removes what editors add without showing it, so that no parser needs to know about byte order
//! marks or line endings. `tests/python/cli/test_user_files.py` rejects any other way of reading.

use std::fmt::Display;
use std::io::{BufRead, Read};
use std::path::{Component, Path, PathBuf};

use super::permissions::{self, Protection};
use super::{Error, Result, Status};

/// The limit in bytes for every kind of file that has no limit of its own.
pub const FILE_MAX: usize = 1 << 20;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// The contents of a file or a stream. Errors name it, and never quote it.
pub struct UserFile {
    name: String,
    bytes: Vec<u8>,
}

impl UserFile {
    /// Reads a file of at most [`FILE_MAX`] bytes, if its permissions provide `protection`.
    ///
    /// # Errors
    /// Those of [`UserFile::read`]; [`Status::Refused`] if other users have too much access.
    pub fn open(path: &Path, protection: Protection) -> Result<UserFile> {
        UserFile::read(permissions::open(path, protection)?, path.display(), FILE_MAX)
    }

    /// Reads a file of at most [`FILE_MAX`] bytes, whatever its permissions are.
    ///
    /// # Errors
    /// Those of [`UserFile::read`].
    pub fn open_unprotected(path: &Path) -> Result<UserFile> {
        let file = std::fs::File::open(path).map_err(|error| failed(path.display(), &error))?;
        UserFile::read(file, path.display(), FILE_MAX)
    }

    /// Reads `source` to its end.
    ///
    /// # Errors
    /// [`Status::Io`]; [`Status::InvalidArgument`] if it has more than `limit` bytes.
    pub fn read(source: impl Read, name: impl Display, limit: usize) -> Result<UserFile> {
        let mut bytes = Vec::new();
        let read = source.take(limit as u64 + 1).read_to_end(&mut bytes);
        read.map_err(|error| failed(&name, &error))?;
        UserFile { name: name.to_string(), bytes }.within(limit)
    }

    /// Reads one line, for input that someone may be typing. It is empty at the end of `source`.
    ///
    /// # Errors
    /// Those of [`UserFile::read`], with the limit [`FILE_MAX`].
    pub fn read_line(source: impl BufRead, name: impl Display) -> Result<UserFile> {
        let mut bytes = Vec::new();
        let read = source.take(FILE_MAX as u64 + 1).read_until(b'\n', &mut bytes);
        read.map_err(|error| failed(&name, &error))?;
        UserFile { name: name.to_string(), bytes }.within(FILE_MAX)
    }

    fn within(self, limit: usize) -> Result<UserFile> {
        if self.bytes.len() <= limit {
            return Ok(self);
        }
        let (size, unit) =
            if limit < 1 << 20 { (limit >> 10, "KiB") } else { (limit >> 20, "MiB") };
        Err(self.invalid(format_args!("it exceeds the limit of {size} {unit}")))
    }

    /// Returns the contents of a binary file.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the text, without byte order marks, and with `\n` as the only line ending.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`], naming the first line that is not text in UTF-8.
    pub fn text(&self) -> Result<String> {
        let text = str::from_utf8(&self.bytes).map_err(|e| self.not_text(e.valid_up_to()))?;
        self.without_nul(text)
    }

    /// Like [`UserFile::text`], but trims each line and replaces invalid UTF-8. It is for PEM and
    /// fingerprints, which are ASCII, but may have comments in any encoding.
    ///
    /// # Errors
    /// [`Status::InvalidArgument`] if the file is binary or UTF-16.
    pub fn lossy_text(&self) -> Result<String> {
        let text = self.without_nul(&String::from_utf8_lossy(&self.bytes))?;
        Ok(text.lines().flat_map(|line| [line.trim(), "\n"]).collect())
    }

    /// Returns a secret. Text loses the white space around it, which nobody sees or can type into a
    /// client. Random bytes lose only the line endings after them.
    pub fn secret(&self) -> Vec<u8> {
        let is_binary = |c: char| c.is_control() && !c.is_ascii_whitespace();
        if let Some(text) = self.text().ok().filter(|text| !text.contains(is_binary)) {
            return text.trim().into();
        }
        let last = self.bytes.iter().rposition(|byte| !b"\r\n".contains(byte));
        self.bytes[..last.map_or(0, |at| at + 1)].to_vec()
    }

    /// UTF-16 without a byte order mark is valid UTF-8, but no text has its NUL bytes.
    fn without_nul(&self, text: &str) -> Result<String> {
        match self.bytes.iter().position(|&byte| byte == 0) {
            Some(at) => Err(self.not_text(at)),
            None => Ok(normalize(text)),
        }
    }

    fn not_text(&self, at: usize) -> Error {
        let line = self.bytes[..at].split(|&byte| byte == b'\n').count();
        self.invalid(format_args!("line {line} is not UTF-8 text; save the file as UTF-8"))
    }

    fn invalid(&self, cause: impl Display) -> Error {
        Error::new(Status::InvalidArgument, format!("cannot read {}: {cause}", self.name))
    }
}

/// Returns a path that names the same file whatever the working directory becomes. Symbolic links
/// are not resolved, because Kubernetes and other tools rotate a file by replacing a link to it.
///
/// # Errors
/// [`Status::Io`] if the path is relative, and the working directory has been removed.
pub fn absolute_path(path: &Path) -> Result<PathBuf> {
    if path.is_absolute() {
        return Ok(path.to_owned());
    }
    let mut directory = std::env::current_dir()
        .map_err(|error| Error::io("cannot find the working directory", &error))?;
    // The working directory's path has no links, so a leading `..` can be applied to it. The result
    // then stays valid if that directory is removed.
    let mut rest = path.components();
    loop {
        match rest.clone().next() {
            Some(Component::CurDir) => {}
            Some(Component::ParentDir) => _ = directory.pop(),
            Some(_) => return Ok(directory.join(rest)),
            None => return Ok(directory),
        }
        rest.next();
    }
}

fn failed(name: impl Display, cause: &std::io::Error) -> Error {
    Error::io(format_args!("cannot read {name}"), cause)
}

/// Ends all lines with `\n`, and removes byte order marks. Any line may start with one, because
/// bundles and lists are made by concatenating files.
pub(super) fn normalize(text: &str) -> String {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    text.split_inclusive('\n').map(|line| line.trim_start_matches(BYTE_ORDER_MARK)).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::io;

    use super::*;

    fn file(bytes: &[u8]) -> UserFile {
        UserFile::read(bytes, "f", FILE_MAX).unwrap()
    }

    #[test]
    fn endless_input_is_rejected() {
        let whole = UserFile::read(io::repeat(b'a'), "f", 64 << 10).err().unwrap();
        assert_eq!(whole.message(), "cannot read f: it exceeds the limit of 64 KiB");
        let line = UserFile::read_line(io::BufReader::new(io::repeat(b'a')), "f").err().unwrap();
        assert_eq!(line.message(), "cannot read f: it exceeds the limit of 1 MiB");
        assert_eq!(file(&vec![b'a'; FILE_MAX]).bytes().len(), FILE_MAX);
    }

    #[test]
    fn only_invisible_additions_are_removed() {
        let text = file("\u{feff}a \r\n\u{feff}\tb\u{feff}\rc".as_bytes()).text().unwrap();
        assert_eq!(text, "a \n\tb\u{feff}\nc");
    }

    #[test]
    fn only_a_secret_that_is_text_is_trimmed() {
        assert_eq!(file("\u{feff} a b\t\r\n".as_bytes()).secret(), b"a b");
        assert_eq!(file(b"\xef\xbb\xbf \xff\r \r\n").secret(), b"\xef\xbb\xbf \xff\r ");
        assert_eq!(file(b" \x01\t").secret(), b" \x01\t");
    }
}
