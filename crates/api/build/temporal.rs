//! Finds Temporal's proto files in the package `temporalio-protos`, which is locked and downloaded but never compiled.

use std::env;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;

const PACKAGE: &str = "temporalio-protos";

/// The package's folder of proto files. Cargo downloads it if it is neither cached nor vendored.
pub fn proto_directory() -> Result<PathBuf, Box<dyn Error>> {
    let output = Command::new(env::var("CARGO")?)
        .args([
            "metadata",
            "--format-version",
            "1",
            "--features",
            "mainstay-api/proto-files",
        ])
        .args(["--filter-platform", "host-tuple"])
        .output()?;
    if !output.status.success() {
        let reason = String::from_utf8_lossy(&output.stderr);
        return Err(format!(
            "cannot locate {PACKAGE}; run `cargo fetch` before an offline build: {reason}"
        )
        .into());
    }

    // The JSON is searched as text, since a JSON library would be compiled once more for this script.
    let metadata = String::from_utf8(output.stdout)?;
    let manifests = metadata
        .split("\"manifest_path\":\"")
        .skip(1)
        .filter_map(|rest| rest.split('"').next());
    let mut packages = manifests.filter_map(|manifest| Path::new(manifest).parent());
    let package = packages.find(|folder| {
        folder
            .file_name()
            .is_some_and(|name| name.to_string_lossy().starts_with(PACKAGE))
    });

    Ok(package
        .ok_or_else(|| format!("`cargo metadata` does not list {PACKAGE}"))?
        .join("protos"))
}
