//! The directory of one run of a test command. The runner puts the plan there; every server of the run, also one that the tests start, adds
//! its notes and the histories of its workflows.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bytes::Bytes;
use mainstay_api::RawHistory;
use mainstay_chaos::{Fault, Journal, Note, Plan};
use mainstay_histories::History;
use prost::Message;

const PLAN: &str = "plan.json";
const NOTES: &str = "notes";

/// Prepares a directory for a run.
///
/// # Errors
/// If it cannot be written.
pub fn create(directory: &Path, plan: &Plan) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    fs::write(directory.join(PLAN), serde_json::to_vec(plan)?)
}

/// The journal of one server.
#[derive(Debug)]
pub struct FileJournal {
    directory: PathBuf,
    /// Their names sort as the servers started.
    notes: PathBuf,
}

impl FileJournal {
    /// Answers the plan of the run, too.
    ///
    /// # Errors
    /// If the directory has none.
    pub fn open(directory: &Path) -> io::Result<(Plan, Self)> {
        let plan = serde_json::from_slice(&fs::read(directory.join(PLAN))?)?;
        let started = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
        let notes = directory.join(format!("{started:024}-{}.{NOTES}", std::process::id()));
        Ok((plan, Self { directory: directory.into(), notes }))
    }
}

fn append(path: &Path, bytes: &[u8]) {
    if let Err(error) = File::options().append(true).create(true).open(path).and_then(|mut file| file.write_all(bytes))
    {
        tracing::error!(component = "chaos", path = %path.display(), %error, "the journal cannot be written");
    }
}

fn history_file(directory: &Path, run_id: &str) -> PathBuf {
    directory.join(format!("{run_id}.history"))
}

impl Journal for FileJournal {
    fn note(&self, note: &Note) {
        append(&self.notes, (serde_json::to_string(note).unwrap_or_default() + "\n").as_bytes());
    }

    /// Encoded histories, one after the other, are one history.
    fn events(&self, run_id: &str, events: Vec<Bytes>) {
        append(&history_file(&self.directory, run_id), &RawHistory { events }.encode_to_vec());
    }
}

/// A workflow with all its runs.
#[derive(Debug, Default)]
pub struct Workflow {
    /// Its type.
    pub workflow_type: String,
    /// Its id in this run of the tests.
    pub workflow_id: String,
    /// In their order.
    pub runs: Vec<History>,
    /// The first message of a worker that failed a task, and whether that is non-determinism, which comes first.
    pub failure: Option<(String, bool)>,
}

/// What all servers of a run have noted.
#[derive(Debug, Default)]
pub struct Observation {
    /// By name, and by how many servers had a workflow of that name before.
    pub workflows: BTreeMap<(String, usize), Workflow>,
    /// Those that struck, by workflow and then by time. Shrinking prefers the first, whose places depend least on timing.
    pub faults: Vec<Fault>,
}

impl Observation {
    /// Reads a directory. A server may have been killed within a write, so an end that cannot be read is left out.
    ///
    /// # Errors
    /// If its files cannot be read.
    pub fn read(directory: &Path) -> io::Result<Self> {
        let files = fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<io::Result<BTreeSet<_>>>()?;
        let mut all = Self::default();
        for file in files.iter().filter(|file| file.extension().is_some_and(|it| it == NOTES)) {
            let mut workflows: BTreeMap<String, Workflow> = BTreeMap::new();
            for note in
                fs::read(file)?.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok())
            {
                match note {
                    Note::Fault(fault) => all.faults.push(fault),
                    Note::Run { workflow, workflow_type, workflow_id, run_id } => {
                        let known = workflows.entry(workflow).or_insert(Workflow {
                            workflow_type,
                            workflow_id,
                            ..Workflow::default()
                        });
                        let encoded = Bytes::from(fs::read(history_file(directory, &run_id)).unwrap_or_default());
                        known
                            .runs
                            .extend(RawHistory::decode(encoded).ok().and_then(|raw| History::new(raw.events).ok()));
                    }
                    Note::TaskFailed { workflow, message, is_nondeterminism } => {
                        let failure = &mut workflows.entry(workflow).or_default().failure;
                        if failure.as_ref().is_none_or(|(_, was)| is_nondeterminism && !was) {
                            *failure = Some((message, is_nondeterminism));
                        }
                    }
                }
            }
            for (name, workflow) in workflows {
                let earlier = all.workflows.range((name.clone(), 0)..=(name.clone(), usize::MAX)).count();
                all.workflows.insert((name, earlier), workflow);
            }
        }
        let mut known = BTreeSet::new();
        all.faults.retain(|fault| known.insert(fault.clone()));
        all.faults.sort_by(|one, other| one.workflow.cmp(&other.workflow));
        Ok(all)
    }
}
