//! Work counter for the cost tests. Data structures call [`count`] on each element access, so a
//! test can check how an operation scales without measuring time. Non-test builds omit the counter.

#[cfg(test)]
thread_local! {
    static STEPS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Counts one element access.
#[inline(always)]
pub(crate) fn count() {
    #[cfg(test)]
    STEPS.set(STEPS.get() + 1);
}

/// Runs `body` and returns its result with the number of accesses that it made on this thread.
#[cfg(test)]
pub(crate) fn measure<R>(body: impl FnOnce() -> R) -> (R, u64) {
    let before = STEPS.get();
    let result = body();
    (result, STEPS.get() - before)
}
