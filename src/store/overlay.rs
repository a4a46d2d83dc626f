//! [`DiskOverlay`]: an in-memory copy-on-write layer over a directory. It lets the normal code
//! paths open a stopped node's files without modifying them.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::{Arc, Mutex};

use super::disk::{Disk, DiskFile};
use super::lock;

/// Copy-on-write granularity, in bytes.
const PAGE: usize = 4096;

/// Files by name. `None` means that the underlying file has not been opened yet.
type OverlayNames = BTreeMap<String, Option<Arc<OverlayFile>>>;

/// A copy-on-write view of a directory. Changes are discarded on drop.
#[derive(Debug)]
pub struct DiskOverlay {
    below: Arc<dyn Disk>,
    names: Mutex<OverlayNames>,
}

impl DiskOverlay {
    /// Creates an overlay of the files currently in `below`.
    ///
    /// # Errors
    /// Any OS error from listing the directory.
    pub fn new(below: Arc<dyn Disk>) -> io::Result<DiskOverlay> {
        let names = below.list()?.into_iter().map(|name| (name, None)).collect();
        Ok(DiskOverlay { below, names: Mutex::new(names) })
    }

    fn file(&self, names: &mut OverlayNames, name: &str) -> io::Result<Arc<OverlayFile>> {
        let Some(known) = names.get_mut(name) else {
            return Err(io::Error::new(ErrorKind::NotFound, format!("{name}: no such file")));
        };
        if let Some(file) = known {
            return Ok(file.clone());
        }
        let below = self.below.open(name)?;
        let length = below.len()?;
        let content = OverlayContent { length, kept: length, pages: BTreeMap::new() };
        let file = Arc::new(OverlayFile { below: Some(below), content: Mutex::new(content) });
        Ok(known.insert(file).clone())
    }
}

impl Disk for DiskOverlay {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.file(&mut lock(&self.names), name)?)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let mut names = lock(&self.names);
        if names.contains_key(name) {
            return Err(io::Error::new(ErrorKind::AlreadyExists, format!("{name}: already exists")));
        }
        let file = Arc::new(OverlayFile { below: None, content: Mutex::default() });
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
        self.below.free_bytes()
    }

    fn path(&self) -> &Path {
        self.below.path()
    }
}

#[derive(Debug, Default)]
struct OverlayContent {
    length: u64,
    /// Length of the prefix of the underlying file that is still visible after truncations.
    kept: u64,
    /// Modified pages, by page number.
    pages: BTreeMap<u64, Box<[u8; PAGE]>>,
}

#[derive(Debug)]
struct OverlayFile {
    /// `None` for a file that was created in the overlay.
    below: Option<Arc<dyn DiskFile>>,
    content: Mutex<OverlayContent>,
}

impl OverlayFile {
    /// Reads the underlying file at `offset`. Bytes at or beyond `kept` read as zero.
    fn read_below(&self, kept: u64, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let there = kept.saturating_sub(offset).min(into.len() as u64) as usize;
        let (known, rest) = into.split_at_mut(there);
        rest.fill(0);
        match &self.below {
            Some(below) if !known.is_empty() => below.read_at(offset, known),
            _ => Ok(()),
        }
    }
}

/// Returns the page number of `offset`, the offset within that page, and the bytes left in it.
fn place(offset: u64) -> (u64, usize, usize) {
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
            let (page, within, left) = place(at);
            let end = into.len().min(done + left);
            let piece = &mut into[done..end];
            match content.pages.get(&page) {
                Some(bytes) => piece.copy_from_slice(&bytes[within..within + piece.len()]),
                None => self.read_below(content.kept, at, piece)?,
            }
            done = end;
        }
        Ok(())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut content = lock(&self.content);
        let mut done = 0;
        while done < bytes.len() {
            let (page, within, left) = place(offset + done as u64);
            let piece = &bytes[done..bytes.len().min(done + left)];
            if !content.pages.contains_key(&page) {
                let mut fresh = Box::new([0; PAGE]);
                self.read_below(content.kept, page * PAGE as u64, &mut fresh[..])?;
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
            let (page, within, _) = place(len);
            drop(content.pages.split_off(&(page + u64::from(within != 0))));
            if let Some(last) = content.pages.get_mut(&page) {
                last[within..].fill(0);
            }
        }
        content.kept = content.kept.min(len);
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
    fn it_reads_as_it_was_written_and_nothing_below_changes() {
        let mut rng = SeededRng::new(1);
        for _ in 0..50 {
            let disk = CrashDisk::new(1);
            let mut wanted: Vec<u8> = (0..rng.below(20_000)).map(|n| n as u8 | 1).collect();
            disk.put("f", &wanted);
            let (before, ops) = (disk.content("f"), disk.ops());
            let overlay = DiskOverlay::new(Arc::new(disk.clone())).unwrap();
            let file = overlay.open("f").unwrap();
            for step in 0..40u8 {
                let at = rng.below(24_000) as usize;
                if rng.below(4) == 0 {
                    file.set_len(at as u64).unwrap();
                    wanted.resize(at, 0);
                } else {
                    let bytes = vec![step | 1; rng.below(9_000) as usize];
                    file.write_at(at as u64, &bytes).unwrap();
                    wanted.resize(wanted.len().max(at + bytes.len()), 0);
                    wanted[at..at + bytes.len()].copy_from_slice(&bytes);
                }
                let mut found = vec![9; wanted.len()];
                file.read_at(0, &mut found).unwrap();
                assert!(found == wanted, "after step {step}");
                assert!(file.read_at(1, &mut found).is_err() || found.is_empty());
            }
            assert_eq!((disk.content("f"), disk.ops()), (before, ops));
        }
    }

    #[test]
    fn names_change_only_here() {
        let disk = CrashDisk::new(1);
        disk.put("a", b"1");
        disk.put("b", b"2");
        let overlay = DiskOverlay::new(Arc::new(disk.clone())).unwrap();
        overlay.rename("a", "b").unwrap();
        assert!(overlay.create("b").is_err() && overlay.open("a").is_err());
        overlay.create("c").unwrap().write_at(0, b"3").unwrap();
        overlay.remove("c").unwrap();
        assert!(overlay.remove("c").is_err());
        let mut found = [0];
        overlay.open("b").unwrap().read_at(0, &mut found).unwrap();
        assert_eq!((overlay.list().unwrap(), found), (vec!["b".to_owned()], *b"1"));
        assert_eq!(disk.list().unwrap(), ["a", "b"]);
    }
}
