//! `tenure cert check`: verifies the certificates of a directory, and shows when they expire.

use std::fs;
use std::path::{Path, PathBuf};

use serde::Serialize;
use tenure::base::Status;
use tenure::node::check_certificate;

use super::CA;
use super::x509::{Files, SCHEME, Summary, read_pem};
use crate::error::{Error, Exit, Result};
use crate::output::Output;

#[derive(Serialize)]
struct Row {
    file: String,
    #[serde(flatten)]
    summary: Summary,
    /// Why a node would reject the certificate.
    problem: Option<String>,
}

pub fn run(dir: &Path, within_days: Option<u16>, out: &Output) -> Result<Exit> {
    let ca = Files::new(dir, CA).certificate;
    let ca = ca.exists().then(|| read_pem(&ca)).transpose()?;
    let row = |path: &PathBuf| -> Result<Row> {
        let summary = Summary::read(path)?;
        // The directory may also hold CAs, and the certificates of other programs.
        let is_of_node = summary.uri.as_ref().is_some_and(|uri| uri.starts_with(SCHEME));
        let problem = if is_of_node { problem(path, ca.as_deref())? } else { None };
        Ok(Row { file: path.display().to_string(), summary, problem })
    };
    let rows: Vec<Row> = certificate_paths(dir)?.iter().map(row).collect::<Result<_>>()?;
    if rows.is_empty() {
        return Err(Error::usage(format!(
            "cannot check expiry: there are no certificates (*.pem) in {}; check --dir",
            dir.display()
        )));
    }
    out.table(&rows, &["file", "uri", "days_left", "problem"], "")?;
    let expires_soon = |summary: &Summary| {
        within_days.map_or(summary.is_due, |days| summary.days_left < days.into())
    };
    let is_good = |row: &Row| row.problem.is_none() && !expires_soon(&row.summary);
    Ok(Exit::success_if(rows.iter().all(is_good)))
}

fn problem(certificate: &Path, ca: Option<&str>) -> Result<Option<String>> {
    let key = match read_pem(&certificate.with_extension("key")) {
        Ok(key) => Some(key),
        // The key may be kept elsewhere, and the user that monitors expiry may not read it.
        Err(Error::Library(error)) if error.status() == Status::Io => None,
        Err(error) => return Ok(Some(error.to_string())),
    };
    let (key, ca) = (key.as_deref().map(str::as_bytes), ca.map(str::as_bytes));
    Ok(check_certificate(read_pem(certificate)?.as_bytes(), key, ca).err())
}

fn certificate_paths(dir: &Path) -> Result<Vec<PathBuf>> {
    if !dir.is_dir() {
        return Ok(Vec::new());
    }
    let mut paths: Vec<PathBuf> = fs::read_dir(dir)
        .and_then(|entries| entries.map(|entry| entry.map(|entry| entry.path())).collect())
        .map_err(|error| Error::io(format_args!("read {}", dir.display()), &error))?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "pem"));
    paths.sort();
    Ok(paths)
}
