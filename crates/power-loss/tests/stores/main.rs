//! Seeded crash tests of the stores on RocksDB. Each seed is played in a process of its own, which prints its trace.
//!
//! ```text
//! cargo test -p mainstay-power-loss --test stores                                  the seeds of the gate
//! MAINSTAY_POWER_LOSS_SEEDS=1000..6000 cargo test -p mainstay-power-loss series    any others
//! MAINSTAY_POWER_LOSS_SEEDS=17 cargo test -p mainstay-power-loss series -- --nocapture    one, with its trace
//! ```
#![cfg(all(target_os = "linux", target_env = "gnu", target_arch = "x86_64"))]

mod model;
mod run;
mod skip_list;
mod workload;

use std::env;
use std::ops::Range;
use std::process::Command;

use mainstay_base::Prng;

const SEEDS: &str = "MAINSTAY_POWER_LOSS_SEEDS";
/// Set for the process that plays one seed.
const CHILD: &str = "MAINSTAY_POWER_LOSS_CHILD";
const LINES_OF_A_FAILURE: usize = 60;

/// What the seeds of the gate must reach, by the beginning of a line of the trace and words in it. A replaced function
/// that is no longer called would otherwise leave a test that passes because nothing is lost.
const REACHED: [(&str, &str); 12] = [
    ("interrupted", "open"),
    ("interrupted", "log sync"),
    ("interrupted", "state flush"),
    ("interrupted", "export"),
    ("interrupted", "reclaim"),
    ("interrupted", "close"),
    ("torn ./log/", ".log"),
    ("torn ./state/", ".sst"),
    ("torn ./stores", ""),
    ("undone in ./log", ""),
    ("undone in ./state", ""),
    ("killed", ""),
];

fn chosen_seeds() -> Option<Range<u64>> {
    let text = env::var(SEEDS).ok()?;
    let number = |text: &str| {
        text.parse::<u64>()
            .unwrap_or_else(|_| panic!("{SEEDS} is like 17 or 100..200"))
    };
    Some(text.split_once("..").map_or_else(
        || number(&text)..number(&text) + 1,
        |(from, to)| number(from)..number(to),
    ))
}

/// The trace of a seed that passes.
fn play(seed: u64) -> String {
    // It is removed here, however the other process ends.
    let directory = tempfile::tempdir().expect("a directory");
    let output = Command::new(env::current_exe().expect("the path of this test"))
        .args([
            "--exact",
            "a_series_of_crashes_loses_nothing_durable",
            "--nocapture",
            "--quiet",
        ])
        .env(CHILD, seed.to_string())
        .env(
            "TMPDIR",
            directory
                .path()
                .canonicalize()
                .expect("the directory is there"),
        )
        .output()
        .expect("this test starts again");
    let trace = String::from_utf8_lossy(&output.stdout).into_owned();
    if chosen_seeds().is_some_and(|seeds| seeds.count() == 1) {
        println!("{trace}");
    }
    let lines: Vec<&str> = trace.lines().collect();
    assert!(
        output.status.success() && lines.last() == Some(&run::PASSED),
        "…\n{}\n{}\nseed {seed} failed ({}). Replay it:\n\
         {SEEDS}={seed} cargo test -p mainstay-power-loss series -- --nocapture",
        lines[lines.len().saturating_sub(LINES_OF_A_FAILURE)..].join("\n"),
        String::from_utf8_lossy(&output.stderr),
        output.status,
    );
    trace
}

#[test]
fn a_series_of_crashes_loses_nothing_durable() {
    if let Ok(seed) = env::var(CHILD) {
        let mut random = Prng::new(seed.parse().expect("a seed"));
        skip_list::fix_heights();
        mainstay_power_loss::simulate(Prng::new(random.next_u64().into()), || run::play(random));
    }
    let (mut crashes, mut refused, mut reached) = (0, 0, [0; REACHED.len()]);
    let seeds = chosen_seeds().unwrap_or(0..20);
    for seed in seeds.clone() {
        for line in play(seed).lines() {
            crashes += usize::from(line == "power lost" || line == "killed");
            refused += usize::from(line == run::REFUSED);
            for (count, (beginning, words)) in reached.iter_mut().zip(REACHED) {
                *count += usize::from(line.starts_with(beginning) && line.contains(words));
            }
        }
    }
    println!(
        "seeds {seeds:?}: {crashes} crashes, {refused} {}",
        run::REFUSED
    );
    for (count, (beginning, words)) in reached.into_iter().zip(REACHED) {
        println!("{count:>8} {} {words}", beginning.trim());
        assert!(
            count > 0 || chosen_seeds().is_some(),
            "no seed reached: {beginning} {words}"
        );
    }
}

#[test]
fn one_seed_gives_one_trace() {
    for seed in chosen_seeds().unwrap_or(0..3) {
        let (first, second) = (play(seed), play(seed));
        let difference = (1..)
            .zip(first.lines().zip(second.lines()))
            .find(|(_, (first, second))| first != second);
        assert_eq!(
            difference, None,
            "two runs of seed {seed} differ at this line"
        );
    }
}
