//! Reuse of the dependencies that the development build has compiled. Cargo shares nothing between two of its directories,
//! not even procedural macros and build scripts, which are the same in every profile.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use crate::cargo::Profile;

/// Fills the directory of another build, unless cargo has already used it. Cargo finds out which files fit, and compiles the rest.
pub fn reuse_in(directory: &Path) {
    // It only saves time, and there may be no development build.
    let _ = copy(&Profile::Dev.directory(), directory);
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let libraries = of_others(&from.join("deps"))?;
    // Cargo locks this file while it builds. Creating it fails where cargo has been, and the lock makes cargo wait.
    fs::create_dir_all(to)?;
    let lock = fs::File::create_new(to.join(".cargo-lock"))?;
    lock.lock()?;
    // Libraries are only read, or replaced as a whole: another name for the same file will do.
    fs::create_dir_all(to.join("deps"))?;
    for file in libraries {
        let is_library =
            file.extension().and_then(OsStr::to_str).is_some_and(|end| ["rlib", "rmeta", "so"].contains(&end));
        if let (true, Some(name)) = (is_library, file.file_name()) {
            fs::hard_link(&file, to.join("deps").join(name))?;
        }
    }
    // Small files that cargo may write to are copied, with their times, by which it knows what is fresh.
    // Fingerprints come last, so that an interrupted copy leaves nothing incomplete that looks fresh.
    for part in ["build", ".fingerprint"] {
        fs::create_dir_all(to.join(part))?;
        let copied = Command::new("cp").arg("-a").args(of_others(&from.join(part))?).arg(to.join(part)).status()?;
        if !copied.success() {
            return Err(io::Error::other("cp failed"));
        }
    }
    Ok(())
}

/// What is in a directory of cargo's, but for our own crates: a release has others of the same names.
fn of_others(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let is_ours = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        ["mainstay", "xtask"].iter().any(|ours| name.trim_start_matches("lib").starts_with(ours))
    };
    let paths: io::Result<Vec<PathBuf>> = fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect();
    Ok(paths?.into_iter().filter(|path| !is_ours(path)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_takes_only_dependencies_and_only_once() {
        let scratch = std::env::temp_dir().join(format!("mainstay-share-{}", std::process::id()));
        let (from, to) = (scratch.join("from"), scratch.join("to"));
        for name in
            [".fingerprint/serde-1", ".fingerprint/mainstay-api-1", "build/mainstay-api-1", "build/ring-1", "deps"]
        {
            fs::create_dir_all(from.join(name)).expect("a directory");
        }
        for name in ["libserde-1.rlib", "libmainstay_api-1.rlib", "serde-1.d"] {
            fs::write(from.join("deps").join(name), "").expect("a file");
        }
        copy(&from, &to).expect("shared");
        assert_eq!(copy(&from, &to).map_err(|error| error.kind()), Err(io::ErrorKind::AlreadyExists));
        let shared = |name: &str| to.join(name).exists();
        assert!(shared("deps/libserde-1.rlib") && shared(".fingerprint/serde-1") && shared("build/ring-1"));
        assert!(!shared("deps/libmainstay_api-1.rlib") && !shared("build/mainstay-api-1") && !shared("deps/serde-1.d"));
        fs::remove_dir_all(&scratch).expect("removed");
    }
}
