//! The systems that the server is built for, and cargo for one of them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fmt};

use crate::{Failure, cargo, host_paths, run, setup};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    pub is_arm: bool,
    pub is_macos: bool,
}

impl Target {
    pub const X86_LINUX: Self = Self {
        is_arm: false,
        is_macos: false,
    };
    pub const ARM_LINUX: Self = Self {
        is_arm: true,
        is_macos: false,
    };
    pub const ARM_MACOS: Self = Self {
        is_arm: true,
        is_macos: true,
    };
    const ALL: [Self; 4] = [
        Self::X86_LINUX,
        Self::ARM_LINUX,
        Self::ARM_MACOS,
        Self {
            is_arm: false,
            is_macos: true,
        },
    ];

    pub fn named(triple: &str) -> Result<Self, Failure> {
        let known = Self::ALL.map(|target| target.to_string()).join(", ");
        let found = Self::ALL
            .into_iter()
            .find(|target| target.to_string() == triple);
        found.ok_or(format!("the target must be one of {known}, got {triple}"))
    }

    pub fn host() -> Result<Self, Failure> {
        Self::named(&rustc_says(&["host-tuple"])?)
    }

    /// The one that `--target` names among these words, or this machine.
    pub fn of(words: &[impl AsRef<str>]) -> Result<Self, Failure> {
        let mut words = words
            .iter()
            .map(AsRef::as_ref)
            .take_while(|word| *word != "--");
        match words.find_map(|word| {
            word.strip_prefix("--target")
                .filter(|rest| !rest.starts_with('-'))
        }) {
            Some(rest) => Self::named(
                rest.strip_prefix('=')
                    .or_else(|| words.next())
                    .unwrap_or_default(),
            ),
            None => Self::host(),
        }
    }

    /// The name of a GNU tool for it, such as `g++`. On the target itself that is `native`.
    pub fn tool(self, name: &str, native: &str) -> Result<String, Failure> {
        let host = Self::host()?;
        if self == host {
            Ok(native.into())
        } else if self == Self::ARM_LINUX && !host.is_macos {
            Ok(format!("aarch64-linux-gnu-{name}"))
        } else {
            Err(format!(
                "{self} must be built on such a machine; only {} is built on another",
                Self::ARM_LINUX
            ))
        }
    }

    /// Installs its standard library, if that is missing.
    pub fn prepare_standard_library(self) -> Result<(), Failure> {
        let triple = self.to_string();
        if Path::new(&rustc_says(&["target-libdir", "--target", &triple])?).exists() {
            return Ok(());
        }
        run(Command::new("rustup").args(["target", "add", &triple])).map_err(|why| {
            format!(
                "Rust's standard library for {triple} is missing, and {why}; conda-forge has it as rust-std-{triple}"
            )
        })
    }

    /// Cargo for programs that leave this machine. With the target named, `flags` do not reach build scripts and macros.
    pub fn cargo(
        self,
        arguments: &[&str],
        directory: &Path,
        flags: &[&str],
    ) -> Result<Command, Failure> {
        let (triple, linker) = (self.to_string(), self.tool("gcc", "cc")?);
        if self != Self::host()? {
            setup::prepare_cross_compiler()?;
            self.prepare_standard_library()?;
        }
        let mut command = cargo::command(&[arguments, &["--target", &triple]].concat())?;
        if env::var_os(self.variable("LINKER")).is_none() {
            command.env(self.variable("LINKER"), linker);
        }
        host_paths::hide(command.env("CARGO_TARGET_DIR", directory), directory, flags)?;
        Ok(command)
    }

    /// One of cargo's settings for it.
    pub fn variable(self, name: &str) -> String {
        format!(
            "CARGO_TARGET_{}_{name}",
            self.to_string().to_uppercase().replace('-', "_")
        )
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let system = if self.is_macos {
            "apple-darwin"
        } else {
            "unknown-linux-gnu"
        };
        write!(
            f,
            "{}-{system}",
            if self.is_arm { "aarch64" } else { "x86_64" }
        )
    }
}

/// A folder of the build cache. It is absolute, since the compiler runs in other directories.
pub fn directory(name: &str) -> PathBuf {
    cargo::build_directory().join(name)
}

/// What `rustc --print` says.
pub fn rustc_says(what: &[&str]) -> Result<String, Failure> {
    let said = Command::new("rustc").arg("--print").args(what).output();
    let said = said.map_err(|error| format!("rustc did not start: {error}"))?;
    let text = String::from_utf8_lossy(&said.stdout).trim().to_owned();
    if said.status.success() {
        Ok(text)
    } else {
        Err(format!("rustc does not tell its {}", what.join(" ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_is_read_from_the_flags_of_cargo() {
        let of = |line: &str| Target::of(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(
            of("build --target aarch64-unknown-linux-gnu"),
            Ok(Target::ARM_LINUX)
        );
        assert_eq!(
            of("build --target-dir x --target=aarch64-apple-darwin"),
            Ok(Target::ARM_MACOS)
        );
        assert_eq!(of("run -- --target other"), Target::host());
        assert!(
            of("build --target wasm32-wasip1")
                .is_err_and(|text| text.ends_with("got wasm32-wasip1"))
        );
    }
}
