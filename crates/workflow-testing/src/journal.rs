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

/// The name of the file with the plan.
const PLAN: &str = "plan.json";
/// The extension of a server's file of notes, which has one JSON object a line.
const NOTES: &str = "notes";

/// Creates the directory of a run, and writes the plan there.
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
    /// This server's file of notes. The names of these files sort in the order in which the servers started.
    notes: PathBuf,
}

impl FileJournal {
    /// Opens a new journal in a run's directory, and reads the plan of the run.
    ///
    /// # Errors
    /// If the directory has no readable plan.
    pub fn open(directory: &Path) -> io::Result<(Plan, Self)> {
        let plan = serde_json::from_slice(&fs::read(directory.join(PLAN))?)?;

        let started_ns = SystemTime::UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .as_nanos();
        let notes = directory.join(format!("{started_ns:024}-{}.{NOTES}", std::process::id()));
        let journal = Self {
            directory: directory.into(),
            notes,
        };
        Ok((plan, journal))
    }
}

/// Appends to a file, which is created if need be. A failure is only logged.
fn append(path: &Path, bytes: &[u8]) {
    let written = File::options()
        .append(true)
        .create(true)
        .open(path)
        .and_then(|mut file| file.write_all(bytes));
    if let Err(error) = written {
        tracing::error!(component = "chaos", path = %path.display(), %error, "the journal cannot be written");
    }
}

fn history_file(directory: &Path, run_id: &str) -> PathBuf {
    directory.join(format!("{run_id}.history"))
}

/// Reads a history file of a journal. `None` if it is missing or does not decode.
pub(crate) fn read_history(file: &Path) -> Option<History> {
    let bytes = Bytes::from(fs::read(file).ok()?);
    let raw = RawHistory::decode(bytes).ok()?;
    History::new(raw.events).ok()
}

impl Journal for FileJournal {
    fn note(&self, note: &Note) {
        let line = serde_json::to_string(note).unwrap_or_default() + "\n";
        append(&self.notes, line.as_bytes());
    }

    /// Protobuf merges concatenated messages, so the file always decodes as one history.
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
    /// The histories of its runs, oldest first.
    pub runs: Vec<History>,
    /// The file with the history of its last run.
    pub file: PathBuf,
    /// The faults that struck it.
    pub faults: Vec<(Fault, Site)>,
    /// The message of a failed workflow task, and whether it reports non-determinism. It is the first one that does, or
    /// else the first of all.
    pub failure: Option<(String, bool)>,
    /// The latest failed attempt of each activity that has had one, by run id and activity id.
    pub failed_attempts: BTreeMap<(String, String), FailedAttempt>,
}

/// An attempt of an activity that its worker has failed.
#[derive(Debug)]
pub struct FailedAttempt {
    /// Counted from 1.
    pub number: u32,
    /// The failure's message.
    pub message: String,
}

impl Workflow {
    /// The attributes of the events of all runs, in order.
    pub(crate) fn events(&self) -> impl DoubleEndedIterator<Item = &Attributes> {
        self.runs
            .iter()
            .flat_map(History::events)
            .filter_map(|event| event.attributes.as_ref())
    }

    /// The type and the latest failure of an activity that has failed and is still pending, if the last run has one.
    pub(crate) fn retried_activity(&self) -> Option<(&str, &FailedAttempt)> {
        let history = self.runs.last()?;

        let mut pending = BTreeMap::new();
        for event in history.events() {
            let ended = match &event.attributes {
                Some(Attributes::ActivityTaskScheduledEventAttributes(scheduled)) => {
                    pending.insert(event.event_id, scheduled);
                    continue;
                }
                Some(Attributes::ActivityTaskCompletedEventAttributes(a)) => a.scheduled_event_id,
                Some(Attributes::ActivityTaskFailedEventAttributes(a)) => a.scheduled_event_id,
                Some(Attributes::ActivityTaskTimedOutEventAttributes(a)) => a.scheduled_event_id,
                Some(Attributes::ActivityTaskCanceledEventAttributes(a)) => a.scheduled_event_id,
                _ => continue,
            };
            pending.remove(&ended);
        }

        pending.into_values().find_map(|scheduled| {
            let key = (history.run_id().to_owned(), scheduled.activity_id.clone());
            let attempt = self.failed_attempts.get(&key)?;
            Some((scheduled.activity_type.as_ref()?.name.as_str(), attempt))
        })
    }

    /// Records a failed workflow task, unless an earlier failure is at least as telling.
    fn record_failure(&mut self, message: String, is_nondeterminism: bool) {
        let replaces = match &self.failure {
            None => true,
            Some((_, was_nondeterminism)) => is_nondeterminism && !was_nondeterminism,
        };
        if replaces {
            self.failure = Some((message, is_nondeterminism));
        }
    }
}

/// Gives the workflows of one server the names that it would have given them with a mask.
#[derive(Default)]
struct Renamer {
    /// The new name of each family, by its old one.
    families: BTreeMap<String, String>,
    /// How many families have each masked name. The count tells them apart.
    counts: BTreeMap<String, usize>,
}

impl Renamer {
    /// Names the family of the workflow `name` after `masked`, unless it has a new name already.
    fn add(&mut self, name: &str, masked: String) {
        self.families.entry(family(name).into()).or_insert_with(|| {
            let count = self.counts.entry(masked.clone()).or_default();
            *count += 1;
            format!("{masked} #{count}")
        });
    }

    /// The new name of a workflow, or its old one if its family was not added.
    fn apply(&self, name: &str) -> String {
        self.families.get(family(name)).map_or_else(
            || name.into(),
            |new_family| name.replacen(family(name), new_family, 1),
        )
    }
}

/// What all servers of a run have noted.
#[derive(Debug, Default)]
pub struct Observation {
    /// The workflows, by their name and the number of earlier servers that had a workflow of that name.
    pub workflows: BTreeMap<(String, usize), Workflow>,
    /// The faults that struck, by workflow and then by time. Shrinking prefers the first, whose places depend least on timing.
    pub faults: Vec<Fault>,
}

impl Observation {
    /// Reads what the servers have noted in the directory of one run of the tests. A server may have been killed within
    /// a write, so an end that does not decode is left out.
    ///
    /// A `mask` hides the words that differ between runs, such as random ids. With one, the workflows get the names
    /// that they would have had under it.
    ///
    /// # Errors
    /// If its files cannot be read.
    pub fn read(directory: &Path, mask: Option<&Mask>) -> io::Result<Self> {
        let files = fs::read_dir(directory)?
            .map(|entry| Ok(entry?.path()))
            .collect::<io::Result<BTreeSet<_>>>()?;
        let notes_files = files
            .iter()
            .filter(|file| file.extension().is_some_and(|extension| extension == NOTES));

        let mut observation = Self::default();
        for file in notes_files {
            observation.add_server(directory, &fs::read(file)?, mask);
        }

        // The sort is stable, so the faults of one workflow stay in the order of time.
        let mut seen = BTreeSet::new();
        observation
            .faults
            .retain(|fault| seen.insert(fault.clone()));
        observation
            .faults
            .sort_by(|one, other| one.workflow.cmp(&other.workflow));
        Ok(observation)
    }

    /// The types of all workflows.
    #[must_use]
    pub fn workflow_types(&self) -> BTreeSet<&str> {
        self.workflows
            .values()
            .map(|workflow| workflow.workflow_type.as_str())
            .collect()
    }

    /// The types of all activities that workflows have scheduled. Local activities are not among them.
    #[must_use]
    pub fn activity_types(&self) -> BTreeSet<&str> {
        let mut types = BTreeSet::new();
        for event in self.workflows.values().flat_map(Workflow::events) {
            if let Attributes::ActivityTaskScheduledEventAttributes(scheduled) = event
                && let Some(activity_type) = &scheduled.activity_type
            {
                types.insert(activity_type.name.as_str());
            }
        }
        types
    }

    /// Adds the faults and workflows from one server's file of notes, which has a JSON value on each line. A workflow
    /// is keyed by its name and the number of earlier servers that had that name. `mask` is as in [`Self::read`].
    fn add_server(&mut self, directory: &Path, notes: &[u8], mask: Option<&Mask>) {
        let notes = notes
            .split(|byte| *byte == b'\n')
            .filter_map(|line| serde_json::from_slice(line).ok());
        let mut workflows: BTreeMap<String, Workflow> = BTreeMap::new();
        let mut renamer = Renamer::default();

        for note in notes {
            match note {
                Note::Fault(fault, site) => {
                    self.faults.push(fault.clone());
                    let workflow = workflows.entry(fault.workflow.clone()).or_default();
                    workflow.faults.push((fault, site));
                }
                Note::Run {
                    workflow: name,
                    workflow_type,
                    workflow_id,
                    run_id,
                    input,
                } => {
                    if let Some(mask) = mask {
                        renamer.add(&name, mask.name(&workflow_type, &workflow_id, &input));
                    }

                    let workflow = workflows.entry(name).or_default();
                    let is_first_run = workflow.workflow_id.is_empty();
                    if is_first_run {
                        workflow.workflow_type = workflow_type;
                        workflow.workflow_id = workflow_id;
                        workflow.input = input;
                    }
                    workflow.file = history_file(directory, &run_id);
                    workflow.runs.extend(read_history(&workflow.file));
                }
                Note::TaskFailed {
                    workflow: name,
                    message,
                    is_nondeterminism,
                } => {
                    let workflow = workflows.entry(name).or_default();
                    workflow.record_failure(message, is_nondeterminism);
                }
                Note::ActivityFailed {
                    workflow: name,
                    run_id,
                    activity_id,
                    attempt: number,
                    message,
                } => {
                    let workflow = workflows.entry(name).or_default();
                    workflow
                        .failed_attempts
                        .insert((run_id, activity_id), FailedAttempt { number, message });
                }
            }
        }

        for (name, workflow) in workflows {
            let name = renamer.apply(&name);
            let earlier_servers = self
                .workflows
                .range((name.clone(), 0)..=(name.clone(), usize::MAX))
                .count();
            self.workflows.insert((name, earlier_servers), workflow);
        }
    }
}
