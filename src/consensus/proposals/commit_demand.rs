//! [`CommitDemand`]: tracks which followers need commit index updates immediately.
//!
//! A separate message for every commit is wasted on a follower where no caller is waiting, because
//! the next append carries the commit index anyway. Each follower reports in its append responses
//! whether it *can wait*, meaning that no caller on it is waiting for a commit. If the follower can
//! wait, [`CoalescedCommits`] defers the follower's commit index updates until the next append or
//! heartbeat. This only delays when the follower applies entries, so it does not affect safety.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::stream::{Fuse, Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::base::sync::lock;
use crate::consensus::core::MemberCore;
use crate::consensus::runtime::now;
use crate::consensus::types::TypeConfig;

/// How long a follower needs immediate commit updates after it forwards a caller's request.
const DEMAND_WINDOW: Duration = Duration::from_secs(2);

#[derive(Default)]
struct FollowerDemand {
    can_wait: bool,
    /// When the follower last forwarded a caller's request.
    requested_at: Option<Instant>,
}

/// Tracks who needs immediate commit updates. A follower tracks its own need, and the leader tracks
/// the need of each follower.
#[derive(Default)]
pub(crate) struct CommitDemand {
    used_at: Mutex<Option<Instant>>,
    followers: Mutex<BTreeMap<u64, FollowerDemand>>,
}

impl CommitDemand {
    /// On a follower: records that a caller's request is being forwarded to the leader.
    pub fn record_use(&self) {
        *lock(&self.used_at) = Some(now());
    }

    /// On a follower: returns whether this member has recently forwarded a caller's request.
    pub fn is_in_use(&self) -> bool {
        lock(&self.used_at).is_some_and(|at| at.elapsed() < DEMAND_WINDOW)
    }

    /// On the leader: records that a follower has forwarded a caller's request.
    pub fn record_request(&self, follower: u64) {
        let demand = FollowerDemand { can_wait: false, requested_at: Some(now()) };
        lock(&self.followers).insert(follower, demand);
    }

    /// On the leader: records a follower's response to an append sent at `sent_at`. `can_wait` is
    /// stale, and treated as false, if the append predates the follower's last forwarded request.
    pub fn record_response(&self, follower: u64, sent_at: Instant, can_wait: bool) {
        let mut followers = lock(&self.followers);
        let demand = followers.entry(follower).or_default();
        demand.can_wait = can_wait && demand.requested_at.is_none_or(|at| at < sent_at);
    }

    /// On the leader: returns whether commit updates to this follower may be deferred.
    pub fn can_wait(&self, follower: u64) -> bool {
        lock(&self.followers).get(&follower).is_some_and(|demand| demand.can_wait)
    }
}

/// Coalesces commit index updates in openraft's append stream to one follower.
///
/// An append without entries only carries the commit index. While the follower can wait, such a
/// request is deferred until a later append supersedes it or the next heartbeat is due.
///
/// A deferred request that is not superseded must eventually be sent, for two reasons. First, the
/// leader rejects proposals if no quorum has responded recently (see the leader lease in
/// [`crate::consensus::election`]), and a busy follower's responses to these requests count toward
/// that quorum. Second, openraft backs off if a stream closes with unacknowledged requests.
pub(crate) struct CoalescedCommits<S> {
    input: Fuse<S>,
    core: Arc<MemberCore>,
    follower: u64,
    deferred: Option<AppendEntriesRequest<TypeConfig>>,
    /// Fires at the next heartbeat. The timer stays armed when an append supersedes the deferred
    /// request, so that a busy stream rarely creates a timer.
    flush_timer: Option<Pin<Box<Sleep>>>,
}

impl<S: Stream> CoalescedCommits<S> {
    pub fn new(input: S, core: Arc<MemberCore>, follower: u64) -> Self {
        CoalescedCommits { input: input.fuse(), core, follower, deferred: None, flush_timer: None }
    }
}

impl<S> Stream for CoalescedCommits<S>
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
                    this.deferred = Some(request);
                }
                Some(request) => {
                    this.deferred = None;
                    return Poll::Ready(Some(request));
                }
                None => return Poll::Ready(this.deferred.take()),
            }
        }
        if this.deferred.is_some() {
            let due = || Box::pin(sleep_until(this.core.next_heartbeat()));
            let flush_timer = this.flush_timer.get_or_insert_with(due);
            ready!(flush_timer.as_mut().poll(context));
            this.flush_timer = None;
            return Poll::Ready(this.deferred.take());
        }
        Poll::Pending
    }
}
