//! `cargo xtask test`: which suites run, and how they are handed to the scheduler and their results to the report.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{env, thread};

use crate::cargo::build_server;
use crate::report::{Report, SuiteResult};
use crate::scheduler::{Finished, Job, Priority, Scheduler};
use crate::suites::{Needs, SUITES, Suite};
use crate::{Failure, processes, tidy};

/// The task by which `xtask` has a child process of its own run one suite.
pub const CHILD_TASK: &str = "run-suite";
/// How many suites run at once.
const JOBS: &str = "XTASK_JOBS";
/// Begins the line in which a child tells its result.
const RESULT: &str = "\nxtask result: ";

/// These two come before all others, and print as they go: a first build takes minutes, and says how many.
const TIDY: &str = "tidy";
const SERVER: &str = "server";

/// What the command line asks for.
#[derive(Debug, PartialEq, Eq)]
struct Selection<'a> {
    /// All, if there are none.
    names: &'a [String],
    /// A server to test in place of this checkout's.
    binary: Option<&'a Path>,
}

impl<'a> Selection<'a> {
    fn parse(words: &'a [String]) -> Result<Self, Failure> {
        let (binary, names) = match words {
            [flag, file, names @ ..] if flag == "--binary" => (Some(Path::new(file)), names),
            [flag] if flag == "--binary" => return Err("--binary needs the file of a built server".into()),
            names => (None, names),
        };
        let all = Self { names: &[], binary };
        let first = [TIDY, SERVER].into_iter().filter(|name| all.has_step(name));
        let suites = SUITES.iter().filter(|suite| suite.prepares.is_empty() && all.has(suite));
        let known: Vec<&str> = first.chain(suites.map(|suite| suite.name)).collect();
        match names.iter().find(|name| !known.contains(&name.as_str())) {
            Some(unknown) => {
                let which = if binary.is_some() { " for a built server" } else { "" };
                Err(format!("there is no suite `{unknown}`{which}; there are: {}", known.join(", ")))
            }
            None => Ok(Self { names, binary }),
        }
    }

    fn names(&self, name: &str) -> bool {
        self.names.is_empty() || self.names.iter().any(|chosen| chosen == name)
    }

    fn has_step(&self, name: &str) -> bool {
        self.binary.is_none() && self.names(name)
    }

    fn has(&self, suite: &Suite) -> bool {
        if suite.priority == Priority::Optional {
            return self.names.is_empty() && self.binary.is_none() && Report::goes_on();
        }
        if suite.prepares.is_empty() {
            return self.names(suite.name) && (self.binary.is_none() || suite.needs == Needs::Server);
        }
        // A suite that runs alone compiles what it needs itself.
        self.names.len() != 1 && SUITES.iter().any(|other| suite.prepares.contains(&other.name) && self.has(other))
    }
}

/// Runs the suites that these words choose, or all, and notes them.
pub fn test(words: &[String], report: &mut Report) -> Result<(), Failure> {
    let selection = Selection::parse(words)?;
    let suites: Vec<&Suite> = SUITES.iter().filter(|suite| selection.has(suite)).collect();
    // Now, since a build may replace the file.
    let xtask = env::current_exe().map_err(|error| format!("xtask does not find its own file: {error}"))?;
    let given =
        selection.binary.map(|file| file.canonicalize().map_err(|error| format!("{}: {error}", file.display())));
    let mut server = given.transpose()?;

    let mut scheduler = Scheduler::new(limit()?);
    let is_alone = suites.len() <= 1;
    // A build leaves cores idle while it waits for one large crate.
    let (early, later): (Vec<&Suite>, Vec<&Suite>) =
        suites.iter().partition(|suite| !is_alone && suite.needs == Needs::Nothing);
    scheduler.add(early.iter().map(|suite| job(suite, &xtask, None)));
    if selection.has_step(TIDY) {
        report.run(TIDY, |_| Ok(tidy::check()));
    }
    if server.is_none() && (selection.has_step(SERVER) || suites.iter().any(|suite| suite.needs == Needs::Server)) {
        report.run(SERVER, |_| Ok(build_server(false).map(|built| server = Some(built))));
        if server.is_none() {
            return Ok(());
        }
    }
    if is_alone {
        later.iter().for_each(|suite| report.run(suite.name, |counts| suite.run(server.as_deref(), counts)));
    } else {
        scheduler.add(later.iter().map(|suite| job(suite, &xtask, server.as_deref())));
        scheduler.run(|finished| note(finished, report));
    }
    Ok(())
}

/// The child's side: runs one suite and prints its result for the parent.
pub fn run_as_child(words: &[String]) -> Result<(), Failure> {
    processes::end_with_parent();
    let suite = SUITES.iter().find(|suite| words.first().is_some_and(|name| name == suite.name));
    let suite = suite.ok_or(format!("`{CHILD_TASK}` is for xtask itself; use `cargo xtask test NAME`"))?;
    let server = words.get(1).map(PathBuf::from);
    let result = SuiteResult::measure(suite.name, |counts| suite.run(server.as_deref(), counts));
    print!("{RESULT}{}", result.line());
    Ok(())
}

/// Suites wait most of the time, so there is room for more of them than there are cores.
fn limit() -> Result<usize, Failure> {
    match env::var(JOBS) {
        Ok(text) => text.parse().ok().filter(|jobs| *jobs > 0).ok_or(format!("{JOBS} is `{text}`, not 1 or more")),
        Err(_) => Ok(thread::available_parallelism().map_or(1, usize::from) + 1),
    }
}

fn job(suite: &Suite, xtask: &Path, server: Option<&Path>) -> Job {
    let mut words: Vec<OsString> = vec![xtask.into(), CHILD_TASK.into(), suite.name.into()];
    words.extend(server.map(OsString::from));
    Job { name: suite.name, priority: suite.priority, after: suite.after, words }
}

fn note(Finished { name, priority, status, output }: Finished, report: &mut Report) {
    if priority == Priority::Optional {
        return;
    }
    let (printed, result) = output.rsplit_once(RESULT).unwrap_or((&output, ""));
    print!("{printed}");
    match result.lines().next().and_then(SuiteResult::parse) {
        Some(result) => report.add(result),
        None => {
            let failure =
                status.map_or_else(|failure| failure, |status| format!("it ended without a result ({status})"));
            report.run(name, |_| Ok(Err(failure)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    use super::*;

    fn chosen(words: &[&str]) -> Result<Vec<&'static str>, Failure> {
        let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        let selection = Selection::parse(&words)?;
        Ok(SUITES.iter().filter(|suite| selection.has(suite)).map(|suite| suite.name).collect())
    }

    #[test]
    fn compilers_run_ahead_only_beside_other_suites() {
        assert_eq!(chosen(&["rust"]), Ok(vec!["rust"]));
        assert_eq!(chosen(&["go", "rust"]), Ok(vec!["compile rust", "rust", "go"]));
    }

    #[test]
    fn a_given_server_is_tested_without_compiling_the_checkout() {
        let names = chosen(&["--binary", "mainstay"]).expect("understood");
        assert!(names.contains(&"python") && names.contains(&"released"));
        assert!(!names.iter().any(|name| ["compile rust", "rust", "fuzz", "bench", "simulator"].contains(name)));
        assert!(chosen(&["--binary", "mainstay", "rust"]).is_err_and(|text| text.contains("for a built server")));
        assert!(chosen(&["--binary"]).is_err() && chosen(&["pyton"]).is_err());
    }

    #[test]
    fn a_child_that_dies_is_a_failure() {
        let mut report = Report::default();
        let status = Ok(ExitStatus::from_raw(9));
        note(Finished { name: "go", priority: Priority::Normal, status, output: "3 passed\n".into() }, &mut report);
        assert!(report.verdict(false).is_err_and(|sentence| sentence.contains("go: it ended without a result")));
    }
}
