//! The command `version`.

use serde_json::json;

use crate::Program;
use crate::context::Context;
use crate::error::{Exit, Result};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Prints the versions of the program and the kernel.
pub fn run<P: Program>(context: &Context) -> Result<Exit> {
    let uname = rustix::system::uname();
    let (system, kernel) = (uname.sysname().to_string_lossy(), uname.release().to_string_lossy());
    context.out.value(
        &json!({ "tenure": VERSION, "system": system, "kernel": kernel }),
        format_args!("{} {VERSION} ({system} {kernel})", P::NAME),
    )?;
    Ok(Exit::SUCCESS)
}
