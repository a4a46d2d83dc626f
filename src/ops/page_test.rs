//! Tests of the status page's static files.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::fs;
use std::path::{Path, PathBuf};

use super::*;

/// Size budget for all files together, in bytes.
const LARGEST: usize = 60_000;

fn files(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { files(&path, found) } else { found.push(path) }
    }
}

#[test]
fn each_file_of_the_folder_is_served_and_they_are_small() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/ops/page");
    let mut found = Vec::new();
    files(&folder, &mut found);
    let mut bytes = 0;
    for path in found {
        let name = path.strip_prefix(&folder).unwrap().to_str().unwrap();
        let (_, text) = file(&format!("/{}", name.replace("index.html", "")))
            .unwrap_or_else(|| panic!("{name} is not served"));
        assert_eq!(text, fs::read_to_string(&path).unwrap());
        bytes += text.len();
    }
    assert!(bytes <= LARGEST, "{bytes} bytes");
}

#[test]
fn no_other_path_is_a_file() {
    for path in ["", "/index.html", "/page.js/", "/../page.rs", "/status"] {
        assert_eq!(file(path), None, "{path}");
    }
}
