//! Where cargo keeps the sources of a workspace's dependencies, from `cargo metadata`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::Deserialize;

use crate::Failure;

/// The packages that a workspace's lock file names for this machine.
#[derive(Deserialize)]
pub struct Metadata {
    packages: Vec<Package>,
}

#[derive(Deserialize)]
struct Package {
    name: String,
    manifest_path: PathBuf,
}

impl Metadata {
    /// Asks cargo, which downloads the packages that it does not have yet.
    pub fn of(workspace: &Path) -> Result<Self, Failure> {
        let output = Command::new("cargo")
            .args(["metadata", "--format-version", "1", "--locked"])
            .args(["--filter-platform", "host-tuple"])
            .current_dir(workspace)
            .stderr(Stdio::inherit())
            .output()
            .map_err(|error| format!("cargo did not start: {error}"))?;
        if !output.status.success() {
            return Err(format!("cargo metadata failed ({})", output.status));
        }

        serde_json::from_slice(&output.stdout)
            .map_err(|error| format!("cargo's metadata cannot be read: {error}"))
    }

    /// The directory with the sources of a package.
    pub fn directory_of(&self, name: &str) -> Option<PathBuf> {
        let package = self.packages.iter().find(|package| package.name == name)?;
        package.manifest_path.parent().map(Path::to_path_buf)
    }

    /// Describes packages that are each in a folder of their name.
    #[cfg(test)]
    pub fn with_packages(names: &[&str]) -> Self {
        let package = |name: &&str| Package {
            name: (*name).to_owned(),
            manifest_path: Path::new(name).join("Cargo.toml"),
        };

        Self {
            packages: names.iter().map(package).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_is_found_by_its_whole_name() {
        let json = r#"{"version":1,"packages":[
            {"name":"lz4-sys-extra","manifest_path":"/c/lz4-sys-extra-1.0.0/Cargo.toml"},
            {"name":"lz4-sys","manifest_path":"/c \"d\"/lz4-sys-1.11.1+lz4-1.10.0/Cargo.toml"}]}"#;
        let metadata: Metadata = serde_json::from_str(json).expect("parsed");

        assert_eq!(
            metadata.directory_of("lz4-sys"),
            Some("/c \"d\"/lz4-sys-1.11.1+lz4-1.10.0".into())
        );
        assert_eq!(metadata.directory_of("librocksdb-sys"), None);
    }
}
