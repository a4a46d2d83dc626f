//! Tests of the status page's static files.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::fs;
use std::path::{Path, PathBuf};

use super::*;

/// Size budget for all files together, in bytes.
const MAX_BYTES: usize = 63_000;

fn files(folder: &Path, paths: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { files(&path, paths) } else { paths.push(path) }
    }
}

#[test]
fn all_files_are_served_within_the_size_budget() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/ops/page");
    let mut paths = Vec::new();
    files(&folder, &mut paths);
    let mut bytes = 0;
    for path in paths {
        let name = path.strip_prefix(&folder).unwrap().to_str().unwrap();
        let (_, text) = file(&format!("/{}", name.replace("index.html", "")))
            .unwrap_or_else(|| panic!("{name} is not served"));
        assert_eq!(text, fs::read_to_string(&path).unwrap());
        bytes += text.len();
    }
    assert!(bytes <= MAX_BYTES, "the files exceed the size budget: {bytes} bytes");
}

#[test]
fn unknown_paths_are_not_served() {
    for path in ["", "/index.html", "/page.js/", "/../page.rs", "/status"] {
        assert_eq!(file(path), None, "{path}");
    }
}
