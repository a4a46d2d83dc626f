//! `tenure completions` and `tenure man`, which are generated from the parser's definition.

use std::fs;
use std::path::Path;

use clap_complete::Shell;

use crate::context::Context;
use crate::error::{Error, Exit, Result};
use crate::parser;

pub fn completions(shell: Shell, context: &Context) -> Result<Exit> {
    // The generator panics if a write fails, so it writes to a buffer instead of standard output.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut parser::definition(), "tenure", &mut script);
    context.out.raw(script)?;
    Ok(Exit::SUCCESS)
}

pub fn man(directory: &Path) -> Result<Exit> {
    fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(parser::definition(), directory))
        .map_err(|e| Error::io(format_args!("write man pages to {}", directory.display()), &e))?;
    Ok(Exit::SUCCESS)
}
