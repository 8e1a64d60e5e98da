//! Keeps the paths of this machine out of programs. Panics and assertions name their source files, and those paths often
//! have a user's name.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::Failure;
use crate::target::rustc_says;

/// Each folder with sources, and its name in a program. Of nested ones the compilers take the later.
fn folders(build_directory: &Path) -> Result<[(PathBuf, &'static str); 4], Failure> {
    let checkout = env::current_dir().map_err(|error| format!("the working directory: {error}"))?;
    let cargo = env::var_os("CARGO_HOME")
        .map(PathBuf::from)
        .or_else(|| Some(env::home_dir()?.join(".cargo")));
    Ok([
        (checkout.join("crates"), "crates"),
        (
            Path::new(&rustc_says(&["sysroot"])?).join("lib/rustlib"),
            "rustlib",
        ),
        (
            cargo
                .ok_or("neither CARGO_HOME nor HOME is set")?
                .join("registry"),
            "registry",
        ),
        (build_directory.into(), "target"),
    ])
}

/// Has cargo compile Rust and C without them, and with these further flags of rustc.
pub fn hide(cargo: &mut Command, build_directory: &Path, flags: &[&str]) -> Result<(), Failure> {
    let pairs = folders(build_directory)?.map(|(path, name)| format!("{}={name}", path.display()));
    let given = env::var("RUSTFLAGS").unwrap_or_default();
    // The variable replaces the flags of .cargo/config.toml.
    let rust = given
        .split_whitespace()
        .chain(["--cfg", "madsim"])
        .chain(flags.iter().copied())
        .map(str::to_owned);
    let rust: Vec<String> = rust
        .chain(
            pairs
                .iter()
                .map(|pair| format!("--remap-path-prefix={pair}")),
        )
        .collect();
    let c = pairs
        .map(|pair| format!("'-ffile-prefix-map={pair}'"))
        .join(" ");
    cargo
        .env("CARGO_ENCODED_RUSTFLAGS", rust.join("\x1f"))
        .env("CC_SHELL_ESCAPED_FLAGS", "1");
    cargo.env(
        "CFLAGS",
        format!("{} {c}", env::var("CFLAGS").unwrap_or_default()),
    );
    Ok(())
}

/// Fails if a program has one of them.
pub fn check(program: &Path, build_directory: &Path) -> Result<(), Failure> {
    let mut grep = Command::new("grep");
    grep.env("LC_ALL", "C").args(["-a", "-F", "-o", "-m", "1"]);
    for (path, _) in folders(build_directory)? {
        grep.arg("-e").arg(path);
    }
    let found = grep
        .arg(program)
        .output()
        .map_err(|error| format!("grep did not start: {error}"))?;
    match (
        found.status.code(),
        String::from_utf8_lossy(&found.stdout).lines().next(),
    ) {
        (Some(1), _) => Ok(()),
        (_, Some(path)) => Err(format!(
            "{} must have no path of this machine, got {path}",
            program.display()
        )),
        (_, None) => Err(format!(
            "grep failed: {}",
            String::from_utf8_lossy(&found.stderr).trim()
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn path_of_this_machine_is_found_in_a_program() {
        let (program, build) = (
            env::temp_dir().join(format!("xtask-paths-{}", std::process::id())),
            Path::new("/b/t"),
        );
        let checked = |bytes: &[u8]| {
            fs::write(&program, bytes).expect("written");
            check(&program, build)
        };
        assert_eq!(checked(b"\x7fELF\0\xfftarget/out/all.rs\0"), Ok(()));
        assert!(
            checked(b"\x7fELF\0\xff/b/t/out/all.rs\0")
                .is_err_and(|text| text.ends_with("got /b/t"))
        );
        fs::remove_file(&program).expect("removed");
        assert!(check(&program, build).is_err_and(|text| text.starts_with("grep failed")));
    }
}
