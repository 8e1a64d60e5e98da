//! Static files that are embedded in the binary. Their URLs contain a hash of all of them, so browsers may cache them
//! for ever.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::LazyLock;

use axum::extract::Path;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};

use crate::problem::Problem;

/// Defines `FILES`: the name and the content of each listed file of `assets/`.
macro_rules! embedded {
    ($($name:literal),* $(,)?) => {
        const FILES: &[(&str, &str)] = &[$(($name, include_str!(concat!("../assets/", $name)))),*];
    };
}

embedded!(
    "style.css",
    "mark.svg",
    "main.js",
    "codec.js",
    "complete.js",
    "details.js",
    "dialogs.js",
    "keys.js",
    "list.js",
    "live.js",
    "selection.js",
    "switches.js",
    "times.js"
);

/// A hash of all files, which changes their URLs whenever one of them changes.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let mut hasher = DefaultHasher::new();
    FILES.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
});

/// The URL of a file, below the public path `base`.
pub fn href(base: &str, name: &str) -> String {
    format!("{base}/assets/{}/{name}", *VERSION)
}

/// Serves a file. The version in the path is ignored, since the binary contains only one.
pub async fn asset(Path((_, name)): Path<(String, String)>) -> Result<Response, Problem> {
    let file = FILES.iter().find(|(file_name, _)| *file_name == name);
    let (_, text) = file.ok_or_else(|| Problem::not_found("There is no such file."))?;
    let content_type = match name.rsplit('.').next() {
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };

    Ok((
        [
            (CONTENT_TYPE, content_type),
            (CACHE_CONTROL, "public, max-age=31536000, immutable"),
        ],
        *text,
    )
        .into_response())
}
