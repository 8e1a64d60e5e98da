//! `cargo xtask sanitize`: runs the tests of the server's `unsafe` code under the address sanitizer.
//!
//! Each file is compiled by itself, against libraries of the development build. With cargo, the sanitizer's flag would compile all
//! libraries again.

use std::path::Path;
use std::process::Command;

use crate::artifacts::{self, Artifact};
use crate::cargo::Profile;
use crate::{Failure, run};

/// The server's files with `unsafe` code, apart from those for macOS.
const FILES: [&str; 2] = [
    "crates/storage-rocksdb/src/allocator.rs",
    "crates/storage-rocksdb/src/malloc.rs",
];
/// The libraries that those files and their tests use.
const LIBRARIES: [&str; 2] = ["mimalloc", "mainstay_base"];

pub fn run_all() -> Result<(), Failure> {
    let libraries = artifacts::build(&Profile::Dev.arguments("mainstay"))?;

    let program = Profile::Dev.directory().join("sanitized-tests");
    for file in FILES {
        eprintln!("xtask: {file} under the address sanitizer");
        compile(file, &libraries, &program)?;
        run(&mut Command::new(&program))?;
    }
    Ok(())
}

/// Compiles the tests of one file into `program`.
fn compile(file: &str, libraries: &[Artifact], program: &Path) -> Result<(), Failure> {
    let mut rustc = Command::new("rustc");
    rustc.args([file, "--test", "--edition=2024", "--cap-lints=allow", "-g"]);
    rustc.arg("-o").arg(program);

    // The stable compiler has the sanitizer and its runtime, but accepts the flag only with this variable.
    rustc.arg("-Zsanitizer=address").env("RUSTC_BOOTSTRAP", "1");

    for library in libraries {
        // Cargo gives each library a directory of its own, where the compiler looks for those that others depend on.
        rustc.arg("-L").arg(library.file().with_file_name(""));
        if LIBRARIES.contains(&library.name()) {
            rustc.arg(format!(
                "--extern={}={}",
                library.name(),
                library.file().display()
            ));
        }
    }

    run(&mut rustc)
}
