//! `cargo xtask test`: which suites run, and how they are handed to the scheduler and their results to the report.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{env, thread};

use crate::cargo::{Profile, build_directory, build_server};
use crate::report::{Report, Row, quoted};
use crate::scheduler::{Finished, Job, Priority, Scheduler};
use crate::suites::{Needs, SUITES, Suite, Tier};
use crate::{Failure, long, processes, setup, tidy};

/// The task by which `xtask` has a child process of its own run one suite.
pub const CHILD_TASK: &str = "run-suite";
/// How many suites run at once.
const JOBS: &str = "XTASK_JOBS";
/// Begins the line in which a child tells its result.
const RESULT: &str = "\nxtask result: ";

/// How much of the log of a failed suite is shown. Continuous integration keeps no files, so it gets all.
const LOG_LINES: usize = 30;

/// These come before the suites, and print as they go: a first build takes minutes, and says how many.
const TIDY: &str = "tidy";
const SERVER: &str = "server";
pub const OPTIMISED_SERVER: &str = "optimised server";

/// What the command line asks for.
#[derive(Debug, PartialEq, Eq)]
struct Selection<'a> {
    /// All of the tiers, if there are none.
    names: &'a [String],
    tiers: &'static [Tier],
    /// A suite of the tiers that does not run.
    skipped: Option<&'a str>,
    /// A server to test in place of this checkout's.
    binary: Option<&'a Path>,
}

impl<'a> Selection<'a> {
    fn parse(words: &'a [String]) -> Result<Self, Failure> {
        let all = Self {
            names: &[],
            tiers: &[Tier::Quick, Tier::Rest],
            skipped: None,
            binary: None,
        };
        let (binary, names) = match words {
            [] => {
                return Ok(Self {
                    tiers: &[Tier::Quick],
                    ..all
                });
            }
            [flag] if flag == "--rest" => {
                return Ok(Self {
                    tiers: &[Tier::Rest],
                    ..all
                });
            }
            [flag, skip, name] if flag == "--rest" && skip == "--skip" => {
                if !SUITES
                    .iter()
                    .any(|suite| suite.name == name && suite.tier == Tier::Rest && suite.is_named())
                {
                    return Err(format!("--skip must name a suite of --rest, got `{name}`"));
                }
                return Ok(Self {
                    tiers: &[Tier::Rest],
                    skipped: Some(name),
                    ..all
                });
            }
            [flag] if flag == "--all" => return Ok(all),
            [flag, ..] if flag == "--all" || flag == "--rest" => {
                return Err(format!(
                    "expected --all, --rest or --rest --skip NAME, got {}",
                    words.join(" ")
                ));
            }
            [flag, file, names @ ..] if flag == "--binary" => (Some(Path::new(file)), names),
            [flag] if flag == "--binary" => {
                return Err("--binary needs the file of a built server".into());
            }
            names => (None, names),
        };
        let all = Self { binary, ..all };
        let first = [TIDY, SERVER].into_iter().filter(|name| all.has_step(name));
        let suites = SUITES
            .iter()
            .filter(|suite| suite.is_named() && all.has(suite));
        let known: Vec<&str> = first.chain(suites.map(|suite| suite.name)).collect();
        match names.iter().find(|name| !known.contains(&name.as_str())) {
            Some(unknown) => {
                let which = if binary.is_some() {
                    " for a built server"
                } else {
                    ""
                };
                Err(format!(
                    "there is no suite `{unknown}`{which}; there are: {}",
                    known.join(", ")
                ))
            }
            None => Ok(Self { names, ..all }),
        }
    }

    /// The name of a suite includes its sample.
    fn names(&self, name: &str) -> bool {
        let whole = name.strip_suffix(" sample").unwrap_or(name);
        self.names.is_empty()
            || self
                .names
                .iter()
                .any(|chosen| chosen == name || chosen == whole)
    }

    fn has_step(&self, name: &str) -> bool {
        self.binary.is_none() && self.tiers.contains(&Tier::Quick) && self.names(name)
    }

    fn has(&self, suite: &Suite) -> bool {
        if !self.tiers.contains(&suite.tier) || self.skipped == Some(suite.name) {
            return false;
        }
        if suite.priority == Priority::Optional {
            return self.names.is_empty() && self.binary.is_none() && Report::goes_on();
        }
        if suite.prepares.is_empty() {
            return self.names(suite.name)
                && (self.binary.is_none() || suite.needs == Needs::Server);
        }
        // A suite that runs alone compiles what it needs itself.
        self.names.len() != 1
            && SUITES
                .iter()
                .any(|other| suite.prepares.contains(&other.name) && self.has(other))
    }

    /// The command that runs one of these suites again.
    fn repeat(&self, name: &str) -> String {
        let prepared = SUITES
            .iter()
            .find(|suite| suite.name == name)
            .and_then(|suite| suite.prepares.first());
        let binary = self
            .binary
            .map(|file| format!("--binary {} ", quoted(&file.to_string_lossy())));
        format!(
            "cargo xtask test {}{}",
            binary.unwrap_or_default(),
            quoted(prepared.unwrap_or(&name))
        )
    }
}

/// Runs the suites that these words choose, or the quick tier, and notes them.
pub fn test(words: &[String], report: &mut Report) -> Result<(), Failure> {
    let selection = Selection::parse(words)?;
    let suites: Vec<&Suite> = SUITES.iter().filter(|suite| selection.has(suite)).collect();
    // Now, since a build may replace the file.
    let xtask = own_file()?;
    let given = selection.binary.map(|file| {
        file.canonicalize()
            .map_err(|error| format!("{}: {error}", file.display()))
    });
    let given = given.transpose()?;
    if !selection.tiers.contains(&Tier::Rest) {
        let more = SUITES
            .iter()
            .filter(|suite| suite.tier == Tier::Rest && suite.is_named())
            .count();
        report.set_footnote(&format!(
            "`cargo xtask test --all` has {more} more suites; `--long` has those that take hours"
        ));
    }
    let limit = limit()?;
    if selection.has_step(TIDY) {
        report.run(TIDY, |_| Ok(tidy::check()));
    }
    // One after the other, so that the first results do not wait for an optimised build.
    for (tier, step, profile) in [
        (Tier::Quick, SERVER, Profile::Dev),
        (Tier::Rest, OPTIMISED_SERVER, Profile::Optimised),
    ] {
        let of_tier = || suites.iter().filter(|suite| suite.tier == tier);
        let is_named = tier == Tier::Quick && selection.has_step(SERVER);

        // The end of the server's build leaves cores idle, so what does not depend on it starts first.
        let (independent, dependent): (Vec<&Suite>, Vec<&Suite>) = of_tier()
            .copied()
            .partition(|suite| suite.needs == Needs::Nothing);
        let mut scheduler = Scheduler::new(limit);
        scheduler.add(independent.iter().map(|suite| job(suite, &xtask, None)));

        let mut server = given.clone();
        if server.is_none() && (is_named || of_tier().any(|suite| suite.takes_server())) {
            report.run(step, |_| {
                Ok(build_server(profile).map(|built| server = Some(built)))
            });
            if server.is_none() {
                return Ok(());
            }
        }

        if suites.len() == 1 {
            for suite in dependent {
                report.run(suite.name, |counts| suite.run(server.as_deref(), counts));
            }
        } else if of_tier().next().is_some() {
            let server = server.as_deref();
            scheduler.add(dependent.iter().map(|suite| job(suite, &xtask, server)));
            scheduler.run(|finished| note(finished, &selection, report));
        }
    }
    Ok(())
}

/// The child's side: runs one suite and prints its result for the parent.
pub fn run_as_child(words: &[String]) -> Result<(), Failure> {
    processes::end_with_parent();

    // A step of the long tier may have the name of a suite.
    let (suites, words) = match words {
        [flag, rest @ ..] if flag == long::FLAG => (long::STEPS, rest),
        _ => (SUITES.as_slice(), words),
    };
    let suite = suites
        .iter()
        .find(|suite| words.first().is_some_and(|name| name == suite.name));
    let suite = suite.ok_or(format!(
        "`{CHILD_TASK}` is for xtask itself; use `cargo xtask test NAME`"
    ))?;
    let server = words.get(1).map(PathBuf::from);
    let result = Row::measure(suite.name, |counts| suite.run(server.as_deref(), counts));
    print!("{RESULT}{}", result.line());
    Ok(())
}

/// Suites wait most of the time, so there is room for more of them than there are cores.
fn limit() -> Result<usize, Failure> {
    match env::var(JOBS) {
        Ok(text) => text
            .parse()
            .ok()
            .filter(|jobs| *jobs > 0)
            .ok_or(format!("{JOBS} is `{text}`, not 1 or more")),
        Err(_) => Ok(thread::available_parallelism().map_or(1, usize::from) + 1),
    }
}

/// The program that runs the children.
pub fn own_file() -> Result<PathBuf, Failure> {
    env::current_exe().map_err(|error| format!("xtask does not find its own file: {error}"))
}

/// The child process that runs a suite.
pub fn job(suite: &Suite, xtask: &Path, server: Option<&Path>) -> Job {
    let mut words: Vec<OsString> = vec![xtask.into(), CHILD_TASK.into()];
    if suite.tier == Tier::Long {
        words.push(long::FLAG.into());
    }
    words.push(suite.name.into());
    words.extend(server.map(OsString::from));

    Job {
        name: suite.name,
        priority: suite.priority,
        after: suite.after,
        words,
        log: log_folder(suite.tier).join(format!("{}.log", suite.name.replace(' ', "-"))),
    }
}

/// The long tier has a folder of its own, so that a gate does not replace logs that took hours.
pub fn log_folder(tier: Tier) -> PathBuf {
    match tier {
        Tier::Quick | Tier::Rest => build_directory().join("logs"),
        Tier::Long => build_directory().join("logs/long"),
    }
}

fn note(finished: Finished, selection: &Selection<'_>, report: &mut Report) {
    if finished.priority != Priority::Optional {
        let repeat = selection.repeat(finished.name);
        report.add(row_of(finished, &repeat));
    }
}

/// The result of a child. If it has failed, this shows the end of its log, and `repeat` is the command that runs it again.
pub fn row_of(finished: Finished, repeat: &str) -> Row {
    let Finished {
        name,
        status,
        output,
        log,
        ..
    } = finished;

    let (printed, result) = output.rsplit_once(RESULT).unwrap_or((&output, ""));
    let mut row = result
        .lines()
        .next()
        .and_then(Row::parse)
        .unwrap_or_else(|| {
            let failure = status.map_or_else(
                |failure| failure,
                |status| format!("it ended without a result ({status})"),
            );
            Row::measure(name, |_| Ok(Err(failure)))
        });

    if row.has_failed() {
        let hidden = if setup::is_ci() || Report::goes_on() {
            0
        } else {
            printed.lines().count().saturating_sub(LOG_LINES)
        };
        printed
            .lines()
            .skip(hidden)
            .for_each(|line| println!("  | {line}"));
        row.explain(repeat, &log);
    }
    row
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    use super::*;

    fn chosen(words: &[&str]) -> Result<Vec<&'static str>, Failure> {
        let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        let selection = Selection::parse(&words)?;
        Ok(SUITES
            .iter()
            .filter(|suite| selection.has(suite))
            .map(|suite| suite.name)
            .collect())
    }

    #[test]
    fn compilers_run_ahead_only_beside_other_suites() {
        assert_eq!(chosen(&["rust"]), Ok(vec!["rust"]));
        assert_eq!(
            chosen(&["go", "rust"]),
            Ok(vec!["compile rust", "rust", "go"])
        );
    }

    #[test]
    fn the_two_tiers_have_every_suite_once() {
        let [quick, rest, mut all] =
            [&[][..], &["--rest"], &["--all"]].map(|words| chosen(words).expect("understood"));
        assert_eq!(
            quick,
            [
                "compile rust",
                "rust",
                "simulator sample",
                "conformance sample",
                "kill"
            ]
        );
        let mut both = [quick, rest].concat();
        both.sort_unstable();
        all.sort_unstable();
        assert_eq!(both, all);
        assert!(chosen(&["--all", "go"]).is_err());
    }

    #[test]
    fn a_skipped_suite_is_not_compiled_either() {
        let mut rest = chosen(&["--rest"]).expect("understood");
        rest.retain(|name| !["rolling upgrade", "compile released"].contains(name));
        assert_eq!(chosen(&["--rest", "--skip", "rolling upgrade"]), Ok(rest));
        assert!(
            chosen(&["--rest", "--skip", "rust"]).is_err()
                && chosen(&["--rest", "--skip"]).is_err()
        );
    }

    /// A suite that runs alone is not given to the scheduler, and so it must not be one that starts there before the server's build.
    #[test]
    fn only_compilers_start_before_the_server_is_built() {
        for suite in SUITES.iter().filter(|suite| suite.needs == Needs::Nothing) {
            assert!(!suite.is_named() && !suite.takes_server(), "{}", suite.name);
        }
    }

    #[test]
    fn a_named_suite_includes_its_sample() {
        assert_eq!(
            chosen(&["conformance"]),
            Ok(vec!["conformance sample", "conformance"])
        );
        assert_eq!(chosen(&["simulator sample"]), Ok(vec!["simulator sample"]));
    }

    #[test]
    fn a_given_server_is_tested_without_compiling_the_checkout() {
        let names = chosen(&["--binary", "mainstay"]).expect("understood");
        assert!(names.contains(&"python") && names.contains(&"released"));
        assert!(
            !names
                .iter()
                .any(|name| ["compile rust", "rust", "fuzz", "bench", "simulator"].contains(name))
        );
        assert!(
            chosen(&["--binary", "mainstay", "rust"])
                .is_err_and(|text| text.contains("for a built server"))
        );
        assert!(chosen(&["--binary"]).is_err() && chosen(&["pyton"]).is_err());
    }

    #[test]
    fn a_child_that_dies_is_a_failure() {
        let mut report = Report::default();
        let status = Ok(ExitStatus::from_raw(9));
        note(
            Finished {
                name: "go",
                priority: Priority::Normal,
                status,
                output: "3 passed\n".into(),
                log: "go.log".into(),
            },
            &Selection::parse(&[]).expect("understood"),
            &mut report,
        );
        assert!(
            report
                .verdict(false)
                .is_err_and(|sentence| sentence.contains("go: it ended without a result"))
        );
    }
}
