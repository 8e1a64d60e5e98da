//! The temporary directory of the test command. SDKs look there for their server before they download it, and find
//! this binary.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::PathBuf;
use std::process::Command;

use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;

use crate::child::quoted;
use crate::serve::test_server::TestServerFlags;

/// The name of the script that starts this binary. All other files are hard links to it.
const LAUNCHER: &str = "mainstay";
/// Names under which SDKs cache their server, if they are followed by the version of the SDK.
const SDK_VERSION_PREFIXES: [&str; 5] = [
    "temporal-sdk-python-",
    "temporal-test-server-sdk-python-",
    "temporal-sdk-typescript-",
    "temporal-test-server-sdk-typescript-",
    "temporal-cli-go-sdk-",
];
/// The same, if they are followed by a version of the server.
const SERVER_VERSION_PREFIXES: [&str; 3] = ["temporal-test-server-", "temporal-cli-", "temporal-"];
/// Each SDK version up to these gets a link, since each package manager hides the installed one in another place.
const MINOR_MAX: u32 = 79;
const PATCH_MAX: u32 = 9;

/// A temporary directory in which every server that an SDK may look for is this binary. Dropping it removes it.
pub struct SdkCache {
    directory: PathBuf,
    go_flags: String,
}

impl SdkCache {
    /// Creates the directory. `versions` are the server versions that the tests ask for by name.
    pub fn create(versions: &BTreeSet<String>, flags: &TestServerFlags) -> io::Result<Self> {
        // The path is short, since tests make Unix sockets in it.
        let directory = std::path::absolute(
            std::env::temp_dir().join(format!("mainstay-{:08x}", TokioRuntime::random() as u32)),
        )?;
        DirBuilder::new().mode(0o700).create(&directory)?;
        let cache = Self {
            directory,
            go_flags: go_flags(),
        };

        fs::write(cache.directory.join(LAUNCHER), launcher(flags)?)?;
        fs::set_permissions(
            cache.directory.join(LAUNCHER),
            Permissions::from_mode(0o700),
        )?;

        // SDKs cache their server under a name with a version. The installed SDK's version is hard to find, so every
        // likely name is linked to the launcher, a script that starts this binary.
        for minor in 0..=MINOR_MAX {
            for patch in 0..=PATCH_MAX {
                for prefix in SDK_VERSION_PREFIXES {
                    cache.link(&format!("{prefix}1.{minor}.{patch}"))?;
                }
            }
        }
        for version in versions.iter().map(String::as_str).chain(["latest"]) {
            for prefix in SERVER_VERSION_PREFIXES {
                cache.link(&format!("{prefix}{version}"))?;
            }
        }

        Ok(cache)
    }

    fn link(&self, name: &str) -> io::Result<()> {
        fs::hard_link(self.directory.join(LAUNCHER), self.directory.join(name))
    }

    /// Makes a command use this directory, and keeps `go test` from using cached results.
    pub fn apply(&self, command: &mut Command) {
        command
            .env("TMPDIR", &self.directory)
            .env("GOFLAGS", &self.go_flags);
    }

    /// Replaces the servers that an SDK has downloaded under a name without a link. Returns whether there was one.
    pub fn replace_downloads(&self) -> io::Result<bool> {
        let mut has_replaced = false;
        for entry in fs::read_dir(&self.directory)?.collect::<io::Result<Vec<_>>>()? {
            let name = entry.file_name().to_string_lossy().into_owned();
            let metadata = entry.metadata()?;

            // The launcher has many links, and a download has one.
            let is_executable = metadata.is_file() && metadata.mode() & 0o100 != 0;
            if name.starts_with("temporal-") && is_executable && metadata.nlink() == 1 {
                fs::remove_file(entry.path())?;
                self.link(&name)?;
                has_replaced = true;
            }
        }
        Ok(has_replaced)
    }
}

impl Drop for SdkCache {
    fn drop(&mut self) {
        let _left = fs::remove_dir_all(&self.directory);
    }
}

/// Returns the script that starts this binary. A link to the binary would not do: TypeScript's SDK replaces a file that
/// is a day old, and the servers need the flags.
fn launcher(flags: &TestServerFlags) -> io::Result<String> {
    let attributes = flags
        .search_attribute
        .iter()
        .map(|value| format!("--search-attribute={value}"));
    let values = flags
        .dynamic_config_value
        .iter()
        .map(|value| format!("--dynamic-config-value={value}"));
    let flags: Vec<OsString> = attributes.chain(values).map(Into::into).collect();

    Ok(format!(
        "#!/bin/sh\nexec {} \"$@\" {}\n",
        quoted(&[std::env::current_exe()?.into()]),
        quoted(&flags)
    ))
}

/// Returns `GOFLAGS` for the tests. Without `-count`, `go test` repeats a cached result and runs nothing.
///
/// Setting the variable hides what `go env -w` has stored, so those flags are copied into it.
fn go_flags() -> String {
    let go_env = Command::new("go")
        .args(["env", "GOFLAGS"])
        .env("GOTOOLCHAIN", "local")
        .output();
    let stored = || {
        String::from_utf8_lossy(&go_env.map(|output| output.stdout).unwrap_or_default())
            .into_owned()
    };

    format!(
        "-count=1 {}",
        std::env::var("GOFLAGS").unwrap_or_else(|_| stored()).trim()
    )
}
