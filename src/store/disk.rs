//! File access within one directory. [`Disk`] is a trait so that tests can inject disk faults.

use std::fmt::Debug;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{AtFlags, CWD, Mode, OFlags};

use crate::base::descriptor::{Descriptor, move_above_stdio};
use crate::base::platform;
use crate::base::timekeeping::assert_may_sync;

/// An open file. All I/O is positional, so threads can share it.
pub trait DiskFile: Send + Sync + Debug {
    /// Returns the file size, in bytes.
    ///
    /// # Errors
    /// Any OS error.
    fn len(&self) -> io::Result<u64>;

    /// Returns whether the file is empty.
    ///
    /// # Errors
    /// Same as [`DiskFile::len`].
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Reads exactly `into.len()` bytes at `offset`.
    ///
    /// # Errors
    /// [`ErrorKind::UnexpectedEof`] if the read extends past the end of the file, or any OS error.
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()>;

    /// Writes all of `bytes` at `offset`. Durable only after [`DiskFile::sync`].
    ///
    /// # Errors
    /// Any OS error. An unknown number of bytes may have been written.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Truncates or extends the file. New bytes read as zero.
    ///
    /// # Errors
    /// Any OS error. The file may have grown by any part of the difference.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Returns whether overwriting this file needs free space, whereas a new file would be
    /// overwritten in place.
    fn is_needlessly_copied(&self) -> bool {
        false
    }

    /// Makes all earlier writes and the file size durable (`fdatasync`).
    ///
    /// # Errors
    /// Any OS error. Writes since the last successful sync may or may not be durable. A successful
    /// retry proves nothing, because the kernel may have discarded the dirty pages.
    fn sync(&self) -> io::Result<()>;
}

/// A flat directory of files. Each file name is a single path component.
pub trait Disk: Send + Sync + Debug {
    /// Opens an existing regular file for reading and writing.
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`], or any other OS error. Symbolic links are rejected.
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;

    /// Creates a new file. Its directory entry is durable only after [`Disk::sync_dir`].
    ///
    /// # Errors
    /// [`ErrorKind::AlreadyExists`], or any other OS error.
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;

    /// Renames a file, replacing `to` if it exists. Durable only after [`Disk::sync_dir`].
    ///
    /// # Errors
    /// Any OS error.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file. Durable only after [`Disk::sync_dir`].
    ///
    /// # Errors
    /// Any OS error.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Returns the names of the directory's entries, sorted.
    ///
    /// # Errors
    /// Any OS error.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Makes earlier file creations, renames and removals durable.
    ///
    /// # Errors
    /// Any OS error.
    fn sync_dir(&self) -> io::Result<()>;

    /// Returns the space available on the directory's file system, in bytes.
    ///
    /// # Errors
    /// Any OS error.
    fn free_bytes(&self) -> io::Result<u64>;

    /// Returns the directory's path, for use in messages.
    fn path(&self) -> &Path;
}

/// Atomically creates or replaces a file. After a crash at any point, the file has either its old
/// or its new content.
///
/// # Errors
/// Any OS error.
pub fn replace(disk: &dyn Disk, name: &str, bytes: &[u8]) -> io::Result<()> {
    let temporary = format!("{name}.new");
    match disk.remove(&temporary) {
        Err(e) if e.kind() != ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    let file = disk.create(&temporary)?;
    file.write_at(0, bytes)?;
    file.sync()?;
    drop(file);
    disk.rename(&temporary, name)?;
    disk.sync_dir()
}

/// Reads a whole file of at most `cap` bytes. A larger file is rejected without being read.
///
/// # Errors
/// [`ErrorKind::FileTooLarge`], or any OS error.
pub fn read_all(disk: &dyn Disk, name: &str, cap: u64) -> io::Result<Vec<u8>> {
    let file = disk.open(name)?;
    let len = file.len()?;
    if len > cap {
        return Err(io::Error::new(
            ErrorKind::FileTooLarge,
            format!("file size of {len} bytes exceeds the limit of {cap}"),
        ));
    }
    let mut bytes = vec![0; len as usize];
    file.read_at(0, &mut bytes)?;
    Ok(bytes)
}

/// A [`Disk`] backed by a real directory. Files are opened relative to the directory descriptor,
/// with mode 0600 and close-on-exec, and without following symbolic links. The files never use
/// descriptors 0 to 2 (standard input, output and error), which belong to the host.
#[derive(Debug)]
pub struct OsDisk {
    dir: Descriptor,
    path: PathBuf,
}

impl OsDisk {
    /// Opens an existing directory.
    ///
    /// # Errors
    /// Any OS error. A symbolic link is rejected.
    pub fn open(path: &Path) -> io::Result<OsDisk> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let dir = move_above_stdio(rustix::fs::openat(CWD, path, flags, Mode::empty())?)?;
        Ok(OsDisk { dir: Descriptor::new(File::from(dir))?, path: path.to_owned() })
    }

    /// Returns the directory's file handle.
    ///
    /// # Errors
    /// Same as [`Descriptor::get`].
    pub fn dir(&self) -> io::Result<&File> {
        self.dir.get()
    }

    /// Opens or creates a lock file. The caller takes the lock.
    ///
    /// # Errors
    /// Any OS error.
    pub fn lock_file(&self, name: &str) -> io::Result<File> {
        self.file(name, OFlags::CREATE)
    }

    pub(super) fn file(&self, name: &str, flags: OFlags) -> io::Result<File> {
        if name.contains('/') {
            return Err(io::Error::new(ErrorKind::InvalidInput, "file name contains a slash"));
        }
        let flags = flags | OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::NONBLOCK;
        let file = rustix::fs::openat(self.dir()?, name, flags, Mode::RUSR | Mode::WUSR)?;
        let file = File::from(move_above_stdio(file)?);
        if !file.metadata()?.is_file() {
            return Err(io::Error::new(ErrorKind::InvalidInput, "not a regular file"));
        }
        Ok(file)
    }
}

impl Disk for OsDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(OsFile(Descriptor::new(self.file(name, OFlags::empty())?)?)))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.file(name, OFlags::CREATE | OFlags::EXCL)?;
        // The log relies on overwriting its segments even if the disk is full.
        platform::disable_copy_on_write(&file);
        Ok(Arc::new(OsFile(Descriptor::new(file)?)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let dir = self.dir()?;
        Ok(rustix::fs::renameat(dir, from, dir, to)?)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        Ok(rustix::fs::unlinkat(self.dir()?, name, AtFlags::empty())?)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.path)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort();
        Ok(names)
    }

    fn sync_dir(&self) -> io::Result<()> {
        assert_may_sync();
        self.dir()?.sync_all()
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let stats = rustix::fs::fstatvfs(self.dir()?)?;
        Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
    }

    fn path(&self) -> &Path {
        &self.path
    }
}

#[derive(Debug)]
struct OsFile(Descriptor);

impl DiskFile for OsFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.get()?.metadata()?.len())
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.0.get()?.read_exact_at(into, offset)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.get()?.write_all_at(bytes, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let file = self.0.get()?;
        let old = file.metadata()?.len();
        // Preallocate the blocks, so that a full disk is reported now and not by a later write.
        if len > old && platform::preallocate(file, old..len)? {
            return Ok(());
        }
        file.set_len(len)
    }

    fn is_needlessly_copied(&self) -> bool {
        self.0.get().is_ok_and(platform::has_optional_copy_on_write)
    }

    fn sync(&self) -> io::Result<()> {
        assert_may_sync();
        self.0.get_linked()?.sync_data()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::base::testing::holds_in_child;
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::{PermissionsExt, symlink};

    #[test]
    fn files_are_private_and_symlinks_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let disk = OsDisk::open(dir.path()).unwrap();
        disk.create("a").unwrap().write_at(3, b"x").unwrap();
        let mode = std::fs::metadata(dir.path().join("a")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(disk.create("a").unwrap_err().kind(), ErrorKind::AlreadyExists);
        symlink(dir.path().join("a"), dir.path().join("b")).unwrap();
        assert_eq!(disk.open("b").unwrap_err().raw_os_error(), Some(libc::ELOOP));
        std::fs::create_dir(dir.path().join("c")).unwrap();
        assert!(disk.open("c").is_err());
        assert!(disk.open("../a").is_err());
        assert_eq!(disk.list().unwrap(), ["a", "b", "c"]);
        assert!(disk.free_bytes().unwrap() > 0);
    }

    #[test]
    fn replace_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let disk = OsDisk::open(dir.path()).unwrap();
        disk.create("n.new").unwrap();
        replace(&disk, "n", b"first").unwrap();
        replace(&disk, "n", b"second").unwrap();
        assert_eq!(read_all(&disk, "n", 6).unwrap(), b"second");
        assert_eq!(read_all(&disk, "n", 5).unwrap_err().kind(), ErrorKind::FileTooLarge);
        assert_eq!(disk.list().unwrap(), ["n"]);
    }

    #[test]
    #[expect(unsafe_code, reason = "no safe call closes a descriptor that nothing owns")]
    fn standard_descriptors_are_never_used() {
        // Use a child process, so that the test process keeps its own descriptors.
        let dir = tempfile::tempdir().unwrap();
        assert!(holds_in_child(|| {
            // SAFETY: closes the child's own standard input.
            unsafe { libc::close(0) };
            let disk = OsDisk::open(dir.path()).unwrap();
            disk.dir().unwrap().as_raw_fd() > 2 && File::open(dir.path()).unwrap().as_raw_fd() == 0
        }));
    }
}
