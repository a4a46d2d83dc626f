//! The commands `completions` and `man`, which are generated from the parser's definition.

use std::fs;
use std::path::Path;

use clap_complete::Shell;

use crate::context::Context;
use crate::error::{Error, Exit, Result};
use crate::{Program, parser};

/// Prints a completion script.
pub fn completions<P: Program>(shell: Shell, context: &Context) -> Result<Exit> {
    // The generator panics if a write fails, so it writes to a buffer instead of standard output.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut parser::definition::<P>(), P::NAME, &mut script);
    context.out.raw(script)?;
    Ok(Exit::SUCCESS)
}

/// Writes the man pages to `directory`.
pub fn man<P: Program>(directory: &Path) -> Result<Exit> {
    fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(parser::definition::<P>(), directory))
        .map_err(|e| Error::io(format_args!("write man pages to {}", directory.display()), &e))?;
    Ok(Exit::SUCCESS)
}
