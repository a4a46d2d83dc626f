//! Downloads a snapshot of the replicated state from one member.

use std::sync::Arc;
use std::time::Duration;

use super::dispatch::RequestDispatcher;
use super::wire::{ClientQuery, ClientQueryResult, ClientRequest};
use crate::base::{Error, Result, Status};
use crate::ledger::Query;
use crate::net::Connection;

/// Timeout of each request. The first request waits until the member has built the snapshot, which
/// takes time in proportion to the size of the ledger.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum number of download attempts. A download restarts from the beginning if the member that
/// serves it fails.
const ATTEMPTS: usize = 3;

impl RequestDispatcher {
    /// Returns the chunks of a snapshot that contains every operation acknowledged before the call.
    pub async fn download_snapshot(self: Arc<RequestDispatcher>) -> Result<Vec<Vec<u8>>> {
        let mut attempt = 1;
        loop {
            // A linearizable read selects a member that can reach a quorum.
            let read = ClientRequest::Query(ClientQuery::Ledger(Query::Counts));
            let (member, _) = self.clone().find_responder(read).await?;
            match self.download_from(&member).await {
                Err(error) if error.status() == Status::Unavailable && attempt < ATTEMPTS => {}
                result => return result,
            }
            attempt += 1;
        }
    }

    async fn download_from(&self, member: &Connection) -> Result<Vec<Vec<u8>>> {
        let mut chunks = Vec::new();
        loop {
            let request = ClientRequest::SnapshotChunk { is_first: chunks.is_empty() };
            match self.send(member, &request, CHUNK_TIMEOUT).await?.query_result {
                Some(ClientQueryResult::SnapshotChunk(chunk)) if chunk.is_empty() => {
                    return Ok(chunks);
                }
                Some(ClientQueryResult::SnapshotChunk(chunk)) => chunks.push(chunk),
                _ => {
                    let reason = "the member's response has no snapshot chunk";
                    return Err(Error::new(Status::Internal, reason));
                }
            }
        }
    }
}
