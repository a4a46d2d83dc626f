//! Fencing tokens that keep increasing after etcd has lost its data.
//!
//! # Problem
//! Tokens come from etcd's revision, which falls when etcd is rebuilt or restored from a backup. A
//! running node rejects a token that has not increased, so it could never hold its locks again.
//!
//! # Algorithm
//! A token is the create revision of a queue key plus an *offset*. The current offset is in the key
//! `{prefix}@offset`, and is 0 if that key is absent. A queue key is created only if its creator
//! knows the current offset, and has that offset in its name. A node that draws a token no higher
//! than one that it has already seen raises the offset, and queues again. As in the restore of a
//! Tenure cluster, the new offset is the Unix time in microseconds. It therefore also exceeds the
//! lost tokens that this node has not seen.
//!
//! # Why it is safe
//! Neither the offset nor the revision falls within one history of etcd, so tokens increase in the
//! order of the queue keys. Raising the offset does not change the token of an existing key.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::client::EtcdClient;
use super::rpc::{Compare, KeyValue, PutRequest, RangeRequest, RequestOp, TxnRequest};
use crate::base::{Clock as _, Error, Result, Status, SystemClock};

/// Returns the name of a queue key, without the queue's prefix.
pub(super) fn queue_name(lease: i64, offset: u64) -> String {
    if offset == 0 { format!("{lease:016x}") } else { format!("{lease:016x}+{offset}") }
}

pub(super) fn token_of(key: &KeyValue) -> u64 {
    let offset = key.key.rsplit(|&byte| byte == b'+').next().and_then(parse_offset);
    u64::try_from(key.create_revision).unwrap_or(0).saturating_add(offset.unwrap_or(0))
}

/// Accepts only the form that this module writes, because etcd compares the offset as text.
fn parse_offset(text: &[u8]) -> Option<u64> {
    let offset: u64 = str::from_utf8(text).ok()?.parse().ok()?;
    (offset > 0 && offset.to_string().as_bytes() == text).then_some(offset)
}

/// What one node knows about the tokens under its prefix.
pub(super) struct TokenHistory {
    offset_key: String,
    /// A guess, which each transaction verifies.
    offset: AtomicU64,
    highest: AtomicU64,
}

impl TokenHistory {
    pub(super) fn new(prefix: &str) -> TokenHistory {
        TokenHistory { offset_key: format!("{prefix}@offset"), offset: 0.into(), highest: 0.into() }
    }

    pub(super) fn offset(&self) -> u64 {
        self.offset.load(Relaxed)
    }

    pub(super) fn highest(&self) -> u64 {
        self.highest.load(Relaxed)
    }

    pub(super) fn observe(&self, key: &KeyValue) {
        self.highest.fetch_max(token_of(key), Relaxed);
    }

    /// Creates a condition that is true if `offset` is the current offset.
    pub(super) fn is_current(&self, offset: u64) -> Compare {
        match offset {
            0 => Compare::created_at(&*self.offset_key, 0),
            _ => Compare::has_value(&*self.offset_key, offset.to_string()),
        }
    }

    pub(super) async fn read_offset(&self, client: &EtcdClient) -> Result<()> {
        let stored = client.send(RangeRequest::key(&*self.offset_key)).await?.kvs.pop();
        let offset = stored.map_or(Some(0), |key| parse_offset(&key.value)).ok_or_else(|| {
            let message = format!("etcd's key {} is not a positive number", self.offset_key);
            Error::new(Status::ServiceFailed, message)
        })?;
        self.offset.store(offset, Relaxed);
        Ok(())
    }

    /// Replaces the offset `outdated`, unless another node has already done so.
    pub(super) async fn raise_offset(&self, client: &EtcdClient, outdated: u64) -> Result<()> {
        let offset = self.highest().max(SystemClock.realtime_ns() / 1000);
        tracing::warn!(offset, "etcd was rebuilt or restored; raising its fencing tokens");
        let put = RequestOp::set(PutRequest::new(&*self.offset_key, offset.to_string()));
        client.send(TxnRequest::when(self.is_current(outdated), [put])).await?;
        self.read_offset(client).await
    }
}
