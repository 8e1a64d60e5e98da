//! The fuzz target `frontend` under `cargo fuzz`, which follows the compiler's coverage. It needs no nightly toolchain without a sanitizer.

use std::fs;
use std::process::Command;

use crate::{Failure, cargo, run, setup};

const CARGO_FUZZ: &str = "cargo-fuzz@0.13.1";
const SECONDS: &str = "600";

/// Fuzzes for so many seconds, if a number is given. A finding is written to `fuzz/corpus/frontend`.
pub fn command(words: &[String]) -> Result<(), Failure> {
    setup::prepare()?;
    let seconds: u32 = words
        .first()
        .map_or(SECONDS, String::as_str)
        .parse()
        .map_err(|_| "--libfuzzer takes a number of seconds")?;
    let home = setup::cache()
        .ok_or("there is no cache directory: neither XDG_CACHE_HOME nor HOME is set")?
        .join("libfuzzer");
    let (tool, inputs) = (home.join("bin/cargo-fuzz"), home.join("inputs"));
    if !tool.exists() {
        run(Command::new("cargo")
            .args(["install", "--locked", "--debug", CARGO_FUZZ, "--root"])
            .arg(&home))?;
    }
    for directory in [inputs.as_path(), "fuzz/corpus/frontend".as_ref()] {
        fs::create_dir_all(directory)
            .map_err(|error| format!("{}: {error}", directory.display()))?;
    }
    crate::fuzz(
        cargo::Profile::Dev,
        &[
            "frontend".into(),
            "--write-seeds".into(),
            inputs.display().to_string(),
        ],
    )?;
    let mut fuzz = cargo::command(&[
        "fuzz",
        "run",
        "frontend",
        "--dev",
        "--sanitizer",
        "none",
        "--features",
        "libfuzzer",
    ])?;
    fuzz.env("CARGO_PROFILE_DEV_OPT_LEVEL", "1");
    let others = std::env::var_os("PATH").unwrap_or_default();
    let path = std::env::join_paths(
        [home.join("bin")]
            .into_iter()
            .chain(std::env::split_paths(&others)),
    );
    fuzz.env("PATH", path.map_err(|error| error.to_string())?)
        .arg("--target-dir")
        .arg(home.join("target"))
        .arg(&inputs);
    fuzz.args([
        "--",
        "-artifact_prefix=fuzz/corpus/frontend/",
        "-timeout=60",
        "-rss_limit_mb=4096",
        "-print_final_stats=1",
    ]);
    let ended = run(fuzz.arg(format!("-max_total_time={seconds}")));
    // `cargo fuzz` makes it, and nothing is written there.
    let _ = fs::remove_dir_all("fuzz/artifacts");
    ended
}
