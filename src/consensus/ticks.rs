//! Wakes openraft only when one of its timers may be due. Its own ticks would wake each member 40
//! times a second.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;

use tokio::time::Instant;

use super::core::{MemberCore, RaftRole};
use super::runtime::now;
use crate::base::mutant::mutant;
use crate::base::{Rng, SeededRng};

/// Maximum number of times that the pause between elections doubles.
const DOUBLINGS: u32 = 5;

/// Pauses between elections. Each election without a lasting leader doubles the next pause, because
/// slow disks may need more time for the votes than there was.
struct ElectionPause {
    /// Number of terms that this member saw begin since a leader last lasted. Those that it missed do
    /// not count.
    unled: u32,
    /// The present term and role, and when they began here.
    term: u64,
    role: RaftRole,
    since: Instant,
}

impl ElectionPause {
    fn new(term: u64) -> ElectionPause {
        ElectionPause { unled: 0, term, role: RaftRole::Leaderless, since: now() }
    }

    /// Returns the time before which this member starts no election, if it is in the future. The
    /// pauses of the members differ, so that they do not split the votes. A new leader has that time,
    /// too, until its heartbeats arrive.
    fn until(&mut self, core: &MemberCore, role: RaftRole) -> Option<Instant> {
        let term = core.term();
        if (term, role) != (self.term, self.role) {
            self.unled += u32::from(term != self.term);
            (self.term, self.role, self.since) = (term, role, now());
        }
        if self.unled == 0 || mutant!("elections-without-pause") {
            return None;
        }
        let pause = core.options.timing.election_min * (1 << (self.unled - 1).min(DOUBLINGS));
        let mut rng = SeededRng::new(core.options.boot ^ term);
        let spread = Duration::from_micros(rng.below(pause.as_micros() as u64));
        let until = Some(self.since + pause + spread).filter(|until| *until > now());
        if until.is_none() && role != RaftRole::Leaderless {
            self.unled = 0;
        }
        until
    }
}

/// Sends the leader's heartbeats, and lets a follower tick while its leader is silent. Ends with
/// the member.
pub(super) async fn run(core: Arc<MemberCore>) {
    let Ok(raft) = core.raft() else { return };
    let timing = core.options.timing;
    let mut roles = raft.server_metrics();
    let mut ended = core.ended();
    let mut pause = ElectionPause::new(core.term());
    let mut has_begun = false;
    while ended.borrow_and_update().is_none() {
        let role = core.role();
        let no_election_before = pause.until(&core, role);
        let (ticks, until) = match role {
            RaftRole::Leader { .. } => {
                if raft.trigger().heartbeat().await.is_err() {
                    return;
                }
                // The clock's ticks wait for heartbeats, so that members wake once for both.
                core.queue.stirred.notify_one();
                (false, core.note_heartbeat())
            }
            // A follower stands for election when its leader has been silent for more than
            // `election_max`.
            RaftRole::Follower { .. } | RaftRole::Leaderless => {
                let led_until = core.led_until(timing.election_max);
                let led_until = led_until.filter(|_| role != RaftRole::Leaderless);
                match led_until.max(no_election_before) {
                    Some(until) => (false, until),
                    // Nobody else votes, so there is no tick to wait for. Once only: a slow disk may
                    // not have stored the vote yet.
                    None if core.is_alone() && !std::mem::replace(&mut has_begun, true) => {
                        if raft.trigger().elect(false).await.is_err() {
                            return;
                        }
                        (false, now() + timing.heartbeat)
                    }
                    None => (true, now() + timing.heartbeat),
                }
            }
        };
        raft.runtime_config().tick(ticks);
        core.shared.upkeep.notify_one();
        tokio::select! {
            biased;
            _ = ended.changed() => {}
            _ = roles.changed() => {}
            () = tokio::time::sleep_until(until.max(now() + Duration::from_millis(1))) => {}
        }
    }
}
