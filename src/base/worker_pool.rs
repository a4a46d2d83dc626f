//! [`WorkerPool`]: threads for calls of the host that may block.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::Result;
use super::process;
use super::sync::lock;

/// Work for a thread of a pool.
pub type PoolJob = Box<dyn FnOnce() + Send>;

/// Time after which an idle thread ends.
const IDLE: Duration = Duration::from_secs(10);

#[derive(Default)]
struct PoolQueue {
    jobs: VecDeque<PoolJob>,
    idle: usize,
    threads: usize,
    stopped: bool,
}

/// Threads that run jobs in the order of their arrival. They are started when they are needed, and
/// end after [`IDLE`] without a job.
pub struct WorkerPool {
    name: &'static str,
    most: usize,
    queue: Mutex<PoolQueue>,
    changed: Condvar,
}

impl WorkerPool {
    /// Makes a pool of at most `most` threads with this name.
    pub fn new(name: &'static str, most: usize) -> Arc<WorkerPool> {
        Arc::new(WorkerPool { name, most, queue: Mutex::default(), changed: Condvar::new() })
    }

    fn lock(&self) -> MutexGuard<'_, PoolQueue> {
        // Jobs run without this lock, and no step leaves the data half changed.
        lock(&self.queue)
    }

    /// Queues a job. A pool that was stopped drops it.
    ///
    /// # Errors
    /// [`super::Status::Io`] when the system provides no thread and the pool has none.
    pub fn submit(self: &Arc<WorkerPool>, job: PoolJob) -> Result<()> {
        let mut queue = self.lock();
        if queue.stopped {
            return Ok(());
        }
        queue.jobs.push_back(job);
        if queue.jobs.len() > queue.idle && queue.threads < self.most {
            let lane = self.clone();
            match process::spawn(self.name, move || lane.run()) {
                Ok(_) => queue.threads += 1,
                // The existing threads will run the job.
                Err(error) if queue.threads > 0 => {
                    tracing::warn!(pool = self.name, %error, "no further thread")
                }
                Err(error) => {
                    queue.jobs.pop_back();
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
                job();
                queue = self.lock();
                continue;
            }
            if queue.stopped {
                break;
            }
            queue.idle += 1;
            let nothing = |q: &mut PoolQueue| q.jobs.is_empty() && !q.stopped;
            let (woken, slept) = self
                .changed
                .wait_timeout_while(queue, IDLE, nothing)
                .unwrap_or_else(PoisonError::into_inner);
            queue = woken;
            queue.idle -= 1;
            if slept.timed_out() && queue.jobs.is_empty() {
                break;
            }
        }
        queue.threads -= 1;
        drop(queue);
        self.changed.notify_all();
    }

    /// Accepts no more jobs, and drops those that have not begun.
    pub fn stop(&self) {
        let forgotten = {
            let mut queue = self.lock();
            queue.stopped = true;
            std::mem::take(&mut queue.jobs)
        };
        drop(forgotten);
        self.changed.notify_all();
    }

    /// Accepts no more jobs, and waits at most `timeout` for the queued ones to finish.
    pub fn finish(&self, timeout: Duration) {
        self.lock().stopped = true;
        self.changed.notify_all();
        self.wait(timeout);
    }

    /// Waits at most `most` for the threads to end. Threads that hang are left behind.
    pub fn wait(&self, most: Duration) {
        let running = |q: &mut PoolQueue| q.threads > 0;
        drop(
            self.changed
                .wait_timeout_while(self.lock(), most, running)
                .unwrap_or_else(PoisonError::into_inner),
        );
    }

    /// Returns whether a thread is free for another job.
    pub fn has_free(&self) -> bool {
        let queue = self.lock();
        queue.jobs.len() < queue.idle + (self.most - queue.threads)
    }
}
