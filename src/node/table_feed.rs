//! Keeps a node's local copy of the replication table current by reading the changes.

use crate::base::change_feed::FeedReadyCallback;
use crate::base::{Error, Result, Status};
use crate::engine::{Engine, KeyWatch, LedgerReader};
use crate::ledger::queries::{ProgressOf, RouteChanges, TableChangesAfter};
use crate::ledger::replication::{GroupId, ProgressPage, REPORTS_MAX, TablePage, TableRow};
use crate::ledger::{HolderChange, KeyPattern};

/// Delay before a failed watch is reopened.
const REOPEN_DELAY_US: u64 = 1_000_000;

/// Reports the changes to one lock, or to all locks with a prefix. It uses a ledger watch, and
/// reopens the watch after a failure.
pub(crate) struct LockFeed {
    pattern: KeyPattern,
    /// Called when there are changes.
    ready: FeedReadyCallback,
    watch: Option<KeyWatch>,
    /// Earliest time at which the watch may be reopened.
    retry_us: u64,
}

impl LockFeed {
    pub(crate) fn new(pattern: KeyPattern, ready: FeedReadyCallback) -> LockFeed {
        LockFeed { pattern, ready, watch: None, retry_us: 0 }
    }

    /// Creates a feed that never reports a change.
    #[cfg(test)]
    pub(crate) fn disconnected() -> Result<LockFeed> {
        let nothing = crate::base::Key::new(b"nothing")?;
        Ok(LockFeed::new(KeyPattern::Key(nothing), std::sync::Arc::new(|| {})))
    }

    /// Returns the changes since the last call. Returns `None` if some changes may have been
    /// missed, in which case the caller must reread the locks.
    pub(crate) fn take(&mut self, engine: &Engine, now_us: u64) -> Option<Vec<HolderChange>> {
        let watch = match &self.watch {
            Some(watch) => watch,
            None if now_us < self.retry_us => return None,
            None => {
                self.retry_us = now_us + REOPEN_DELAY_US;
                match self.open(engine) {
                    Ok(watch) => self.watch.insert(watch),
                    Err(error) => {
                        tracing::debug!(%error, "cannot open a ledger watch");
                        return None;
                    }
                }
            }
        };
        let mut changes = Vec::new();
        loop {
            match watch.try_next() {
                Ok(Some(change)) => changes.push(change),
                Ok(None) => return Some(changes),
                Err(error) => {
                    tracing::debug!(%error, "a ledger watch failed");
                    (self.watch, self.retry_us) = (None, now_us + REOPEN_DELAY_US);
                    return None;
                }
            }
        }
    }

    fn open(&self, engine: &Engine) -> Result<KeyWatch> {
        let watch = match engine.watch_async(self.pattern.clone())? {
            Some(watch) => watch,
            None => engine.watch(self.pattern.clone())?,
        };
        watch.on_ready(self.ready.clone());
        Ok(watch)
    }
}

/// An update to a copy of the replication table.
pub(crate) enum TableUpdate<C> {
    /// The rows that have changed.
    Changes(TablePage),
    /// A full copy, because there were too many changes. The page has the revision but no rows.
    Copy(C, TablePage),
}

/// Reads the changes after revision `rev`. If a full copy is needed, `put` inserts each row.
///
/// # Errors
/// Any engine error; [`Status::Unavailable`] if the table changes faster than it can be read.
pub(crate) fn read_table<C: Default>(
    ledger: &impl LedgerReader,
    rev: u64,
    put: impl Fn(&mut C, TableRow),
) -> Result<TableUpdate<C>> {
    if let Some(page) = ledger.read(RouteChanges(rev))? {
        return Ok(TableUpdate::Changes(page));
    }
    // There are too many changes, so read the whole table page by page. The table can change
    // between pages. To make the copy consistent, finally apply all changes that were made since
    // the first page was read.
    let mut copy = C::default();
    let mut page = ledger.read(TableChangesAfter(None))?;
    let since = page.rev;
    loop {
        page.rows.into_iter().for_each(|row| put(&mut copy, row));
        if page.next.is_none() {
            break;
        }
        page = ledger.read(TableChangesAfter(page.next))?;
    }
    let Some(mut page) = ledger.read(RouteChanges(since))? else {
        return Err(Error::new(
            Status::Unavailable,
            "cannot read the replication table: it changes faster than it can be read; retry",
        ));
    };
    std::mem::take(&mut page.rows).into_iter().for_each(|row| put(&mut copy, row));
    Ok(TableUpdate::Copy(copy, page))
}

/// Reads the reported positions of the groups with these IDs. If that takes several queries, the
/// result carries the table revision of the first query.
///
/// # Errors
/// Any engine error.
pub(crate) fn read_progress(
    ledger: &impl LedgerReader,
    groups: &[GroupId],
) -> Result<ProgressPage> {
    let mut groups = groups.to_vec();
    groups.sort_unstable();
    let mut all: Option<ProgressPage> = None;
    for groups in groups.chunks(REPORTS_MAX) {
        let page = ledger.read(ProgressOf(groups.to_vec()))?;
        match &mut all {
            Some(all) => all.groups.extend(page.groups),
            None => all = Some(page),
        }
    }
    Ok(all.unwrap_or_default())
}
