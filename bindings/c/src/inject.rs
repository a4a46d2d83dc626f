//! Injects panics, to test that the C API catches them. Compiled only with the feature `inject`.

#[cfg(feature = "inject")]
mod armed {
    use std::cell::Cell;
    use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

    thread_local! {
        static CALL: Cell<u32> = const { Cell::new(0) };
    }
    static CALLBACK: AtomicU32 = AtomicU32::new(0);

    fn count_down(n: u32) -> Option<u32> {
        n.checked_sub(1)
    }

    pub(crate) fn call() {
        let n = CALL.get();
        if n > 0 {
            CALL.set(n - 1);
            assert!(n != 1, "injected into a call");
        }
    }

    pub(crate) fn callback() {
        assert!(
            CALLBACK.fetch_update(SeqCst, SeqCst, count_down) != Ok(1),
            "injected into a callback"
        );
    }

    /// Makes the library panic, to test how the host handles a panic. Only test builds have this
    /// function.
    ///
    /// @param calls If this is n, the n-th subsequent API call on this thread panics. 0 disables
    ///   it.
    /// @param callbacks If this is n, the n-th subsequent callback on any thread panics. 0 disables
    ///   it.
    /// @note Thread-safe.
    #[unsafe(no_mangle)]
    pub extern "C" fn tenure_test_inject(calls: u32, callbacks: u32) {
        CALL.set(calls);
        CALLBACK.store(callbacks, SeqCst);
    }
}

#[cfg(feature = "inject")]
pub(crate) use armed::{call, callback};

#[cfg(not(feature = "inject"))]
#[inline(always)]
pub(crate) fn call() {}

#[cfg(not(feature = "inject"))]
#[inline(always)]
pub(crate) fn callback() {}
