//! The directory of one run of a test command. The runner puts the plan there; every server of the run, also one that the tests start, adds
//! its notes and the histories of its workflows.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bytes::Bytes;
use mainstay_api::RawHistory;
use mainstay_api::temporal::history::v1::history_event::Attributes;
use mainstay_chaos::{Fault, Journal, Mask, Note, Plan, Site, family};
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
        let started = SystemTime::UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .as_nanos();
        let notes = directory.join(format!("{started:024}-{}.{NOTES}", std::process::id()));
        Ok((
            plan,
            Self {
                directory: directory.into(),
                notes,
            },
        ))
    }
}

fn append(path: &Path, bytes: &[u8]) {
    if let Err(error) = File::options()
        .append(true)
        .create(true)
        .open(path)
        .and_then(|mut file| file.write_all(bytes))
    {
        tracing::error!(component = "chaos", path = %path.display(), %error, "the journal cannot be written");
    }
}

fn history_file(directory: &Path, run_id: &str) -> PathBuf {
    directory.join(format!("{run_id}.history"))
}

pub(crate) fn read_history(file: &Path) -> Option<History> {
    History::new(
        RawHistory::decode(Bytes::from(fs::read(file).ok()?))
            .ok()?
            .events,
    )
    .ok()
}

impl Journal for FileJournal {
    fn note(&self, note: &Note) {
        append(
            &self.notes,
            (serde_json::to_string(note).unwrap_or_default() + "\n").as_bytes(),
        );
    }

    /// Encoded histories, one after the other, are one history.
    fn events(&self, run_id: &str, events: Vec<Bytes>) {
        append(
            &history_file(&self.directory, run_id),
            &RawHistory { events }.encode_to_vec(),
        );
    }
}

/// A workflow with all its runs.
#[derive(Debug, Default)]
pub struct Workflow {
    /// Its type.
    pub workflow_type: String,
    /// Its id in this run of the tests.
    pub workflow_id: String,
    /// Those of its arguments that are JSON.
    pub input: Vec<String>,
    /// In their order.
    pub runs: Vec<History>,
    /// The file with the last of them.
    pub file: PathBuf,
    /// The faults that struck it.
    pub faults: Vec<(Fault, Site)>,
    /// The first message of a worker that failed a task, and whether that is non-determinism, which comes first.
    pub failure: Option<(String, bool)>,
}

impl Workflow {
    pub(crate) fn events(&self) -> impl DoubleEndedIterator<Item = &Attributes> {
        self.runs
            .iter()
            .flat_map(History::events)
            .filter_map(|event| event.attributes.as_ref())
    }
}

/// Gives the workflows of one server the names that it would have given them with a mask.
#[derive(Default)]
struct Renamer {
    families: BTreeMap<String, String>,
    counts: BTreeMap<String, usize>,
}

impl Renamer {
    fn add(&mut self, name: &str, new: String) {
        self.families.entry(family(name).into()).or_insert_with(|| {
            let count = self.counts.entry(new.clone()).or_default();
            *count += 1;
            format!("{new} #{count}")
        });
    }

    fn apply(&self, name: &str) -> String {
        self.families
            .get(family(name))
            .map_or_else(|| name.into(), |new| name.replacen(family(name), new, 1))
    }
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
    /// `mask` renames the workflows of a run without faults.
    ///
    /// # Errors
    /// If its files cannot be read.
    pub fn read(directory: &Path, mask: Option<&Mask>) -> io::Result<Self> {
        let files = fs::read_dir(directory)?
            .map(|entry| Ok(entry?.path()))
            .collect::<io::Result<BTreeSet<_>>>()?;
        let mut all = Self::default();
        for file in files
            .iter()
            .filter(|file| file.extension().is_some_and(|it| it == NOTES))
        {
            let mut workflows: BTreeMap<String, Workflow> = BTreeMap::new();
            let mut renamer = Renamer::default();
            for note in fs::read(file)?
                .split(|byte| *byte == b'\n')
                .filter_map(|line| serde_json::from_slice(line).ok())
            {
                match note {
                    Note::Fault(fault, site) => {
                        all.faults.push(fault.clone());
                        workflows
                            .entry(fault.workflow.clone())
                            .or_default()
                            .faults
                            .push((fault, site));
                    }
                    Note::Run {
                        workflow,
                        workflow_type,
                        workflow_id,
                        run_id,
                        input,
                    } => {
                        if let Some(mask) = mask {
                            renamer.add(&workflow, mask.name(&workflow_type, &workflow_id, &input));
                        }
                        let known = workflows.entry(workflow).or_default();
                        if known.workflow_id.is_empty() {
                            (known.workflow_type, known.workflow_id, known.input) =
                                (workflow_type, workflow_id, input);
                        }
                        known.file = history_file(directory, &run_id);
                        known.runs.extend(read_history(&known.file));
                    }
                    Note::TaskFailed {
                        workflow,
                        message,
                        is_nondeterminism,
                    } => {
                        let failure = &mut workflows.entry(workflow).or_default().failure;
                        if failure
                            .as_ref()
                            .is_none_or(|(_, was)| is_nondeterminism && !was)
                        {
                            *failure = Some((message, is_nondeterminism));
                        }
                    }
                }
            }
            for (name, workflow) in workflows {
                let name = renamer.apply(&name);
                let earlier = all
                    .workflows
                    .range((name.clone(), 0)..=(name.clone(), usize::MAX))
                    .count();
                all.workflows.insert((name, earlier), workflow);
            }
        }
        let mut known = BTreeSet::new();
        all.faults.retain(|fault| known.insert(fault.clone()));
        all.faults
            .sort_by(|one, other| one.workflow.cmp(&other.workflow));
        Ok(all)
    }
}
