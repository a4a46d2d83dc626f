//! Files that are named on the command line.
//!
//! An argument that is read or written once is an [`InputFile`] or an [`OutputFile`], for which `-`
//! is a standard stream. Any other path is a directory, or a file that is used repeatedly. The
//! parser passes all of those through [`named_path`], so `-` is never taken for a file name.

use std::ffi::OsString;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tenure::base::user_file::UserFile;

use crate::error::{Error, Result};

pub(crate) const STANDARD_STREAM: &str = "-";
pub(crate) const NOT_A_STREAM: &str =
    "a standard stream or a pipe cannot be used here; pass a path, or ./- for the name -";

/// Rejects a stream.
pub fn named_path(path: PathBuf) -> Result<PathBuf, &'static str> {
    let is_pipe = fs::metadata(&path).is_ok_and(|metadata| metadata.file_type().is_fifo());
    if is_pipe || path == Path::new(STANDARD_STREAM) { Err(NOT_A_STREAM) } else { Ok(path) }
}

/// Reserves standard input. A second reader would mistake it for an empty file.
pub fn claim_stdin() -> Result<()> {
    static IS_CLAIMED: AtomicBool = AtomicBool::new(false);
    if IS_CLAIMED.swap(true, Relaxed) {
        return Err(Error::usage("cannot read standard input twice; pass a file to --config"));
    }
    Ok(())
}

/// Returns a duplicate of `stream` if `path` is `-`, or a link to the stream such as /dev/stdout.
fn standard_stream(path: &Path, stream: impl AsFd) -> io::Result<Option<File>> {
    let file = stream.as_fd().try_clone_to_owned().map(File::from);
    if path == Path::new(STANDARD_STREAM) {
        return file.map(Some);
    }
    let identity = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
    let Ok(target) = fs::metadata(path).map(identity) else { return Ok(None) };
    let is_target = |file: &File| file.metadata().is_ok_and(|own| identity(own) == target);
    Ok(file.ok().filter(|file| path.is_symlink() && is_target(file)))
}

/// A file that is read once. `-` is standard input.
#[derive(Clone)]
pub struct InputFile(PathBuf);

impl From<OsString> for InputFile {
    fn from(path: OsString) -> InputFile {
        InputFile(path.into())
    }
}

impl fmt::Display for InputFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.to_str() {
            Some(STANDARD_STREAM) => f.write_str("standard input"),
            _ => self.0.display().fmt(f),
        }
    }
}

impl InputFile {
    /// Returns the path, unless it is a stream that another command could not read again.
    pub fn reusable_path(&self) -> Option<PathBuf> {
        named_path(self.0.clone()).ok()
    }

    fn failed(&self, error: &io::Error) -> Error {
        Error::io(format_args!("read {self}"), error)
    }

    fn open(&self) -> Result<File> {
        match standard_stream(&self.0, io::stdin()).map_err(|error| self.failed(&error))? {
            Some(stdin) => claim_stdin().map(|()| stdin),
            None => File::open(&self.0).map_err(|error| self.failed(&error)),
        }
    }

    /// Opens a file whose contents nobody can type.
    pub fn open_binary(&self) -> Result<File> {
        let file = self.open()?;
        if file.is_terminal() {
            return Err(Error::usage("cannot read binary data from a terminal; add < FILE"));
        }
        Ok(file)
    }

    /// Reads text of at most `limit` bytes.
    ///
    /// # Errors
    /// Those of [`UserFile::read`] and [`UserFile::text`].
    pub fn read_text(&self, limit: usize) -> Result<String> {
        Ok(UserFile::read(self.open()?, self, limit)?.text()?)
    }
}

/// A file that is written once. `-` is standard output.
#[derive(Clone)]
pub struct OutputFile(PathBuf);

impl From<OsString> for OutputFile {
    fn from(path: OsString) -> OutputFile {
        OutputFile(path.into())
    }
}

impl fmt::Display for OutputFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.display().fmt(f)
    }
}

impl OutputFile {
    /// Opens a stream. A regular file is not touched before [`Destination::write`].
    pub fn open(&self) -> io::Result<Destination<'_>> {
        if let Some(stdout) = standard_stream(&self.0, io::stdout())? {
            return Ok(Destination::Stdout(stdout));
        }
        let kind = fs::metadata(&self.0).map(|metadata| metadata.file_type());
        if kind.is_ok_and(|kind| kind.is_fifo() || kind.is_char_device()) {
            return File::options().write(true).open(&self.0).map(Destination::Stream);
        }
        // A rename would replace a link or a disk's device file.
        if fs::symlink_metadata(&self.0).is_ok_and(|metadata| !metadata.is_file()) {
            return Err(io::Error::other("it is not a regular file or a pipe"));
        }
        Ok(Destination::Regular(&self.0))
    }
}

/// An open [`OutputFile`].
pub enum Destination<'a> {
    /// Standard output.
    Stdout(File),
    /// A pipe or a device.
    Stream(File),
    /// A regular file, which is replaced atomically.
    Regular(&'a Path),
}

impl Destination<'_> {
    /// Returns whether the destination is a terminal.
    pub fn is_terminal(&self) -> bool {
        matches!(self, Destination::Stdout(file) | Destination::Stream(file) if file.is_terminal())
    }

    /// Writes the whole contents, durably if they go to a disk.
    pub fn write(self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Destination::Stdout(mut file) | Destination::Stream(mut file) => {
                file.write_all(bytes)?;
                if file.metadata()?.is_file() { file.sync_all() } else { Ok(()) }
            }
            Destination::Regular(path) => write_atomically(path, bytes),
        }
    }
}

/// Durably replaces the file at `path` with a new file that has mode 0600.
fn write_atomically(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let directory = parent.unwrap_or(Path::new("."));
    let mut temporary = tempfile::NamedTempFile::new_in(directory)?;
    temporary.write_all(bytes)?;
    temporary.as_file().sync_all()?;
    temporary.persist(path)?;
    File::open(directory)?.sync_all()
}
