//! `cargo xtask test --long`: what takes too long for every change, against an optimised server.
//!
//! Its [`steps`] are suites, with the gate's child processes, logs and report. Many of them assert times or fill the machine, so
//! they run one at a time.

mod runners;
mod steps;

use crate::cargo::{Profile, build_server};
use crate::report::Report;
use crate::scheduler::Scheduler;
use crate::suites::{Suite, Tier};
use crate::{Failure, gate};
pub use steps::STEPS;

/// The word behind `cargo xtask test`.
pub const FLAG: &str = "--long";

/// Lists the steps, or runs those that these words name. Without a name it runs all.
pub fn command(words: &[String]) -> Result<(), Failure> {
    if matches!(words, [flag] if flag == "--list") {
        print!("{}", list());
        return Ok(());
    }
    run(&choose(words)?)
}

fn list() -> String {
    let widest = STEPS.iter().map(|step| step.name.len()).max().unwrap_or(0);
    let line = |step: &Suite| format!("{:widest$}  {}\n", step.name, step.summary);
    STEPS.iter().map(line).collect()
}

/// The steps in the order in which they are named, each once.
fn choose(names: &[String]) -> Result<Vec<&'static Suite>, Failure> {
    if names.is_empty() {
        return Ok(STEPS.iter().collect());
    }

    let mut chosen: Vec<&'static Suite> = Vec::new();
    for name in names {
        let Some(step) = STEPS.iter().find(|step| step.name == name) else {
            let known: Vec<&str> = STEPS.iter().map(|step| step.name).collect();
            return Err(format!(
                "{FLAG} takes --list alone, or steps, and there is no step `{name}`; there are: {}",
                known.join(", ")
            ));
        };
        if !chosen.iter().any(|other| other.name == name) {
            chosen.push(step);
        }
    }
    Ok(chosen)
}

fn run(steps: &[&Suite]) -> Result<(), Failure> {
    // Now, since a build may replace the file.
    let xtask = gate::own_file()?;
    let mut report = Report::begin();

    // If the server does not build, the steps that take it fail at once, and the others still run.
    let mut server = None;
    if steps.iter().any(|step| step.takes_server()) {
        report.run(gate::OPTIMISED_SERVER, |_| {
            Ok(build_server(Profile::Optimised).map(|built| server = Some(built)))
        });
    }

    let logs = gate::log_folder(Tier::Long);
    eprintln!("xtask: each step has a log in {}", logs.display());

    let mut failed = Vec::new();
    let mut scheduler = Scheduler::new(1);
    scheduler.add(
        steps
            .iter()
            .map(|step| gate::job(step, &xtask, server.as_deref())),
    );
    scheduler.run(|finished| {
        let name = finished.name;
        let row = gate::row_of(finished, &command_line(&[name]));
        if row.has_failed() {
            failed.push(name);
        }
        report.add(row);
    });

    if !failed.is_empty() {
        report.set_footnote(&format!(
            "repeat the failed steps: {}",
            command_line(&failed)
        ));
    }
    report.close()
}

/// The command that runs these steps.
fn command_line(names: &[&str]) -> String {
    format!("cargo xtask test {FLAG} {}", names.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(words: &[&str]) -> Result<Vec<&'static str>, Failure> {
        let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        Ok(choose(&words)?.iter().map(|step| step.name).collect())
    }

    #[test]
    fn named_steps_run_once_and_in_the_given_order() {
        assert_eq!(chosen(&[]).map(|names| names.len()), Ok(STEPS.len()));
        assert_eq!(
            chosen(&["soak", "cluster", "soak"]),
            Ok(vec!["soak", "cluster"])
        );
    }

    #[test]
    fn an_unknown_step_is_refused_with_the_known_ones() {
        let refusal = chosen(&["soak", "stres"]).expect_err("it is unknown");
        assert!(
            refusal.contains("`stres`") && refusal.contains("stress-upgrade"),
            "{refusal}"
        );
        assert!(chosen(&["soak", "--list"]).is_err());
    }
}
