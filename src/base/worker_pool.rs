//! [`WorkerPool`]: threads for jobs that may block, such as calls into the host.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::sync::{Condvar, lock};
use super::{Result, process};

/// A job for a [`WorkerPool`].
pub type PoolJob = Box<dyn FnOnce() + Send>;

/// Idle time after which a thread exits.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of idle threads in an unbounded pool. Idle threads take turns, so a trickle of
/// jobs would otherwise keep all the threads of a burst alive.
const IDLE_MAX: usize = 8;

/// What a thread does when it has no job.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum IdlePolicy {
    /// It exits after [`IDLE_TIMEOUT`].
    #[default]
    ExitLater,
    /// The same, unless it is the last thread.
    KeepLast,
    ExitAtOnce,
}

#[derive(Default)]
struct PoolQueue {
    jobs: VecDeque<PoolJob>,
    idle: usize,
    threads: usize,
    stopped: bool,
    idle_policy: IdlePolicy,
}

impl PoolQueue {
    fn is_closing(&self) -> bool {
        self.stopped || self.idle_policy == IdlePolicy::ExitAtOnce
    }

    fn must_keep_thread(&self) -> bool {
        self.idle_policy == IdlePolicy::KeepLast && self.threads == 1
    }
}

/// A FIFO thread pool. Threads start on demand and exit after being idle for [`IDLE_TIMEOUT`].
pub struct WorkerPool {
    name: &'static str,
    max_threads: usize,
    /// The fork generation (a counter that increases in a forked child) when the pool was created.
    /// A child process must not use the pool, because the child has none of the pool's threads, and
    /// may find the mutex locked forever.
    generation: u64,
    queue: Mutex<PoolQueue>,
    changed: Condvar,
}

impl WorkerPool {
    /// Creates a pool of at most `max_threads` threads, each named `name`.
    pub fn new(name: &'static str, max_threads: usize) -> Arc<WorkerPool> {
        let (generation, queue, changed) =
            (process::generation(), Mutex::default(), Condvar::default());
        Arc::new(WorkerPool { name, max_threads, generation, queue, changed })
    }

    /// Creates a pool in which no job waits for another, so a job may block indefinitely. The
    /// caller must limit the number of jobs.
    pub fn unbounded(name: &'static str) -> Arc<WorkerPool> {
        WorkerPool::new(name, usize::MAX)
    }

    fn lock(&self) -> MutexGuard<'_, PoolQueue> {
        // Mutex poisoning is safe to ignore: jobs run outside the lock, and updates are never
        // partial.
        lock(&self.queue)
    }

    /// Queues a job. A stopped pool silently drops it.
    ///
    /// # Errors
    /// [`super::Status::Io`] if a thread cannot be created. A bounded pool that already has a
    /// thread queues the job instead of failing. [`super::Status::Forked`] in a forked child.
    pub fn submit(self: &Arc<WorkerPool>, job: PoolJob) -> Result<()> {
        process::check_generation(self.generation)?;
        let mut queue = self.lock();
        if queue.stopped {
            return Ok(());
        }
        queue.jobs.push_back(job);
        if queue.jobs.len() > queue.idle && queue.threads < self.max_threads {
            let pool = self.clone();
            match process::spawn(self.name, move || pool.run()) {
                Ok(_) => queue.threads += 1,
                // The existing threads will run the job.
                Err(error) if queue.threads > 0 && self.max_threads != usize::MAX => {
                    tracing::warn!(pool = self.name, %error, "cannot start another pool thread")
                }
                Err(error) => {
                    // Drop the job outside the lock, because its destructor may submit another job.
                    let job = queue.jobs.pop_back();
                    drop(queue);
                    drop(job);
                    return Err(error);
                }
            }
        }
        drop(queue);
        self.changed.notify_one();
        Ok(())
    }

    fn run(&self) {
        let mut queue = self.lock();
        loop {
            if let Some(job) = queue.jobs.pop_front() {
                drop(queue);
                // Ignore a panic in the job, which the panic hook has already reported. If the
                // panic ended this thread, `threads` would never be decremented.
                drop(catch_unwind(AssertUnwindSafe(job)));
                queue = self.lock();
                continue;
            }
            let is_surplus = self.max_threads == usize::MAX && queue.idle >= IDLE_MAX;
            if queue.is_closing() || is_surplus {
                break;
            }
            queue.idle += 1;
            let is_idle = |q: &mut PoolQueue| q.jobs.is_empty() && !q.is_closing();
            let timeout = if queue.must_keep_thread() { Duration::MAX } else { IDLE_TIMEOUT };
            drop(queue);
            queue = self.changed.wait_while(&self.queue, timeout, is_idle);
            queue.idle -= 1;
            if queue.jobs.is_empty() && !queue.must_keep_thread() {
                break;
            }
        }
        queue.threads -= 1;
        drop(queue);
        self.changed.notify_all();
    }

    /// Keeps the last thread until the pool is retired or stopped.
    ///
    /// glibc keeps the memory that a job has freed in the arena of its thread, and a new thread may
    /// get another arena. Large jobs on new threads would leave their peak memory in each of them.
    pub fn keep_last_thread(&self) {
        self.lock().idle_policy = IdlePolicy::KeepLast;
    }

    /// Makes threads exit as soon as they are idle. Jobs are still accepted, so that cleanup can
    /// run after the pool's owner has closed.
    pub fn retire(&self) {
        self.lock().idle_policy = IdlePolicy::ExitAtOnce;
        self.changed.notify_all();
    }

    /// Stops accepting jobs and discards those that have not started.
    pub fn stop(&self) {
        let discarded = {
            let mut queue = self.lock();
            queue.stopped = true;
            std::mem::take(&mut queue.jobs)
        };
        drop(discarded);
        self.changed.notify_all();
    }

    /// Stops accepting jobs and waits up to `timeout` for queued jobs to finish.
    pub fn finish(&self, timeout: Duration) {
        self.lock().stopped = true;
        self.changed.notify_all();
        self.wait(timeout);
    }

    /// Waits up to `timeout` for all threads to exit. Hung threads are abandoned.
    pub fn wait(&self, timeout: Duration) {
        let running = |q: &mut PoolQueue| q.threads > 0;
        drop(self.changed.wait_while(&self.queue, timeout, running));
    }

    /// Returns whether [`WorkerPool::wait`] would wait.
    pub fn has_threads(&self) -> bool {
        self.lock().threads > 0
    }

    /// Returns whether a new job could start without waiting.
    pub fn has_capacity(&self) -> bool {
        let queue = self.lock();
        queue.jobs.len() < queue.idle + (self.max_threads - queue.threads)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::base::simulated_machine::SimulatedMachine;
    use crate::base::simulated_thread;
    use crate::waiting::{LIMIT, wait_until};

    fn assert_runs_job(pool: &Arc<WorkerPool>) {
        let (sender, receiver) = mpsc::channel();
        pool.submit(Box::new(move || sender.send(()).unwrap())).unwrap();
        receiver.recv_timeout(*LIMIT).unwrap();
    }

    #[test]
    fn blocked_jobs_do_not_starve_an_unbounded_pool() {
        let pool = WorkerPool::unbounded("test");
        let block = |_| {
            let (release, released) = mpsc::channel::<()>();
            pool.submit(Box::new(move || _ = released.recv())).unwrap();
            release
        };
        let _blocked: Vec<_> = (0..20).map(block).collect();
        assert_runs_job(&pool);
    }

    #[test]
    fn pool_survives_a_panicking_job() {
        let pool = WorkerPool::new("test", 1);
        pool.submit(Box::new(|| std::panic::resume_unwind(Box::new(())))).unwrap();
        assert_runs_job(&pool);
    }

    #[test]
    fn unbounded_pool_sheds_the_threads_of_a_burst() {
        let pool = WorkerPool::unbounded("test");
        let barrier = Arc::new(std::sync::Barrier::new(4 * IDLE_MAX));
        for barrier in std::iter::repeat_n(barrier, 4 * IDLE_MAX) {
            pool.submit(Box::new(move || _ = barrier.wait())).unwrap();
        }
        wait_until("few threads", || {
            assert_runs_job(&pool);
            pool.lock().threads <= IDLE_MAX
        });
    }

    #[test]
    fn retired_pool_runs_jobs_but_keeps_no_threads() {
        let pool = WorkerPool::unbounded("test");
        assert_runs_job(&pool);
        pool.retire();
        assert_runs_job(&pool);
        wait_until("no threads", || pool.lock().threads == 0);
    }

    #[tokio::test(start_paused = true)]
    async fn last_thread_outlasts_the_idle_timeout_only_on_request() {
        simulated_thread::enable();
        let machine = SimulatedMachine::new(1);
        for is_kept in [false, true] {
            let pool = WorkerPool::unbounded("test");
            if is_kept {
                pool.keep_last_thread();
            }
            for _ in 0..3 {
                machine.enter(|| pool.submit(Box::new(|| {}))).unwrap();
            }
            assert_eq!(pool.lock().threads, 3);
            tokio::time::sleep(10 * IDLE_TIMEOUT).await;
            assert_eq!(pool.lock().threads, usize::from(is_kept));
            pool.retire();
            tokio::time::sleep(Duration::from_millis(10)).await;
            assert_eq!(pool.lock().threads, 0);
        }
    }

    #[test]
    fn pool_of_the_parent_process_rejects_jobs() {
        let mut pool = WorkerPool::unbounded("test");
        Arc::get_mut(&mut pool).unwrap().generation -= 1;
        let error = pool.submit(Box::new(|| {})).unwrap_err();
        assert_eq!(error.status(), crate::base::Status::Forked);
    }
}
