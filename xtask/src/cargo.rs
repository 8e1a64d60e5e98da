//! Cargo as every task calls it: one build cache for all checkouts, and RocksDB compiled beforehand.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{fs, thread};

use crate::progress::{self, Progress};
use crate::{Failure, checkout, rocksdb, run, setup};

/// How much longer the first build of the server takes than that of RocksDB, measured on two cores: for machines that have
/// done the one and not yet the other.
const SERVER_TO_ROCKSDB: f64 = 2.5;
const LOOK_AGAIN: Duration = Duration::from_millis(500);

/// Chooses the profile for seeds, fuzzing and the larger suites.
pub const OPTIMISED: &str = "--profile=optimised";

/// How a program is compiled. `Cargo.toml` has the settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    Dev,
    Optimised,
    Release,
}

impl Profile {
    /// The arguments that build the program of a package, which has its name.
    pub fn arguments(self, program: &str) -> Vec<&str> {
        match self {
            // Cargo gives libraries the features that the selected packages need. The tests select all of them.
            Self::Dev => vec!["build", "--workspace", "--bin", program],
            Self::Optimised => vec!["build", OPTIMISED, "--workspace", "--bin", program],
            Self::Release => vec!["build", "--release", "--package", program, "--bin", program],
        }
    }

    fn folder(self) -> &'static str {
        match self {
            Self::Dev => "debug",
            Self::Optimised => "optimised",
            Self::Release => "release",
        }
    }

    /// Where cargo puts its programs.
    pub fn directory(self) -> PathBuf {
        build_directory().join(self.folder())
    }
}

/// `cargo` for this workspace.
pub fn command(arguments: &[&str]) -> Result<Command, Failure> {
    let mut command = without_rocksdb(arguments);
    rocksdb::link_into(&mut command).map(|()| command)
}

/// The same for what does not link RocksDB.
pub fn without_rocksdb(arguments: &[&str]) -> Command {
    checkout::take_cache();
    let mut command = plain();
    command.args(arguments);
    if let Some(directory) = setup::target_directory() {
        command.env("CARGO_TARGET_DIR", directory);
    }
    // The variable replaces the flags of .cargo/config.toml.
    if let Ok(flags) = std::env::var("RUSTFLAGS") {
        command.env("RUSTFLAGS", format!("{flags} --cfg madsim"));
    }
    command
}

/// `cargo` for any workspace.
pub fn plain() -> Command {
    let mut command = Command::new("cargo");
    // For the allocator of rustc: with huge pages it has fewer page faults, which are slow in a virtual machine.
    if cfg!(target_os = "linux") && std::env::var_os("MALLOC_CONF").is_none() {
        command.env("MALLOC_CONF", "thp:always,metadata_thp:always");
    }
    command
}

pub fn cargo(arguments: &[&str]) -> Result<(), Failure> {
    eprintln!("xtask: cargo {}", arguments.join(" "));
    run(&mut command(arguments)?)
}

/// `cargo xtask cargo …`: any command of cargo's, with what the cache has.
pub fn pass_on(arguments: &[String]) -> Result<(), Failure> {
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    run(&mut command(&words)?)
}

/// Builds a program of the workspace, and says where it is.
pub fn build(program: &str, profile: Profile) -> Result<PathBuf, Failure> {
    cargo(&profile.arguments(program)).map(|()| profile.directory().join(program))
}

/// Builds the server and nothing beside it, once in each run of `xtask`: later on, cargo may be busy with what nobody waits for.
pub fn build_server(profile: Profile) -> Result<PathBuf, Failure> {
    static BUILT: [OnceLock<Result<PathBuf, Failure>>; 3] = [const { OnceLock::new() }; 3];
    BUILT[profile as usize]
        .get_or_init(|| compile_server(profile))
        .clone()
}

fn compile_server(profile: Profile) -> Result<PathBuf, Failure> {
    let binary = profile.directory().join("mainstay");
    let mut command = command(&profile.arguments("mainstay"))?;
    if binary.exists() {
        eprintln!("xtask: building the server");
        run(&mut command)?;
    } else {
        let step = format!("server-{}", profile.folder());
        let to_rocksdb = (profile == Profile::Dev).then_some(SERVER_TO_ROCKSDB);
        first_build(
            &mut command,
            "compiling the server and its libraries",
            &step,
            to_rocksdb,
        )?;
    }
    if profile == Profile::Release {
        Ok(binary)
    } else {
        set_aside(&binary)
    }
}

/// Cargo may replace its own file while suites use this one.
fn set_aside(built: &Path) -> Result<PathBuf, Failure> {
    let folder = built.with_file_name("server");
    let (kept, new) = (
        folder.join("mainstay"),
        folder.join(std::process::id().to_string()),
    );
    let linked = fs::create_dir_all(&folder).and_then(|()| fs::hard_link(built, &new));
    let renamed = linked.and_then(|()| fs::rename(&new, &kept));
    // It stays if both are one file already.
    let _ = fs::remove_file(&new);
    renamed
        .map(|()| kept)
        .map_err(|error| format!("{}: {error}", folder.display()))
}

/// Where cargo puts what it builds.
pub fn build_directory() -> PathBuf {
    let named = setup::target_directory()
        .or_else(|| std::env::var_os("CARGO_TARGET_DIR").map(PathBuf::from));
    let directory = named.unwrap_or_else(|| "target".into());
    // Suites run in other directories.
    std::path::absolute(&directory).unwrap_or(directory)
}

/// A build that takes minutes: a line tells how far it is. Cargo's own output is shown if it fails.
pub fn first_build(
    command: &mut Command,
    what: &'static str,
    step: &str,
    to_rocksdb: Option<f64>,
) -> Result<(), Failure> {
    let by_rocksdb = || Some(progress::remembered("rocksdb")?.mul_f64(to_rocksdb?));
    let expected = progress::remembered(step).or_else(by_rocksdb);
    let mut progress = Progress::begin(what, expected);
    let mut child = command
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| format!("cargo did not start: {error}"))?;
    let output = child.stderr.take().ok_or("cargo has no output")?;
    let (tell, told) = mpsc::channel();
    thread::spawn(move || {
        BufReader::new(output)
            .lines()
            .map_while(Result::ok)
            .for_each(|line| drop(tell.send(line)))
    });
    let (mut said, mut crates, mut newest) = (Vec::new(), 0, String::new());
    loop {
        match told.recv_timeout(LOOK_AGAIN) {
            Ok(line) => {
                if let Some(name) = line.trim_start().strip_prefix("Compiling ") {
                    crates += 1;
                    newest = name
                        .split_whitespace()
                        .next()
                        .unwrap_or_default()
                        .to_owned();
                }
                said.push(line);
            }
            Err(RecvTimeoutError::Timeout) => {
                progress.tell(&format!("{crates} libraries begun, {newest}"))
            }
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }
    let status = child
        .wait()
        .map_err(|error| format!("cargo cannot be awaited: {error}"))?;
    let took = progress.end();
    if status.success() {
        progress::remember(step, took);
        return Ok(());
    }
    said.iter()
        .filter(|line| !line.trim_start().starts_with("Compiling "))
        .for_each(|line| eprintln!("{line}"));
    Err(format!("the server does not build ({status})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_stays_when_cargo_puts_another_in_its_place() {
        let scratch = std::env::temp_dir().join(format!("xtask-server-{}", std::process::id()));
        let built = scratch.join("mainstay");
        fs::create_dir_all(&scratch).expect("a directory");
        for text in ["first", "second"] {
            fs::write(&built, text).expect("written");
            let kept = set_aside(&built)
                .and_then(|_| set_aside(&built))
                .expect("set aside");
            fs::remove_file(&built).expect("removed");
            assert_eq!(fs::read_to_string(kept).expect("is there"), text);
        }
        assert_eq!(
            fs::read_dir(scratch.join("server"))
                .expect("is there")
                .count(),
            1
        );
        fs::remove_dir_all(scratch).expect("removed");
    }
}
