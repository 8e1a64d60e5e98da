//! Whether a program for Linux loads the system's C++ runtime, or has its compiler's inside.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::Failure;

const STATIC_RUNTIME: &str = "libstdc++.a";
/// The GCC whose runtime Ubuntu 22.04 has, the oldest system that the packages support.
const GCC_OF_OLDEST_SYSTEM: u32 = 12;

/// Has the linker take the compiler's runtime into the binary, if the oldest supported system could not load it.
///
/// `librocksdb-sys` asks for `-lstdc++`, and the linker searches `first_searched`, the directory of RocksDB, before
/// the compiler's own.
pub fn choose(compiler: &str, first_searched: &Path) -> Result<(), Failure> {
    let output = Command::new(compiler)
        .arg(format!("-print-file-name={STATIC_RUNTIME}"))
        .output()
        .map_err(|error| format!("{compiler} did not start: {error}"))?;
    let runtime = PathBuf::from(String::from_utf8_lossy(&output.stdout).trim());

    let link = first_searched.join(STATIC_RUNTIME);
    update_link(&runtime, &link).map_err(|error| format!("{}: {error}", link.display()))
}

/// Makes the link to a runtime that belongs into the binary, and removes one that the cache has to any other.
///
/// Clang takes the newest GCC's runtime, so that can change while the compiler and its directory stay the same.
fn update_link(runtime: &Path, link: &Path) -> io::Result<()> {
    let is_wanted = is_linked_statically(runtime);

    let is_stale = fs::read_link(link).is_ok_and(|linked| !is_wanted || linked != runtime);
    if is_stale {
        // No lock is held here, so another checkout may remove or make the link at the same time.
        allow(ErrorKind::NotFound, fs::remove_file(link))?;
    }

    if is_wanted {
        allow(ErrorKind::AlreadyExists, symlink(runtime, link))?;
    }
    Ok(())
}

/// Takes one kind of error for success: the one that says that the change is made already.
fn allow(kind: ErrorKind, result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == kind => Ok(()),
        result => result,
    }
}

fn is_linked_statically(runtime: &Path) -> bool {
    // A compiler without the static library, as Fedora's by default, prints its bare name.
    let exists = runtime.is_absolute();

    // An old runtime must stay outside. The static one of Debian 12, where releases are built, calls `arc4random` of
    // glibc 2.36, and Ubuntu 22.04 has 2.35.
    let is_on_all_systems = gcc_of(runtime).is_some_and(|gcc| gcc <= GCC_OF_OLDEST_SYSTEM);

    exists && !is_on_all_systems
}

/// The major version of the GCC that a runtime belongs to, by the name of its directory. The compiler's own version
/// does not tell, since Clang uses GCC's runtime too.
fn gcc_of(runtime: &Path) -> Option<u32> {
    let version = runtime.parent()?.file_name()?.to_str()?;
    version.split('.').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_runtime_is_linked_statically_unless_all_systems_have_it() {
        for (runtime, expected) in [
            ("/usr/lib/gcc/x86_64-linux-gnu/12/libstdc++.a", false),
            ("/usr/lib/gcc-cross/aarch64-linux-gnu/12/libstdc++.a", false),
            ("/usr/lib/gcc/x86_64-linux-gnu/14/libstdc++.a", true),
            ("/usr/lib/gcc/x86_64-pc-linux-gnu/16.2.0/libstdc++.a", true),
            // Its version is unknown, so it may be too new.
            ("/usr/local/lib64/libstdc++.a", true),
            ("libstdc++.a", false),
        ] {
            let is_static = is_linked_statically(Path::new(runtime));
            assert_eq!(is_static, expected, "{runtime}");
        }
    }

    #[test]
    fn the_link_follows_a_change_of_the_compiler() {
        let link = std::env::temp_dir().join(format!("xtask-runtime-{}", std::process::id()));
        let link_after = |gcc: u32| {
            let runtime = format!("/gcc/{gcc}/libstdc++.a");
            update_link(Path::new(&runtime), &link).expect("the link is updated");
            fs::read_link(&link).ok()
        };

        // The last compiler leaves no file behind, whatever the assertion says.
        let links = [12, 14, 14, 16, 12].map(link_after);

        let to = |gcc: u32| Some(PathBuf::from(format!("/gcc/{gcc}/libstdc++.a")));
        assert_eq!(links, [None, to(14), to(14), to(16), None]);
    }
}
