//! `cargo xtask sim regions ARGUMENTS…`: runs an instrumented simulator, and reports the region coverage of each production crate.
//!
//! A `+` separates commands whose coverage is added up.

use std::collections::BTreeMap;
use std::process::Command;
use std::{fs, path};

use crate::cargo::{Profile, build_directory, without_rocksdb};
use crate::guided::llvm_tool;
use crate::{Failure, run};

pub fn measure(arguments: &[String]) -> Result<(), Failure> {
    let (profdata, cov, folder) = (
        llvm_tool("llvm-profdata")?,
        llvm_tool("llvm-cov")?,
        build_directory().join("regions"),
    );
    let failed = |error| format!("{}: {error}", folder.display());
    let mut build = without_rocksdb(&Profile::Optimised.arguments("mainstay-sim"));
    run(build.env(
        "RUSTC_WORKSPACE_WRAPPER",
        path::absolute("xtask/instrument.sh").map_err(failed)?,
    ))?;
    let _ = fs::remove_dir_all(&folder);
    let [simulator, raw, profile, pages] =
        ["mainstay-sim", "raw", "profile", "html"].map(|name| folder.join(name));
    // Moved, so that nobody takes it for the usual one.
    fs::create_dir_all(&raw)
        .and_then(|()| {
            fs::rename(
                Profile::Optimised.directory().join("mainstay-sim"),
                &simulator,
            )
        })
        .map_err(failed)?;
    let play = |words| {
        run(Command::new(&simulator)
            .args(words)
            .env("LLVM_PROFILE_FILE", raw.join("%m")))
    };
    let played = arguments
        .split(|word| word == "+")
        .map(play)
        .collect::<Vec<_>>();
    run(Command::new(profdata)
        .args(["merge", "--sparse", "-o"])
        .args([&profile, &raw]))?;
    let llvm_cov = |task: &str| {
        let mut command = Command::new(&cov);
        command
            .arg(task)
            .arg(&simulator)
            .arg("--instr-profile")
            .arg(&profile)
            .arg("crates");
        command
    };
    run(llvm_cov("show")
        .args(["--format=html", "--show-instantiations=false", "-o"])
        .arg(&pages))?;
    let report = llvm_cov("report").output().map_err(failed)?;
    println!("{:<14}{:>9}{:>9}", "crate", "regions", "reached");
    for (name, [all, missed]) in by_crate(&String::from_utf8_lossy(&report.stdout)) {
        println!(
            "{name:<14}{all:>9}{:>7} %",
            100 * (all - missed) / all.max(1)
        );
    }
    println!("each line: {}", pages.join("index.html").display());
    played.into_iter().collect()
}

/// All regions and the missed ones, from lines such as `engine/src/lib.rs 120 7 …`.
fn by_crate(report: &str) -> BTreeMap<&str, [u64; 2]> {
    let mut crates = BTreeMap::<_, [u64; 2]>::new();
    for mut words in report.lines().map(str::split_whitespace) {
        let Some((name, _)) = words.next().and_then(|file| file.split_once("/src/")) else {
            continue;
        };
        crates
            .entry(name)
            .or_default()
            .iter_mut()
            .zip(words)
            .for_each(|(sum, count)| *sum += count.parse().unwrap_or(0));
    }
    crates
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regions_are_summed_by_crate_without_tests() {
        let report = "Filename Regions\nnode/src/a.rs 10 1 90%\nnode/src/b/c.rs 5 2 60%\nnode/tests/d.rs 7 7 0%\nTOTAL 22 10";
        assert_eq!(by_crate(report), [("node", [15, 3])].into());
    }
}
