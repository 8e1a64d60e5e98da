//! The servers of earlier releases, which tests play against today's. Each is built once from its commit and kept in the build cache.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use crate::cargo::{self, Profile, first_build};
use crate::report::Missing;
use crate::{Failure, rocksdb, run, setup};

/// A released commit. Each has a step in `cargo xtask test --long`.
pub struct Release {
    version: &'static str,
    commit: &'static str,
    /// The package that has its binary.
    package: &'static str,
}

/// Feature level 1.
pub const FIRST: Release = Release {
    version: "0.1.0",
    commit: "b00438e7df8bf78a97edc13e2678f46b67d0dbc6",
    package: "mainstay-server",
};
/// Feature level 2.
pub const SECOND: Release = Release {
    version: "0.1.1",
    commit: "491048c2bca25f2c10fa698dd23b23350b0ac141",
    package: "mainstay",
};
/// Feature level 3.
pub const THIRD: Release = Release {
    version: "0.1.2",
    commit: "1ea8f0be1f37d5564089e27d655408c282e4a8c3",
    package: "mainstay",
};
/// Feature level 4.
pub const LATEST: Release = Release {
    version: "0.2.0",
    commit: "c0be0ffa54dd744c1f33f753ec3702f528215c7b",
    package: "mainstay",
};

pub const LOG_DIGESTS: &str = "log_digests";

/// About how much longer its build takes than that of RocksDB: eight processor minutes, most of them one after the other.
const TO_ROCKSDB: f64 = 2.5;

/// Where the server is, after it was built if need be. Building needs the release's commit, which a shallow clone
/// or a source tarball lacks.
pub fn server(release: &Release) -> Result<Result<PathBuf, Failure>, Missing> {
    program(release, "mainstay")
}

/// The same for today's example of this name, with the release's state machine.
pub fn log_digests(release: &Release) -> Result<Result<PathBuf, Failure>, Missing> {
    program(release, LOG_DIGESTS)
}

fn program(release: &Release, name: &str) -> Result<Result<PathBuf, Failure>, Missing> {
    let cache = setup::cache().ok_or(Missing(
        "there is no cache directory: neither XDG_CACHE_HOME nor HOME is set".into(),
    ))?;
    let directory = cache.join("released").join(&release.commit[..7]);
    let binary = directory.join(name);
    if !binary.exists() {
        look_for_commit(release)?;
        if let Err(failure) = build(release, &directory, &binary) {
            return Ok(Err(failure));
        }
    }
    Ok(Ok(binary))
}

fn look_for_commit(
    Release {
        version, commit, ..
    }: &Release,
) -> Result<(), Missing> {
    let found = Command::new("git")
        .args(["cat-file", "-e", &format!("{commit}^{{commit}}")])
        .output();
    if found.is_ok_and(|found| found.status.success()) {
        return Ok(());
    }
    let remedy = if Path::new(".git").exists() {
        "this clone lacks it; `git fetch --unshallow` fetches it"
    } else {
        "a source tarball has none; run it in a full clone"
    };
    Err(Missing(format!(
        "the suite `rolling upgrade` needs the git history to build release {version} ({}), and {remedy}",
        &commit[..7]
    )))
}

/// Everything happens below `directory`. Only the binary stays there.
fn build(release: &Release, directory: &Path, binary: &Path) -> Result<(), Failure> {
    let failed = |error: io::Error| format!("{}: {error}", directory.display());
    fs::create_dir_all(directory).map_err(failed)?;
    let lock = fs::File::create(directory.join("lock")).map_err(failed)?;
    // Another checkout may be building it.
    lock.lock().map_err(failed)?;
    if binary.exists() {
        return Ok(());
    }
    let (source, target) = (directory.join("source"), directory.join("target"));
    let clean = || {
        [&source, &target]
            .into_iter()
            .filter(|path| path.exists())
            .try_for_each(fs::remove_dir_all)
    };
    // An earlier try may have been interrupted.
    clean().map_err(failed)?;
    unpack(release, directory, &source)?;
    adopt_profiles(&source).map_err(failed)?;
    // What cannot be shared is compiled.
    let _ = share_libraries(&Profile::Dev.directory(), &target.join("debug"));
    let mut cargo = cargo::plain();
    let built = if binary.ends_with(LOG_DIGESTS) {
        let example = Path::new("crates/shard/examples/log_digests.rs");
        let copy = source.join(example);
        fs::create_dir_all(copy.with_file_name(""))
            .and_then(|()| fs::copy(example, copy))
            .map_err(failed)?;
        cargo.args(["build", "--locked", "--workspace", "--example", LOG_DIGESTS]);
        target.join("debug/examples").join(LOG_DIGESTS)
    } else {
        // Today's libraries have the features that the whole workspace needs, and fit only a build that selects it too.
        // Older releases have other versions of them in any case.
        let packages: &[&str] = if release.commit == LATEST.commit {
            &["--workspace"]
        } else {
            &["--package", release.package]
        };
        cargo
            .args(["build", "--locked", "--bin", "mainstay"])
            .args(packages);
        target.join("debug/mainstay")
    };
    cargo.current_dir(&source).env("CARGO_TARGET_DIR", &target);
    // It is built once, so the state of incremental compilation would only cost time.
    cargo.env("CARGO_INCREMENTAL", "0");
    // The published binary has none either.
    cargo.env("CARGO_PROFILE_DEV_DEBUG_ASSERTIONS", "false");
    rocksdb::link_into(&mut cargo)?;
    first_build(
        &mut cargo,
        "compiling an earlier release, once for this machine",
        "released",
        Some(TO_ROCKSDB),
    )?;
    // Two thirds of the file are for debuggers.
    let _ = Command::new("strip")
        .arg("--strip-debug")
        .arg(&built)
        .status();
    fs::rename(&built, binary)
        .and_then(|()| clean())
        .map_err(failed)
}

/// The release's files, without a trace in the checkout.
fn unpack(release: &Release, directory: &Path, source: &Path) -> Result<(), Failure> {
    let archive = directory.join("source.tar");
    fs::create_dir_all(source).map_err(|error| format!("{}: {error}", source.display()))?;
    run(Command::new("git")
        .args(["archive", "--format", "tar", "--output"])
        .arg(&archive)
        .arg(release.commit))?;
    run(Command::new("tar")
        .arg("-xf")
        .arg(&archive)
        .arg("-C")
        .arg(source))?;
    fs::remove_file(&archive).map_err(|error| format!("{}: {error}", archive.display()))
}

/// Today's profiles and flags take the place of the release's: a library that is compiled in another way is another library.
fn adopt_profiles(source: &Path) -> io::Result<()> {
    fs::copy(".cargo/config.toml", source.join(".cargo/config.toml"))?;
    let manifest = source.join("Cargo.toml");
    let (old, new) = (
        fs::read_to_string(&manifest)?,
        fs::read_to_string("Cargo.toml")?,
    );
    fs::write(manifest, with_profiles_of(&old, &new))
}

/// In both manifests the profiles are the end.
fn with_profiles_of(old: &str, new: &str) -> String {
    const BEGIN: &str = "\n[profile.";
    let kept = old.split_once(BEGIN).map_or(old, |(before, _)| before);
    new.split_once(BEGIN)
        .map_or(old.to_owned(), |(_, profiles)| {
            format!("{kept}{BEGIN}{profiles}")
        })
}

/// Gives cargo the libraries of others that today's server is built with. It looks itself which of them fit.
fn share_libraries(from: &Path, to: &Path) -> io::Result<()> {
    // Cargo has a directory for each package, with its libraries and their fingerprints.
    fs::create_dir_all(to.join("build"))?;

    // The copies keep their times, by which cargo knows what is fresh.
    let copied = Command::new("cp")
        .arg("-a")
        .args(of_others(&from.join("build"))?)
        .arg(to.join("build"))
        .status()?;
    if !copied.success() {
        return Err(io::Error::other("cp failed"));
    }
    Ok(())
}

/// What is in a directory of cargo's, but for our own crates: the release has others of the same names.
fn of_others(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let is_ours = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        ["mainstay", "xtask"]
            .iter()
            .any(|ours| name.starts_with(ours))
    };
    let paths: io::Result<Vec<PathBuf>> = fs::read_dir(directory)?
        .map(|entry| Ok(entry?.path()))
        .collect();
    Ok(paths?.into_iter().filter(|path| !is_ours(path)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profiles_are_todays_and_the_rest_is_the_releases() {
        let old = "[workspace]\nmembers = []\n\n[profile.dev]\nopt-level = 2\n";
        let new = "[workspace]\nmembers = [\"x\"]\n\n[profile.dev]\nopt-level = 1\n\n[profile.release]\nlto = true\n";
        let both = "[workspace]\nmembers = []\n\n[profile.dev]\nopt-level = 1\n\n[profile.release]\nlto = true\n";
        assert_eq!(with_profiles_of(old, new), both);
        assert_eq!(with_profiles_of(old, "[workspace]\n"), old);
    }

    #[test]
    fn our_own_libraries_are_not_shared() {
        let scratch = std::env::temp_dir().join(format!("mainstay-share-{}", std::process::id()));
        let (from, to) = (scratch.join("from"), scratch.join("to"));
        let others = [
            "build/serde/1/out/libserde-1.rlib",
            "build/serde/1/fingerprint/lib-serde",
        ];
        let ours = [
            "build/mainstay-api/1/out/libmainstay_api-1.rlib",
            "build/xtask/1/fingerprint/bin-xtask",
        ];
        for name in others.iter().chain(&ours) {
            let file = from.join(name);
            fs::create_dir_all(file.with_file_name("")).expect("a directory");
            fs::write(file, "").expect("a file");
        }

        share_libraries(&from, &to).expect("shared");

        let is_shared = |name: &str| to.join(name).exists();
        assert_eq!(others.map(is_shared), [true, true]);
        assert_eq!(ours.map(is_shared), [false, false]);
        fs::remove_dir_all(&scratch).expect("removed");
    }
}
