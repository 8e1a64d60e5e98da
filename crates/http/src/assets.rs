//! A web interface that the user brings: the files of a static build, served as they are.
//!
//! A path that names no file is taken for a client-side route of the interface, so it gets `index.html`.

use std::io;
use std::path::{Path, PathBuf};

use http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use http::{HeaderValue, Response};
use http_body_util::{Either, Full};
use percent_encoding::percent_decode_str;
use tonic::Code;

use crate::handler::HttpResponse;
use crate::problem::Problem;

const INDEX: &str = "index.html";
/// Names of files below this folder contain a hash of their content.
const IMMUTABLE: &str = "/_app/immutable/";
const CACHE_FOR_EVER: HeaderValue = HeaderValue::from_static("public, max-age=31536000, immutable");
const CACHE_REVALIDATE: HeaderValue = HeaderValue::from_static("no-cache");
/// The interface may show its own pages in frames, and no other site may frame it.
const POLICY: HeaderValue = HeaderValue::from_static("frame-src 'self'; frame-ancestors 'self'");
const CONTENT_TYPES: [(&str, &str); 15] = [
    ("css", "text/css; charset=utf-8"),
    ("gif", "image/gif"),
    ("html", "text/html; charset=utf-8"),
    ("ico", "image/x-icon"),
    ("jpg", "image/jpeg"),
    ("js", "text/javascript; charset=utf-8"),
    ("json", "application/json"),
    ("map", "application/json"),
    ("mjs", "text/javascript; charset=utf-8"),
    ("png", "image/png"),
    ("svg", "image/svg+xml"),
    ("txt", "text/plain; charset=utf-8"),
    ("wasm", "application/wasm"),
    ("webmanifest", "application/manifest+json"),
    ("woff2", "font/woff2"),
];

/// Answers a path of the interface.
///
/// # Errors
/// If the directory cannot be read.
pub(crate) async fn serve(root: &Path, path: &str) -> Result<HttpResponse, Problem> {
    let root = root.to_owned();
    let requested = relative(path);
    let read = tokio::task::spawn_blocking(move || read_or_index(&root, requested.as_deref()));
    let unreadable = |error: &dyn std::fmt::Display| {
        Problem::new(Code::Internal, format!("the web interface: {error}"))
    };
    let (name, bytes) = read
        .await
        .map_err(|error| unreadable(&error))?
        .map_err(|error| unreadable(&error))?;

    let mut answer = Response::new(Either::Left(Full::new(bytes.into())));
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type(&name)));
    headers.insert(
        CACHE_CONTROL,
        if path.starts_with(IMMUTABLE) {
            CACHE_FOR_EVER
        } else {
            CACHE_REVALIDATE
        },
    );
    if name.ends_with(INDEX) {
        headers.insert(CONTENT_SECURITY_POLICY, POLICY);
    }

    Ok(answer)
}

/// Reads the requested file, or `index.html` if there is no such file. Returns its path and its bytes.
fn read_or_index(root: &Path, requested: Option<&Path>) -> io::Result<(PathBuf, Vec<u8>)> {
    if let Some(requested) = requested
        && let Some(file) = read(root, requested)?
    {
        return Ok(file);
    }

    read(root, Path::new(INDEX))?.ok_or(io::ErrorKind::NotFound.into())
}

/// The relative file path for a URL path. `None` for the root, and if a segment is hidden or could leave the directory.
fn relative(path: &str) -> Option<PathBuf> {
    let mut file = PathBuf::new();
    for segment in path.split('/').filter(|segment| !segment.is_empty()) {
        let name = percent_decode_str(segment).decode_utf8().ok()?;
        if name.starts_with('.') || name.contains(['/', '\\', '\0', ':']) {
            return None;
        }
        file.push(name.as_ref());
    }

    (!file.as_os_str().is_empty()).then_some(file)
}

/// Reads a file below `root`, and returns its canonical path and its bytes. `None` if there is no such file.
fn read(root: &Path, file: &Path) -> io::Result<Option<(PathBuf, Vec<u8>)>> {
    let root = root.canonicalize()?;
    let Ok(file) = root.join(file).canonicalize() else {
        return Ok(None);
    };

    // A symbolic link may lead out of the directory.
    if !file.starts_with(&root) || !file.is_file() {
        return Ok(None);
    }
    std::fs::read(&file).map(|bytes| Some((file, bytes)))
}

fn content_type(file: &Path) -> &'static str {
    let extension = file
        .extension()
        .and_then(|extension| extension.to_str())
        .unwrap_or_default();
    CONTENT_TYPES
        .iter()
        .find(|(known, _)| *known == extension)
        .map_or("application/octet-stream", |(_, content_type)| content_type)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_names_are_files() {
        assert_eq!(
            relative("/_app/x%20y.js"),
            Some(PathBuf::from("_app/x y.js"))
        );
        for path in [
            "/",
            "",
            "/../x",
            "/%2e%2e/x",
            "/a/..%2fx",
            "/a%5cb",
            "/.git/config",
            "/%00",
            "/%ff",
            "/c:/x",
        ] {
            assert_eq!(relative(path), None, "{path}");
        }
    }
}
