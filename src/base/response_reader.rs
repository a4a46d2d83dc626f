//! [`ResponseReader`]: lets a thread that waits for a cluster read the response itself.

/// A thread that is about to sleep until an operation completes can save the wake-up of the
/// client's I/O thread, and its own, by waiting for the connection instead.
pub trait ResponseReader: Send + Sync {
    /// Waits briefly for the response to an operation that this thread has sent, and completes it.
    /// May also do nothing, so the caller must then wait as usual. The caller must hold no mutex.
    /// `is_waiting` is called at most once, at a point after which no completion and no
    /// [`ResponseReader::interrupt`] can be missed.
    fn read(&self, is_waiting: &mut dyn FnMut() -> bool);

    /// Makes a thread in [`ResponseReader::read`] return, because it has other work.
    fn interrupt(&self);
}
