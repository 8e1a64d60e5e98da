//! The temporary directory of the test command. SDKs look there for their server before they download it, and find
//! this binary.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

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
/// The SDKs for Ruby, .NET and Rust have had fewer releases, and each link costs time at the start.
const YOUNG_MINOR_MAX: u32 = 39;
const PATCH_MAX: u32 = 9;

/// Java's SDK caches its server as `temporal-dev-server/VERSION/PLATFORM/temporal`.
const JAVA_CACHE: &str = "temporal-dev-server";
/// The directory in [`JAVA_CACHE`] to which every version is a symbolic link.
const JAVA_ANY_VERSION: &str = "mainstay";
const JAVA_PLATFORMS: [&str; 4] = ["linux_amd64", "linux_arm64", "darwin_amd64", "darwin_arm64"];
/// The first release of Java's SDK that starts a server is 1.38.
const JAVA_MINOR_MIN: u32 = 38;

/// The launcher is dated so far ahead, since an SDK downloads its server again when the file is older than a TTL.
const POSTDATED_BY: Duration = Duration::from_hours(365 * 24);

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

        let launcher_path = cache.directory.join(LAUNCHER);
        fs::write(&launcher_path, launcher(flags)?)?;
        fs::set_permissions(&launcher_path, Permissions::from_mode(0o700))?;
        File::open(&launcher_path)?.set_modified(SystemTime::now() + POSTDATED_BY)?;

        cache.link_sdk_versions()?;
        for version in versions.iter().map(String::as_str).chain(["latest"]) {
            for prefix in SERVER_VERSION_PREFIXES {
                cache.link(format!("{prefix}{version}"))?;
            }
        }
        cache.link_for_java(versions)?;

        Ok(cache)
    }

    /// SDKs cache their default server under a name with their own version. That is hard to find, so every likely name
    /// is linked to the launcher, a script that starts this binary.
    fn link_sdk_versions(&self) -> io::Result<()> {
        for version in sdk_versions(0..=MINOR_MAX) {
            for prefix in SDK_VERSION_PREFIXES {
                self.link(format!("{prefix}{version}"))?;
            }
        }

        for server in ["temporal", "temporal-test-server"] {
            for version in sdk_versions(0..=YOUNG_MINOR_MAX) {
                self.link(format!("{server}-sdk-ruby-{version}"))?;
                self.link(format!("{server}-sdk-rust-{version}"))?;
                // The version of a .NET assembly has four parts.
                self.link(format!("{server}-sdk-dotnet-{version}.0"))?;
            }
            // Rust's `default_cached_download` has this version in every release.
            self.link(format!("{server}-sdk-rust-0.1.0"))?;
        }
        Ok(())
    }

    fn link_for_java(&self, versions: &BTreeSet<String>) -> io::Result<()> {
        for platform in JAVA_PLATFORMS {
            let place = Path::new(JAVA_CACHE).join(JAVA_ANY_VERSION).join(platform);
            fs::create_dir_all(self.directory.join(&place))?;
            self.link(place.join("temporal"))?;
        }

        // The SDK writes a version's `+` as `_`, so two versions may have one name.
        let mut names: BTreeSet<String> = versions
            .iter()
            .map(|version| version.replace('+', "_"))
            .collect();
        names.insert("latest".into());
        names.extend(
            sdk_versions(JAVA_MINOR_MIN..=MINOR_MAX)
                .map(|version| format!("default-sdk-java-{version}")),
        );

        for name in names {
            symlink(JAVA_ANY_VERSION, self.directory.join(JAVA_CACHE).join(name))?;
        }
        Ok(())
    }

    fn link(&self, name: impl AsRef<Path>) -> io::Result<()> {
        fs::hard_link(self.directory.join(LAUNCHER), self.directory.join(name))
    }

    /// Makes a command use this directory, and keeps `go test` from using cached results.
    pub fn apply(&self, command: &mut Command) {
        // A JVM ignores `TMPDIR`. Its options may be quoted, but know no escapes.
        let directory = self.directory.to_string_lossy();
        let quote = if directory.contains('"') { '\'' } else { '"' };
        let java_option = format!("-Djava.io.tmpdir={quote}{directory}{quote}");
        append_option(command, "JAVA_TOOL_OPTIONS", &java_option);
        // A daemon of Gradle would outlive this directory, and go on using it.
        append_option(command, "GRADLE_OPTS", "-Dorg.gradle.daemon=false");

        command
            .env("TMPDIR", &self.directory)
            .env("GOFLAGS", &self.go_flags);
    }

    /// Replaces the servers that an SDK has downloaded under a name without a link. Returns whether there was one.
    pub fn replace_downloads(&self) -> io::Result<bool> {
        let mut has_replaced = self.replace_downloads_of_java()?;
        for entry in fs::read_dir(&self.directory)?.collect::<io::Result<Vec<_>>>()? {
            let name = entry.file_name().to_string_lossy().into_owned();
            let metadata = entry.metadata()?;

            // The launcher has many links, and a download has one.
            let is_executable = metadata.is_file() && metadata.mode() & 0o100 != 0;
            if name.starts_with("temporal-") && is_executable && metadata.nlink() == 1 {
                fs::remove_file(entry.path())?;
                self.link(name)?;
                has_replaced = true;
            }
        }
        Ok(has_replaced)
    }

    fn replace_downloads_of_java(&self) -> io::Result<bool> {
        // The tests may have cleaned their temporary directory.
        let Ok(entries) = fs::read_dir(self.directory.join(JAVA_CACHE)) else {
            return Ok(false);
        };

        let mut has_replaced = false;
        for entry in entries.collect::<io::Result<Vec<_>>>()? {
            // The versions that were foreseen are symbolic links, so any other directory is the SDK's.
            if entry.file_type()?.is_dir() && entry.file_name() != JAVA_ANY_VERSION {
                fs::remove_dir_all(entry.path())?;
                symlink(JAVA_ANY_VERSION, entry.path())?;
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

/// The versions `1.MINOR.PATCH` that an SDK may have.
fn sdk_versions(minors: RangeInclusive<u32>) -> impl Iterator<Item = String> {
    minors.flat_map(|minor| (0..=PATCH_MAX).map(move |patch| format!("1.{minor}.{patch}")))
}

/// Adds an option to those that the user has in a variable. It comes last, and so wins.
fn append_option(command: &mut Command, variable: &str, option: &str) {
    let mut options = std::env::var_os(variable).unwrap_or_default();
    if !options.is_empty() {
        options.push(" ");
    }
    options.push(option);
    command.env(variable, options);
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
