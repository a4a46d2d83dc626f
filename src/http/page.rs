//! The status page: static files whose scripts fetch `/status` from the browser.
//!
//! The files use relative paths, so a host can serve them under any path prefix.

/// The `Content-Security-Policy` to serve the files with. It restricts scripts, styles and
/// connections to the page's own origin.
pub const CONTENT_SECURITY_POLICY: &str =
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'";

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Returns the content type and contents of the static file at `path`, if there is one.
///
/// The files contain no cluster data, so they need no token. The page prompts for the token if
/// `/status` requires it.
pub fn file(path: &str) -> Option<(&'static str, &'static str)> {
    Some(match path {
        "/" => ("text/html; charset=utf-8", include_str!("page/index.html")),
        "/page.css" => ("text/css; charset=utf-8", include_str!("page/page.css")),
        "/page.js" => (SCRIPT, include_str!("page/page.js")),
        "/card.js" => (SCRIPT, include_str!("page/card.js")),
        "/cluster.js" => (SCRIPT, include_str!("page/cluster.js")),
        "/controls.js" => (SCRIPT, include_str!("page/controls.js")),
        "/groups.js" => (SCRIPT, include_str!("page/groups.js")),
        "/leases.js" => (SCRIPT, include_str!("page/leases.js")),
        "/graphics.js" => (SCRIPT, include_str!("page/graphics.js")),
        "/format.js" => (SCRIPT, include_str!("page/format.js")),
        "/timeline.js" => (SCRIPT, include_str!("page/timeline.js")),
        "/work.js" => (SCRIPT, include_str!("page/work.js")),
        "/lit-html/lit-html.js" => (SCRIPT, include_str!("page/lit-html/lit-html.js")),
        "/lit-html/directive.js" => (SCRIPT, include_str!("page/lit-html/directive.js")),
        "/lit-html/directive-helpers.js" => {
            (SCRIPT, include_str!("page/lit-html/directive-helpers.js"))
        }
        "/lit-html/directives/repeat.js" => {
            (SCRIPT, include_str!("page/lit-html/directives/repeat.js"))
        }
        "/lit-html/LICENSE" => ("text/plain; charset=utf-8", include_str!("page/lit-html/LICENSE")),
        _ => return None,
    })
}

/// Tests of the status page's static files.
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
    use std::fs;
    use std::path::{Path, PathBuf};

    use super::*;

    fn files(folder: &Path, paths: &mut Vec<PathBuf>) {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() { files(&path, paths) } else { paths.push(path) }
        }
    }

    #[test]
    fn all_files_are_served() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/http/page");
        let mut paths = Vec::new();
        files(&folder, &mut paths);
        for path in paths {
            let name = path.strip_prefix(&folder).unwrap().to_str().unwrap();
            let (_, text) = file(&format!("/{}", name.replace("index.html", "")))
                .unwrap_or_else(|| panic!("{name} is not served"));
            assert_eq!(text, fs::read_to_string(&path).unwrap());
        }
    }

    #[test]
    fn unknown_paths_are_not_served() {
        for path in ["", "/index.html", "/page.js/", "/../page.rs", "/status"] {
            assert_eq!(file(path), None, "{path}");
        }
    }
}
