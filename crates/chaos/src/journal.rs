//! What a server tells the test runner.

use std::fmt::Debug;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::fault::Fault;

/// An event that the server reports to the test runner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Note {
    /// A run was seen for the first time.
    Run {
        /// The name of its chain.
        workflow: String,
        /// Its type.
        workflow_type: String,
        /// Its workflow id.
        workflow_id: String,
        /// Its run id.
        run_id: String,
        /// Those of its arguments that are JSON.
        input: Vec<String>,
    },
    /// A fault struck.
    Fault(Fault, Site),
    /// A worker failed a workflow task by itself.
    TaskFailed {
        /// The name of its chain.
        workflow: String,
        /// The SDK's message.
        message: String,
        /// Whether the code did not fit the history.
        is_nondeterminism: bool,
    },
    /// A worker failed an attempt of an activity by itself. A history shows that only when the activity has ended.
    ActivityFailed {
        /// The name of its workflow's chain.
        workflow: String,
        /// The run that has scheduled it.
        run_id: String,
        /// Its activity id.
        activity_id: String,
        /// The number of the attempt, from 1.
        attempt: u32,
        /// The beginning of the failure's message.
        message: String,
    },
}

/// Where in a history a fault struck.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Site {
    /// The run.
    pub run_id: String,
    /// The Started event of its latest workflow task, or 0.
    pub task: i64,
    /// The id and the type of the activity, if it struck one.
    pub activity: Option<(String, String)>,
}

/// Receives notes and histories. It must persist each at once, because SDKs end their test servers with
/// SIGKILL.
pub trait Journal: Debug + Send + Sync {
    /// Adds a note.
    fn note(&self, note: &Note);
    /// Adds the next encoded events of a run.
    fn events(&self, run_id: &str, events: Vec<Bytes>);
}

/// Whether a message has the code that all SDKs give to non-determinism.
#[must_use]
pub fn is_nondeterminism(message: &str) -> bool {
    message.contains("TMPRL1100")
}

/// Whether an SDK has failed a task because its code did not yield within a second or two.
#[must_use]
pub fn is_deadlock(message: &str) -> bool {
    message.contains("TMPRL1101")
}
