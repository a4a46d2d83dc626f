//! `tenure version`.

use serde_json::json;

use crate::context::Context;
use crate::error::{Exit, Result};

const VERSION: &str = env!("CARGO_PKG_VERSION");

pub fn run(context: &Context) -> Result<Exit> {
    context.out.value(&json!({ "version": VERSION }), format_args!("tenure {VERSION}"))?;
    Ok(Exit::SUCCESS)
}
