//! Snapshots that clients are downloading.
//!
//! A snapshot may be larger than a message, so the client requests one chunk at a time. The member
//! keeps the remaining chunks until the client has received them or its connection closes.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::access::command_source;
use crate::base::sync::lock;
use crate::base::{Result, Status, task};
use crate::client::SNAPSHOT_CHUNK_BYTES;
use crate::consensus::ConsensusHandle;
use crate::net::Connection;

/// Maximum number of concurrent downloads. Each holds a copy of the whole ledger.
const DOWNLOADS_MAX: usize = 2;

struct Download {
    parts: VecDeque<Vec<u8>>,
    _slot: OwnedSemaphorePermit,
}

pub(super) struct ClientSnapshots {
    /// By connection ID.
    downloads: Mutex<HashMap<u64, Download>>,
    slots: Arc<Semaphore>,
}

impl Default for ClientSnapshots {
    fn default() -> ClientSnapshots {
        let slots = Arc::new(Semaphore::new(DOWNLOADS_MAX));
        ClientSnapshots { downloads: Mutex::default(), slots }
    }
}

impl ClientSnapshots {
    /// Builds a snapshot for a connection, and discards the connection's earlier snapshot, if any.
    /// Waits while too many others are being downloaded.
    pub async fn start(&self, to: &Connection, member: &ConsensusHandle) -> Result<()> {
        self.discard(to);
        let slot = self.slots.clone().acquire_owned().await.map_err(|_| Status::Closed)?;
        let (member, source) = (member.clone(), command_source(to));
        // A thread builds the snapshot, and continues if the client cancels its request.
        let build = task::spawn(async move {
            let parts = member.export_snapshot(source).await;
            parts.map(|parts| Download { parts: parts.into(), _slot: slot })
        });
        let download = build.await.map_err(|_| Status::Closed)??;
        // Check that the connection is open while holding the mutex, so that it cannot be closed
        // and discarded between the check and the insertion.
        let mut downloads = lock(&self.downloads);
        if to.is_open() {
            downloads.insert(to.id(), download);
        }
        Ok(())
    }

    /// Returns the next chunk of a connection's snapshot, or an empty chunk when the download is
    /// complete.
    pub fn next_chunk(&self, to: &Connection) -> Vec<u8> {
        let (mut downloads, mut chunk) = (lock(&self.downloads), Vec::new());
        let Some(Download { parts, .. }) = downloads.get_mut(&to.id()) else { return chunk };
        while chunk.len() < SNAPSHOT_CHUNK_BYTES
            && let Some(part) = parts.front_mut()
        {
            let length = part.len().min(SNAPSHOT_CHUNK_BYTES - chunk.len());
            chunk.extend(part.drain(..length));
            if part.is_empty() {
                parts.pop_front();
            }
        }
        if parts.is_empty() {
            downloads.remove(&to.id());
        }
        chunk
    }

    pub fn discard(&self, connection: &Connection) {
        lock(&self.downloads).remove(&connection.id());
    }
}
