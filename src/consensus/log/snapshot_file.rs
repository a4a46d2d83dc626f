//! [`SnapshotFile`]: a backup of the replicated state, from which a new cluster can be restored.
//!
//! ```text
//! magic (8 bytes) | file header | snapshot parts | SHA-256 digest of the preceding bytes
//! ```
//! The file header and each part are envelopes: encoded values with a length prefix (see
//! `base::codec`). The parts have the same format as the parts of a Raft snapshot.
//!
//! A member builds the parts after a linearizable read, so the parts contain every operation that
//! was acknowledged before the snapshot was requested. A worker thread builds a separate copy of
//! the state by replaying the log on top of the stored snapshot. The member therefore never holds
//! the mutex of its applied state for long.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::Read;
use std::sync::Arc;

use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};

use super::encoding::{LoggedMembership, RaftPosition};
use super::snapshot;
use crate::base::codec::{self, Decode, Encode, EnvelopeKind};
use crate::base::{CollectTree, Error, Result, Status};
use crate::consensus::change::ReplicatedState;
use crate::consensus::core::MemberCore;
use crate::consensus::members::recovery::{check_known_token, start_incarnation};
use crate::consensus::migration::{load_snapshot, unknown_format};
use crate::consensus::node::linearize;
use crate::consensus::state_machine::StateMachineContext;
use crate::consensus::types::{MemberIdentity, StoredMembership};
use crate::ledger::{LedgerSummary, Params};
use crate::store::StateStore;

const MAGIC: &[u8; 8] = b"TENURE\0S";
/// Maximum size of the file header, in bytes.
const FILE_HEADER_CAP: usize = 4_096;

#[derive(Debug, Encode, Decode)]
struct FileHeader {
    cluster: String,
    /// When the snapshot was requested, in Unix µs.
    saved_us: u64,
}

/// A snapshot file whose checksums have been verified.
#[derive(Debug)]
pub struct SnapshotFile {
    header: FileHeader,
    last: RaftPosition,
    membership: StoredMembership,
    state: ReplicatedState,
    size: usize,
    digest: [u8; SHA256_OUTPUT_LEN],
}

/// Description of a [`SnapshotFile`].
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct SnapshotStatus {
    /// Name of the cluster.
    pub cluster: String,
    /// Cluster incarnation in hexadecimal. It distinguishes clusters of the same name.
    pub incarnation: String,
    /// When the snapshot was saved, in Unix ms.
    pub saved_ms: u64,
    /// Term of the last log entry that the snapshot contains.
    pub term: u64,
    /// Index of that entry.
    pub index: u64,
    /// Addresses of the members, by name.
    pub members: BTreeMap<String, String>,
    /// Longest session TTL, in ms.
    pub longest_lease_ms: u64,
    /// Size of the file, in bytes.
    pub bytes: usize,
    /// The file's checksum in hexadecimal.
    pub checksum: String,
    /// Contents of the ledger.
    #[serde(flatten)]
    pub ledger: LedgerSummary,
}

impl SnapshotFile {
    /// Builds a file from the output of [`export`].
    pub(crate) fn encode(cluster: &str, saved_us: u64, parts: &[Vec<u8>]) -> Result<Vec<u8>> {
        let mut bytes = MAGIC.to_vec();
        let header = FileHeader { cluster: cluster.to_owned(), saved_us };
        codec::encode_into(EnvelopeKind::Meta, &header, &mut bytes)?;
        parts.iter().for_each(|part| bytes.extend_from_slice(part));
        let checksum = digest(&SHA256, &bytes);
        bytes.extend_from_slice(checksum.as_ref());
        Ok(bytes)
    }

    /// Reads and verifies a file. Errors refer to it as `name`.
    ///
    /// # Errors
    /// [`Status::Io`], and the errors of [`SnapshotFile::decode`].
    pub fn read(file: impl Read, name: impl Display) -> Result<SnapshotFile> {
        let action = format!("cannot read a snapshot from {name}");
        let bytes = read_if_snapshot(file).map_err(|cause| Error::io(&action, &cause))?;
        SnapshotFile::decode(&bytes)
            .map_err(|cause| Error::new(cause.status(), format!("{action}: {}", cause.message())))
    }

    /// Verifies the contents of a file, and loads the ledger from them.
    ///
    /// # Errors
    /// [`Status::DataForeign`] if the bytes are not a snapshot file, [`Status::DataCorrupt`] if the
    /// file is damaged or truncated, and [`Status::DataVersion`] if this release does not know its
    /// format.
    pub fn decode(bytes: &[u8]) -> Result<SnapshotFile> {
        let (body, digest) = verify(bytes)?;
        // The digest is valid, so whatever does not decode has another format.
        let (header, first_part, ledger_parts) = split(body).ok_or_else(unknown_format)?;
        let (cluster, state, _) = load_snapshot(first_part, ledger_parts)?;
        let (last, membership) = (cluster.last, cluster.membership.try_into()?);
        Ok(SnapshotFile { header, last, membership, state, size: bytes.len(), digest })
    }

    /// Describes the file.
    pub fn status(&self) -> SnapshotStatus {
        let members = self.membership.membership().nodes();
        SnapshotStatus {
            cluster: self.header.cluster.clone(),
            incarnation: format!("{:032x}", self.state.roster.incarnation()),
            saved_ms: self.header.saved_us / 1_000,
            term: self.last.term,
            index: self.last.index,
            members: members.map(|(_, m)| (m.name.clone(), m.address.clone())).collect_tree(),
            longest_lease_ms: self.state.ledger.longest_lease_ms(),
            bytes: self.size,
            checksum: self.digest.iter().map(|byte| format!("{byte:02x}")).collect(),
            ledger: self.state.ledger.summary(),
        }
    }

    /// Checks that a restore at `now_us` (Unix µs) can choose fencing tokens above all earlier
    /// tokens. `known_token` is the highest token known to have been issued, or 0. A restore
    /// advances the token counter by at least one for each microsecond since the snapshot was
    /// saved, and also past `known_token`. The check fails if neither bound is usable: `now_us` is
    /// not after the time of the save, and `known_token` is 0.
    pub(crate) fn check_restore(&self, known_token: u64, now_us: u64) -> Result<()> {
        check_known_token(known_token)?;
        if now_us > self.header.saved_us || known_token != 0 {
            return Ok(());
        }
        let behind_s = (self.header.saved_us - now_us).div_ceil(1_000_000);
        Err(Error::new(
            Status::Unsafe,
            format!(
                "cannot restore the snapshot: this machine's clock is {behind_s} s behind the time \
                 of the snapshot, so fencing tokens could be issued twice; correct the clock, or \
                 pass the highest token ever issued as --tokens-above"
            ),
        ))
    }

    /// Stores the state as a new cluster whose only member is `member`, atomically with the
    /// metadata `values`. Returns the new cluster's last fencing token.
    pub(crate) fn restore(
        &mut self,
        store: &dyn StateStore,
        member: MemberIdentity,
        (incarnation, known_token, now_us): (u128, u64, u64),
        values: &[(&str, &[u8])],
    ) -> Result<u64> {
        self.check_restore(known_token, now_us)?;
        self.state.ledger.recover_snapshot(known_token, self.header.saved_us, now_us);
        // The new member has never voted, so its Raft term restarts at 0. Its first entries must
        // not have a lower term than the snapshot, so the snapshot also gets term 0.
        let last = RaftPosition { term: 0, leader: 0, index: self.last.index + 1 };
        let membership =
            start_incarnation(&mut self.state, &self.membership, incarnation, member, last)?;
        snapshot::store_with(store, &self.state, LoggedMembership::from(&membership), values)?;
        Ok(self.state.ledger.last_token().0)
    }
}

/// Reads a file. Stops after the magic number if the number is wrong, because a file that is not a
/// snapshot may be very large.
fn read_if_snapshot(mut file: impl Read) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.by_ref().take(MAGIC.len() as u64).read_to_end(&mut bytes)?;
    if bytes == MAGIC {
        file.read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}

fn damaged() -> Error {
    Error::new(Status::DataCorrupt, "the file is damaged or truncated; use another copy")
}

/// Checks the magic number and the digest. Returns the bytes between them, and the digest.
fn verify(bytes: &[u8]) -> Result<(&[u8], [u8; SHA256_OUTPUT_LEN])> {
    if !bytes.starts_with(MAGIC) && !MAGIC.starts_with(bytes) {
        let reason = "the file is not a snapshot; use a file from `tenure snapshot save`";
        return Err(Error::new(Status::DataForeign, reason));
    }
    let (covered, stored) = bytes.split_last_chunk::<SHA256_OUTPUT_LEN>().ok_or_else(damaged)?;
    if digest(&SHA256, covered).as_ref() != stored {
        return Err(damaged());
    }
    Ok((covered.strip_prefix(MAGIC).ok_or_else(damaged)?, *stored))
}

/// Returns the file header, the first part of the snapshot, and the ledger's parts.
fn split(body: &[u8]) -> Option<(FileHeader, &[u8], &[u8])> {
    let mut envelopes = codec::envelopes(body).flatten();
    let (header, first_part) = (envelopes.next()?, envelopes.next()?);
    let ledger_parts = &body[header.len() + first_part.len()..];
    Some((
        codec::decode(EnvelopeKind::Meta, header, FILE_HEADER_CAP).ok()?,
        first_part,
        ledger_parts,
    ))
}

/// Returns the parts of a snapshot that contains every operation acknowledged before the call.
pub(crate) async fn export(core: Arc<MemberCore>) -> Result<Vec<Vec<u8>>> {
    linearize(&core).await?;
    let (index, params) = {
        let live = core.shared.live();
        (live.state.applied.map_or(0, |at| at.index), *live.state.ledger.params())
    };
    let shared = core.shared.clone();
    let build = move || {
        loop {
            let purged = shared.log.purged();
            match build_parts(&shared, params, index) {
                // The member has stored a newer snapshot, and has purged the entries to replay.
                // Retry from the newer snapshot.
                Err(_) if shared.log.purged() != purged => {}
                result => return result,
            }
        }
    };
    snapshot::run_on_thread(&core.shared.workers, build).await
}

/// Encodes the state at log position `index`, or the stored snapshot if that is newer. Blocks.
fn build_parts(shared: &StateMachineContext, params: Params, index: u64) -> Result<Vec<Vec<u8>>> {
    let (mut state, mut membership) = snapshot::load_or_empty(shared.store.as_ref(), params)?;
    snapshot::replay(&mut state, &shared.log, index, &mut |members| membership = members)?;
    // Restoring a state from before the bootstrap command would start an empty cluster.
    if state.roster.incarnation() == 0 {
        return Err(Error::new(
            Status::Unavailable,
            "cannot save a snapshot: the cluster is still bootstrapping; retry later",
        ));
    }
    snapshot::encode(&state, LoggedMembership::from(&membership))
}

/// Returns a file that contains an empty ledger.
#[cfg(any(test, tenure_fuzz))]
#[allow(clippy::unwrap_used)]
pub(crate) fn sample_snapshot_file() -> Vec<u8> {
    let applied = Some(RaftPosition::default());
    let state = ReplicatedState { applied, ..ReplicatedState::new(Params::default()) };
    let parts = snapshot::encode(&state, LoggedMembership::default()).unwrap();
    SnapshotFile::encode("tenure", 3_600_000_000, &parts).unwrap()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn every_truncation_and_changed_byte_is_rejected() {
        let file = sample_snapshot_file();
        assert_eq!(SnapshotFile::decode(&file).unwrap().status().bytes, file.len());
        let status = |bytes: &[u8]| SnapshotFile::decode(bytes).unwrap_err().status();
        for offset in 0..file.len() {
            assert_eq!(status(&file[..offset]), Status::DataCorrupt, "cut at {offset}");
            let mut changed = file.clone();
            changed[offset] ^= 1;
            let expected =
                if offset < MAGIC.len() { Status::DataForeign } else { Status::DataCorrupt };
            assert_eq!(status(&changed), expected, "changed at {offset}");
        }
        assert_eq!(status(&[&file[..], &[0]].concat()), Status::DataCorrupt);
    }
}
