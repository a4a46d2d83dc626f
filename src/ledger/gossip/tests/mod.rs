//! Tests for gossip participants and keys, run through the ledger.

use super::state::{DEPARTURES_MAX, PAGE_ROWS};
use super::*;
use crate::base::SessionId;
use crate::ledger::{
    ComponentOutcome, Ledger, LogEntry, LogId, Op, Outcome, Params, Rejection, Request, Restore,
    Stamp,
};

const DAY_MS: u64 = 86_400_000;
const TTL_MS: u32 = 5_000;

struct GossipLedger {
    ledger: Ledger,
    ticks_ms: u64,
}

impl GossipLedger {
    fn new() -> GossipLedger {
        let params = Params { max_step_ms: u64::MAX, ..Params::default() };
        GossipLedger { ledger: Ledger::new(params), ticks_ms: 0 }
    }

    fn apply(&mut self, session: SessionId, op: Op) -> Outcome {
        let at = LogId { term: 1, index: self.ledger.applied().index + 1 };
        let stamp = Stamp { term: 1, instance_id: 1, ticks_ms: self.ticks_ms };
        let entry = LogEntry { unix_ms: 0, stamp, ops: vec![Request { session, seq: 0, op }] };
        let mut outcomes = Vec::new();
        self.ledger.apply(at, &entry, None, &mut outcomes, &mut Vec::new());
        outcomes[0]
    }

    fn advance(&mut self, ms: u64) {
        self.ticks_ms += ms;
        self.apply(SessionId(0), Op::Tick);
    }

    /// Opens a session and joins gossip with it.
    fn join(&mut self, name: &str, secret: u8) -> SessionId {
        let session_secret = u128::from(self.ledger.applied().index) + 1;
        let open = Op::OpenSession { secret: session_secret, name: name.into(), ttl_ms: TTL_MS };
        let Outcome::Session { id, .. } = self.apply(SessionId(0), open) else { panic!("{name}") };
        let joined = Outcome::Component(ComponentOutcome::Gossip(GossipOutcome::Joined));
        assert_eq!(self.apply(id, join(secret)), joined);
        id
    }

    fn change_keys(&mut self, op: GossipKeyOp) -> Result<u32, GossipOpRejection> {
        match self.apply(SessionId(0), GossipOp::Keys(op).into()) {
            Outcome::Component(ComponentOutcome::Gossip(GossipOutcome::Key(id))) => Ok(id),
            Outcome::Component(ComponentOutcome::Gossip(GossipOutcome::Rejected(reason))) => {
                Err(reason)
            }
            other => panic!("{other:?}"),
        }
    }

    fn page(&self, after: u64) -> GossipPage {
        self.ledger.read(GossipQuery { after }).unwrap()
    }

    fn statuses(&self, after: u64) -> Vec<(SessionId, ParticipantStatus)> {
        self.page(after).rows.into_iter().map(|row| (row.session, row.status)).collect()
    }

    /// Returns the IDs of all keys and the ID of the active key.
    fn keys(&self) -> (Vec<u32>, u32) {
        let keys = self.page(0).keys;
        (keys.keys.iter().map(|key| key.id).collect(), keys.active)
    }
}

fn join(secret: u8) -> Op {
    GossipOp::Join { address: "h:1".into(), secret: GossipSecret([secret; 32]) }.into()
}

#[test]
fn participant_is_listed_until_its_session_ends() {
    let mut c = GossipLedger::new();
    let (a, b) = (c.join("a", 1), c.join("b", 1));
    let listed = || ParticipantStatus::Listed("h:1".into());
    assert_eq!(c.statuses(0), [(a, listed()), (b, listed())]);
    let before = c.page(0);
    c.apply(b, join(1));
    assert_eq!(c.page(0), before, "a repeated join changes nothing");

    c.apply(a, Op::CloseSession);
    assert_eq!(c.apply(a, join(1)), Outcome::Rejected(Rejection::NoSession));
    let restarted = c.join("a", 1);
    assert_eq!(c.statuses(before.rev), [(a, ParticipantStatus::Closed), (restarted, listed())]);

    let rev = c.page(0).rev;
    c.advance(2 * u64::from(TTL_MS));
    let expired = [(b, ParticipantStatus::Expired), (restarted, ParticipantStatus::Expired)];
    assert_eq!(c.statuses(rev), expired);
}

#[test]
fn old_departures_are_discarded_and_the_rest_is_paged() {
    let mut c = GossipLedger::new();
    c.join("stable", 1);
    let rev = c.page(0).rev;
    for _ in 0..=DEPARTURES_MAX {
        let session = c.join("flapping", 1);
        c.apply(session, Op::CloseSession);
    }
    assert!(c.page(rev).floor > rev, "the reader has missed a departure");
    let (mut rows, mut next) = (0, Some(0));
    while let Some(after) = next {
        let page = c.page(after);
        assert!(page.rows.len() <= PAGE_ROWS);
        (rows, next) = (rows + page.rows.len(), page.next);
    }
    assert_eq!(rows, 1 + DEPARTURES_MAX);

    let mut restore = Restore::new();
    c.ledger.snapshot(&mut |part| restore.push(part)).unwrap();
    let mut copy = GossipLedger { ledger: restore.finish().unwrap(), ticks_ms: c.ticks_ms };
    for replica in [&mut c, &mut copy] {
        replica.advance(2 * u64::from(TTL_MS));
    }
    assert_eq!(copy.ledger.state_hash().unwrap(), c.ledger.state_hash().unwrap());
}

#[test]
fn forced_recovery_invalidates_copies() {
    let mut c = GossipLedger::new();
    c.join("a", 1);
    let lost_rev = c.page(0).rev + 1_000;
    c.ledger.recover(0, 1, 0);
    assert!(c.page(lost_rev).floor > lost_rev);
}

#[test]
fn keys_rotate() {
    let mut c = GossipLedger::new();
    let secret = |n: u8| GossipSecret([n; 32]);
    c.join("a", 1);
    c.join("b", 2);
    assert_eq!(c.keys(), (vec![1], 1), "only the first join may install a key");

    assert_eq!(c.change_keys(GossipKeyOp::Rotate(secret(2))), Ok(2));
    assert_eq!(c.change_keys(GossipKeyOp::Rotate(secret(2))), Ok(2), "a retry");
    assert_eq!(c.keys(), (vec![1, 2], 1));
    assert_eq!(c.change_keys(GossipKeyOp::Remove(1)), Err(GossipOpRejection::KeyInUse));
    c.advance(60_000);
    assert_eq!(c.keys(), (vec![1, 2], 2));
    c.advance(DAY_MS - 60_000);
    assert_eq!(c.keys(), (vec![2], 2));

    // The key is a day old, so the next join starts a rotation.
    c.join("a", 3);
    c.join("b", 4);
    assert_eq!(c.keys(), (vec![2, 3], 2));
    assert_eq!(c.change_keys(GossipKeyOp::Install(secret(5))), Ok(4));
    assert_eq!(c.change_keys(GossipKeyOp::Install(secret(6))), Ok(5));
    assert_eq!(c.change_keys(GossipKeyOp::Install(secret(7))), Err(GossipOpRejection::Full));
    assert_eq!(c.change_keys(GossipKeyOp::Use(4)), Ok(4));
    c.advance(60_000);
    assert_eq!(c.keys(), (vec![2, 3, 4, 5], 4), "a command overrides the rotation");
    assert_eq!(c.change_keys(GossipKeyOp::Remove(5)), Ok(5));
    assert_eq!(c.change_keys(GossipKeyOp::Remove(5)), Ok(5), "a retry");
    for unknown in [0, 6] {
        assert_eq!(c.change_keys(GossipKeyOp::Remove(unknown)), Err(GossipOpRejection::NoKey));
        assert_eq!(c.change_keys(GossipKeyOp::Use(unknown)), Err(GossipOpRejection::NoKey));
    }
    assert!(!format!("{:?}", c.page(0)).contains("[2, 2"), "secrets are never logged");
}
