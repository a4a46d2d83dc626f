//! The counterpart of `linux.rs` for macOS, where a job cannot be supervised.
//!
//! POSIX has no way to adopt or list orphaned descendants, so part of a job could keep running
//! without its lock. [`check_support`] therefore fails before any other function here is called.

use std::io;
use std::process::Command;

use rustix::process::Signal;
use tenure::base::{Error, Status};

use super::processes::Descendant;
use crate::error::Result;

pub fn check_support() -> Result<()> {
    let message = "cannot supervise the program: this system cannot track orphaned processes; run \
                   the command on Linux, or use the library";
    Err(Error::new(Status::Unsupported, message).into())
}

pub fn adopt_orphans() -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub fn signal_on_parent_death(_: &mut Command, _: Option<Signal>) {}

pub fn is_from_terminal(_: &libc::siginfo_t) -> bool {
    false
}

pub fn descendants() -> Vec<Descendant> {
    Vec::new()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::error::Exit;
    use crate::job::{OnLoss, StopPolicy, supervise};

    #[test]
    fn supervision_is_unsupported() {
        let (grace, kill_margin) = (Duration::ZERO, Duration::ZERO);
        let policy = StopPolicy { on_loss: OnLoss::Kill, grace, kill_margin };
        let result = supervise(policy, |_| Ok(Exit::SUCCESS));
        assert_eq!(result.err().map(|error| error.code()), Some("UNSUPPORTED"));
    }
}
