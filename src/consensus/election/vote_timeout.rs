//! [`VoteTimeoutRuntime`]: an openraft runtime wrapper that extends the vote timeout.

use std::time::Duration;

use openraft::{AsyncRuntime, OptionalSend};

/// Timeout of a vote request. A voter responds only after it has persisted its vote, which can take
/// a second or more on a slow disk.
pub(crate) const VOTE_TIMEOUT: Duration = Duration::from_secs(5);

/// Wraps `R` and raises every relative timeout to at least [`VOTE_TIMEOUT`].
///
/// By default openraft waits only `election_timeout_min` for votes, so a cluster with slow disks
/// could never elect a leader. The wrapper cannot single out votes, but other requests are still
/// bounded by this crate's own timeouts.
#[derive(Debug)]
pub(crate) struct VoteTimeoutRuntime<R>(R);

impl<R: AsyncRuntime> AsyncRuntime for VoteTimeoutRuntime<R> {
    type JoinError = R::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = R::JoinHandle<T>;
    type Sleep = R::Sleep;
    type Instant = R::Instant;
    type TimeoutError = R::TimeoutError;
    type Timeout<O, T: Future<Output = O> + OptionalSend> = R::Timeout<O, T>;
    type ThreadLocalRng = R::ThreadLocalRng;
    type Mpsc = R::Mpsc;
    type Watch = R::Watch;
    type Oneshot = R::Oneshot;
    type Mutex<T: OptionalSend + 'static> = R::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        R::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        R::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        R::sleep_until(deadline)
    }

    fn timeout<O, T: Future<Output = O> + OptionalSend>(
        duration: Duration,
        future: T,
    ) -> Self::Timeout<O, T> {
        R::timeout(duration.max(VOTE_TIMEOUT), future)
    }

    fn timeout_at<O, T: Future<Output = O> + OptionalSend>(
        deadline: Self::Instant,
        future: T,
    ) -> Self::Timeout<O, T> {
        R::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        R::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        R::thread_rng()
    }

    fn new(threads: usize) -> Self {
        VoteTimeoutRuntime(R::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}
