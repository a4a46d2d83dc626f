//! [`DiskOverlay`]: an in-memory copy-on-write layer over a directory. It lets the normal code
//! paths open a stopped node's files without modifying them.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::{Arc, Mutex};

use super::disk::{Disk, DiskFile};
use super::lock;
use crate::base::CollectTree;

/// Copy-on-write granularity, in bytes.
const PAGE: usize = 4096;

/// Files by name. `None` means that the underlying file has not been opened yet.
type OverlayNames = BTreeMap<String, Option<Arc<OverlayFile>>>;

/// A copy-on-write view of a directory. Changes are discarded on drop.
#[derive(Debug)]
pub struct DiskOverlay {
    base: Arc<dyn Disk>,
    names: Mutex<OverlayNames>,
}

impl DiskOverlay {
    /// Creates an overlay of the files currently in `base`.
    ///
    /// # Errors
    /// Any OS error from listing the directory.
    pub fn new(base: Arc<dyn Disk>) -> io::Result<DiskOverlay> {
        let names = base.list()?.into_iter().map(|name| (name, None)).collect_tree();
        Ok(DiskOverlay { base, names: Mutex::new(names) })
    }

    fn file(&self, names: &mut OverlayNames, name: &str) -> io::Result<Arc<OverlayFile>> {
        let Some(entry) = names.get_mut(name) else {
            return Err(io::Error::new(ErrorKind::NotFound, format!("{name}: no such file")));
        };
        if let Some(file) = entry {
            return Ok(file.clone());
        }
        let base = self.base.open(name)?;
        let length = base.len()?;
        let content = OverlayContent { length, base_len: length, pages: BTreeMap::new() };
        let file = Arc::new(OverlayFile { base: Some(base), content: Mutex::new(content) });
        Ok(entry.insert(file).clone())
    }
}

impl Disk for DiskOverlay {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.file(&mut lock(&self.names), name)?)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut names = lock(&self.names);
        if names.contains_key(name) {
            return Err(io::Error::new(
                ErrorKind::AlreadyExists,
                format!("{name}: already exists"),
            ));
        }
        let file = Arc::new(OverlayFile { base: None, content: Mutex::default() });
        names.insert(name.to_owned(), Some(file.clone()));
        Ok(file)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut names = lock(&self.names);
        let file = self.file(&mut names, from)?;
        names.remove(from);
        names.insert(to.to_owned(), Some(file));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        match lock(&self.names).remove(name) {
            Some(_) => Ok(()),
            None => Err(io::Error::new(ErrorKind::NotFound, format!("{name}: no such file"))),
        }
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(lock(&self.names).keys().cloned().collect())
    }

    fn sync_dir(&self) -> io::Result<()> {
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.base.free_bytes()
    }

    fn path(&self) -> &Path {
        self.base.path()
    }
}

#[derive(Debug, Default)]
struct OverlayContent {
    length: u64,
    /// Length of the prefix of the underlying file that is still visible after truncations.
    base_len: u64,
    /// Modified pages, by page number.
    pages: BTreeMap<u64, Box<[u8; PAGE]>>,
}

#[derive(Debug)]
struct OverlayFile {
    /// `None` for a file that was created in the overlay.
    base: Option<Arc<dyn DiskFile>>,
    content: Mutex<OverlayContent>,
}

impl OverlayFile {
    /// Reads the underlying file at `offset`. Bytes at or beyond `base_len` read as zero.
    fn read_base(&self, base_len: u64, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let visible = base_len.saturating_sub(offset).min(into.len() as u64) as usize;
        let (from_base, rest) = into.split_at_mut(visible);
        rest.fill(0);
        match &self.base {
            Some(base) if !from_base.is_empty() => base.read_at(offset, from_base),
            _ => Ok(()),
        }
    }
}

/// Returns the page number of `offset`, the offset within that page, and the bytes left in it.
fn page_position(offset: u64) -> (u64, usize, usize) {
    let within = (offset % PAGE as u64) as usize;
    (offset / PAGE as u64, within, PAGE - within)
}

impl DiskFile for OverlayFile {
    fn len(&self) -> io::Result<u64> {
        Ok(lock(&self.content).length)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let content = lock(&self.content);
        if offset.saturating_add(into.len() as u64) > content.length {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let mut done = 0;
        while done < into.len() {
            let at = offset + done as u64;
            let (page, within, left) = page_position(at);
            let end = into.len().min(done + left);
            let piece = &mut into[done..end];
            match content.pages.get(&page) {
                Some(bytes) => piece.copy_from_slice(&bytes[within..within + piece.len()]),
                None => self.read_base(content.base_len, at, piece)?,
            }
            done = end;
        }
        Ok(())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut content = lock(&self.content);
        let mut done = 0;
        while done < bytes.len() {
            let (page, within, left) = page_position(offset + done as u64);
            let piece = &bytes[done..bytes.len().min(done + left)];
            if !content.pages.contains_key(&page) {
                let mut fresh = Box::new([0; PAGE]);
                self.read_base(content.base_len, page * PAGE as u64, &mut fresh[..])?;
                content.pages.insert(page, fresh);
            }
            if let Some(changed) = content.pages.get_mut(&page) {
                changed[within..within + piece.len()].copy_from_slice(piece);
            }
            done += piece.len();
        }
        content.length = content.length.max(offset + bytes.len() as u64);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut content = lock(&self.content);
        if len < content.length {
            let (page, within, _) = page_position(len);
            drop(content.pages.split_off(&(page + u64::from(within != 0))));
            if let Some(last) = content.pages.get_mut(&page) {
                last[within..].fill(0);
            }
        }
        content.base_len = content.base_len.min(len);
        content.length = len;
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::base::{Rng, SeededRng};
    use crate::store::crash_disk::CrashDisk;

    #[test]
    fn reads_see_writes_and_the_base_is_unchanged() {
        let mut rng = SeededRng::new(1);
        for _ in 0..50 {
            let disk = CrashDisk::new(1);
            let mut expected: Vec<u8> = (0..rng.below(20_000)).map(|n| n as u8 | 1).collect();
            disk.put("f", &expected);
            let (before, ops) = (disk.content("f"), disk.ops());
            let overlay = DiskOverlay::new(Arc::new(disk.clone())).unwrap();
            let file = overlay.open("f").unwrap();
            for step in 0..40u8 {
                let at = rng.below(24_000) as usize;
                if rng.below(4) == 0 {
                    file.set_len(at as u64).unwrap();
                    expected.resize(at, 0);
                } else {
                    let bytes = vec![step | 1; rng.below(9_000) as usize];
                    file.write_at(at as u64, &bytes).unwrap();
                    expected.resize(expected.len().max(at + bytes.len()), 0);
                    expected[at..at + bytes.len()].copy_from_slice(&bytes);
                }
                let mut actual = vec![9; expected.len()];
                file.read_at(0, &mut actual).unwrap();
                assert!(actual == expected, "after step {step}");
                assert!(file.read_at(1, &mut actual).is_err() || actual.is_empty());
            }
            assert_eq!((disk.content("f"), disk.ops()), (before, ops));
        }
    }

    #[test]
    fn directory_changes_stay_in_the_overlay() {
        let disk = CrashDisk::new(1);
        disk.put("a", b"1");
        disk.put("b", b"2");
        let overlay = DiskOverlay::new(Arc::new(disk.clone())).unwrap();
        overlay.rename("a", "b").unwrap();
        assert!(overlay.create("b").is_err() && overlay.open("a").is_err());
        overlay.create("c").unwrap().write_at(0, b"3").unwrap();
        overlay.remove("c").unwrap();
        assert!(overlay.remove("c").is_err());
        let mut actual = [0];
        overlay.open("b").unwrap().read_at(0, &mut actual).unwrap();
        assert_eq!((overlay.list().unwrap(), actual), (vec!["b".to_owned()], *b"1"));
        assert_eq!(disk.list().unwrap(), ["a", "b"]);
    }
}
