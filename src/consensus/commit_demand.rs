//! [`CommitDemand`]: which followers have to learn at once that entries are committed.
//!
//! A commit needs no message of its own where nobody waits for it: the next entries carry it. Each
//! follower says in its answers whether it can wait, and [`MergedCommits`] holds its messages back.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::stream::{Fuse, Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, Sleep, sleep_until};

use super::core::MemberCore;
use super::runtime::now;
use super::types::TypeConfig;
use crate::base::mutant::mutant;
use crate::base::sync::lock;

/// Time for which a follower needs commits at once after it has passed a caller's request on.
const IN_USE: Duration = Duration::from_secs(2);

#[derive(Default)]
struct FollowerDemand {
    can_wait: bool,
    /// Time of the follower's last request for a caller.
    asked_at: Option<Instant>,
}

/// Demand of this member while it follows, and that of the others while it leads.
#[derive(Default)]
pub(super) struct CommitDemand {
    used_at: Mutex<Option<Instant>>,
    followers: Mutex<BTreeMap<u64, FollowerDemand>>,
}

impl CommitDemand {
    /// On a follower: notes that a caller's request is passed on to the leader.
    pub fn note_use(&self) {
        *lock(&self.used_at) = Some(now());
    }

    /// On a follower: returns whether callers have used this member lately.
    pub fn is_in_use(&self) -> bool {
        lock(&self.used_at).is_some_and(|at| at.elapsed() < IN_USE)
    }

    /// On the leader: notes that a follower has passed a caller's request on.
    pub fn note_request(&self, follower: u64) {
        let demand = FollowerDemand { can_wait: false, asked_at: Some(now()) };
        lock(&self.followers).insert(follower, demand);
    }

    /// On the leader: notes a follower's answer to a message that was sent at `sent`. An answer
    /// from before the follower's last request no longer counts.
    pub fn note_answer(&self, follower: u64, sent: Instant, can_wait: bool) {
        let mut followers = lock(&self.followers);
        let demand = followers.entry(follower).or_default();
        demand.can_wait = can_wait && demand.asked_at.is_none_or(|at| at < sent);
    }

    /// On the leader: returns whether nobody at a follower waits for commits.
    pub fn can_wait(&self, follower: u64) -> bool {
        mutant!("commit-held-back")
            || lock(&self.followers).get(&follower).is_some_and(|demand| demand.can_wait)
    }
}

/// openraft's append requests to one follower. Those without entries only tell it what is
/// committed. While the follower can wait, they are held back until the next entries replace them,
/// or the next heartbeat wakes the follower anyway.
///
/// None may be left out for good. Their answers keep the leader's lease while the follower is busy,
/// and openraft slows down a stream that ends with unanswered requests.
pub(super) struct MergedCommits<S> {
    input: Fuse<S>,
    core: Arc<MemberCore>,
    follower: u64,
    held: Option<AppendEntriesRequest<TypeConfig>>,
    /// Time of the next heartbeat. Stays set when entries replace the request, so that a busy
    /// stream rarely sets a timer.
    limit: Option<Pin<Box<Sleep>>>,
}

impl<S: Stream> MergedCommits<S> {
    pub fn new(input: S, core: Arc<MemberCore>, follower: u64) -> Self {
        MergedCommits { input: input.fuse(), core, follower, held: None, limit: None }
    }
}

impl<S> Stream for MergedCommits<S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    type Item = AppendEntriesRequest<TypeConfig>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        while let Poll::Ready(next) = this.input.poll_next_unpin(context) {
            match next {
                Some(request)
                    if request.entries.is_empty()
                        && this.core.commit_demand.can_wait(this.follower) =>
                {
                    this.held = Some(request);
                }
                Some(request) => {
                    this.held = None;
                    return Poll::Ready(Some(request));
                }
                None => return Poll::Ready(this.held.take()),
            }
        }
        if this.held.is_some() {
            let due = || Box::pin(sleep_until(this.core.next_heartbeat()));
            let limit = this.limit.get_or_insert_with(due);
            ready!(limit.as_mut().poll(context));
            this.limit = None;
            return Poll::Ready(this.held.take());
        }
        Poll::Pending
    }
}
