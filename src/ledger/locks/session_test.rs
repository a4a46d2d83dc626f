//! Tests that session slots are allocated lazily, and that a restored table assigns the same slots
//! as the original.
//!
//! The session table stores each session in a *slot*, and allocates slots one *page* at a time. A
//! *gap* is a range of slots that were unused in a restored snapshot.

#![allow(clippy::unwrap_used)]

use super::*;

fn pages(sessions: &Sessions) -> usize {
    sessions
        .branches
        .iter()
        .filter_map(OnceLock::get)
        .flat_map(|b| b.iter())
        .filter(|p| p.get().is_some())
        .count()
}

fn close_and_clear(sessions: &Sessions, id: SessionId) {
    sessions.close(sessions.find(id).unwrap());
    sessions.clear(id);
}

fn details(secret: u128) -> SessionDetails {
    SessionDetails { secret, ..SessionDetails::default() }
}

#[test]
fn session_allocates_one_page_regardless_of_its_id() {
    let sessions = Sessions::new();
    let id = SessionId(1 << SLOT_BITS | SLOT_MASK);
    sessions.restore(id, 5, 1_000, details(1));
    sessions.finish_restore(1, Vec::new());
    assert_eq!(pages(&sessions), 1);
    assert_eq!(sessions.index().gaps.len(), 1, "the unused slots are stored as one range");
    assert_eq!(sessions.find(id).unwrap().id(), id);
    assert_eq!(sessions.all(), [id]);
    let (first, _) = sessions.open(2, "", 1_000, 5);
    assert_eq!(Sessions::slot_index(first), 0);
    assert_eq!(pages(&sessions), 2);
}

#[test]
fn lowest_free_slot_is_allocated_first() {
    let original = Sessions::new();
    let opened: Vec<SessionId> = (0..200).map(|n| original.open(n, "", 1_000, 5).0).collect();
    for id in opened.iter().filter(|id| matches!(Sessions::slot_index(**id), 3 | 7 | 8 | 70..=130))
    {
        close_and_clear(&original, *id);
    }
    let restored = Sessions::new();
    for id in original.all() {
        restored.restore(id, 5, 1_000, details(u128::from(Sessions::slot_index(id))));
    }
    restored.finish_restore(200, Vec::new());
    for n in 0..70 {
        // Free a slot that lies between the gaps of the restored table.
        if n == 2 {
            close_and_clear(&original, opened[20]);
            close_and_clear(&restored, opened[20]);
        }
        assert_eq!(
            original.open(1_000 + n, "", 1_000, 5),
            restored.open(1_000 + n, "", 1_000, 5),
            "the restored table assigns the same IDs"
        );
    }
}
