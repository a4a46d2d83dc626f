//! Snapshots that clients are downloading.
//!
//! A snapshot may be larger than a message, so the client requests one chunk at a time. The member
//! keeps the remaining chunks until the client has received them or its connection closes.

use std::collections::{HashMap, VecDeque};
use std::sync::Mutex;

use super::access::command_source;
use crate::base::Result;
use crate::base::sync::lock;
use crate::client::SNAPSHOT_CHUNK_BYTES;
use crate::consensus::ConsensusHandle;
use crate::net::Connection;

/// The remaining parts of each connection's snapshot, by connection ID.
#[derive(Default)]
pub(super) struct ClientSnapshots(Mutex<HashMap<u64, VecDeque<Vec<u8>>>>);

impl ClientSnapshots {
    /// Builds a snapshot for a connection, and discards the connection's earlier snapshot, if any.
    pub async fn start(&self, to: &Connection, member: &ConsensusHandle) -> Result<()> {
        let parts = member.export_snapshot(command_source(to)).await?;
        // Check that the connection is open while holding the mutex, so that `closed` cannot run
        // between the check and the insertion.
        let mut downloads = lock(&self.0);
        if to.is_open() {
            downloads.insert(to.id(), parts.into());
        }
        Ok(())
    }

    /// Returns the next chunk of a connection's snapshot, or an empty chunk when the download is
    /// complete.
    pub fn next_chunk(&self, to: &Connection) -> Vec<u8> {
        let (mut downloads, mut chunk) = (lock(&self.0), Vec::new());
        let Some(parts) = downloads.get_mut(&to.id()) else { return chunk };
        while chunk.len() < SNAPSHOT_CHUNK_BYTES
            && let Some(part) = parts.front_mut()
        {
            let length = part.len().min(SNAPSHOT_CHUNK_BYTES - chunk.len());
            chunk.extend(part.drain(..length));
            if part.is_empty() {
                parts.pop_front();
            }
        }
        chunk
    }

    pub fn closed(&self, connection: &Connection) {
        lock(&self.0).remove(&connection.id());
    }
}
