//! What a permit holds until its request has ended.

use std::time::Duration;

use tenure::gate::{GroupPermit, LogAccess, Permit, PermitView, Verdict, WriteCallback};
#[cfg(feature = "cluster")]
use tenure::replication::CopyPermit;

/// Zeroed memory holds nothing.
#[derive(Default)]
pub(crate) struct Admission {
    pub(super) permit: Permit,
    /// Takes the place of `permit` for a batch of a migration.
    #[cfg(feature = "cluster")]
    pub(super) copy: Option<Box<CopyPermit>>,
}

impl Admission {
    pub(crate) fn view(&self) -> PermitView {
        #[cfg(feature = "cluster")]
        if let Some(copy) = &self.copy {
            return copy.view();
        }
        self.permit.view()
    }

    /// Waits for the replicas, and returns the verdict.
    pub(crate) fn wait(self, access: LogAccess, timeout: Duration) -> Verdict {
        #[cfg(feature = "cluster")]
        if let Some(copy) = self.copy {
            return copy.finish_with(access, timeout);
        }
        GroupPermit::from_untyped(self.permit).finish_with(access, timeout)
    }

    /// Like [`Admission::wait`], without blocking.
    pub(crate) fn submit(self, access: LogAccess, timeout: Duration, done: WriteCallback) {
        #[cfg(feature = "cluster")]
        if let Some(copy) = self.copy {
            return copy.finish_async(access, timeout, done);
        }
        GroupPermit::from_untyped(self.permit).finish_async(access, timeout, done);
    }
}
