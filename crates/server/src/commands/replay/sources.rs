//! Where the runs of a replay check come from: a server, which is only listed and read, or files.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::stream::{self, LocalBoxStream, StreamExt, TryStreamExt};
use mainstay_api::temporal::common::v1::{Payloads, WorkflowExecution};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::query::v1::WorkflowQuery;
use mainstay_api::temporal::workflowservice::v1::{
    ListWorkflowExecutionsRequest, QueryWorkflowRequest,
};
use mainstay_base::RunId;
use mainstay_histories::{Channel, History};
use mainstay_http::Events;
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_workflow_testing::replay::Run;
use prost::Message;
use tonic::Code;

use super::ReplayFlags;
use super::error::{HistoryFileError, SourceError};
use crate::client::Target;
use crate::commands::workflow::import;

const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// Where to read one run.
#[derive(Clone)]
pub enum RunSource {
    OfServer(WorkflowExecution),
    File(PathBuf),
}

/// The runs that a source has listed. The next page or directory is fetched when it is needed.
pub type Listing<'a> = LocalBoxStream<'a, Result<RunSource, SourceError>>;

/// A run that was read, with the name that reports give it.
pub struct NamedRun {
    pub name: String,
    pub run: Run,
}

/// Where all runs of a check come from.
pub enum Source {
    Server(Box<Target>, Channel),
    /// With the value of `--namespace`, for files that name none.
    Files(Events, Option<String>),
}

impl Source {
    /// Connects to the server, unless the flags name files.
    pub async fn open(flags: &ReplayFlags) -> Result<Self, SourceError> {
        if !flags.files.is_empty() {
            let descriptors =
                Events::new().map_err(|reason| SourceError::Descriptors { reason })?;
            return Ok(Self::Files(descriptors, flags.namespace.clone()));
        }

        let target = Target::new(&flags.client.connect, flags.namespace.as_deref())?;
        let channel = Channel::new(target.connect(Some(READ_TIMEOUT)).await?);
        Ok(Self::Server(Box::new(target), channel))
    }

    /// Returns the namespace that the worker is told to use, if one is known.
    pub fn namespace(&self) -> Option<&str> {
        match self {
            Self::Server(target, _) => Some(target.namespace()),
            Self::Files(_, namespace) => namespace.as_deref(),
        }
    }

    /// Lists the files or the workflow that the flags name, or else the server's runs that match the filter `query`.
    pub fn list<'a>(&'a self, flags: &'a ReplayFlags, query: String) -> Listing<'a> {
        let Self::Server(target, channel) = self else {
            let files = stream::iter(&flags.files).map(|path| {
                files_of(path)
                    .map(|files| stream::iter(files).map(|file| Ok(RunSource::File(file))))
            });
            return files.try_flatten().boxed_local();
        };

        if let Some(workflow_id) = flags.workflow_id.clone() {
            let run_id = flags.run_id.clone().unwrap_or_default();
            return stream::iter([Ok(RunSource::OfServer(WorkflowExecution {
                workflow_id,
                run_id,
            }))])
            .boxed_local();
        }

        let first = ListWorkflowExecutionsRequest {
            namespace: target.namespace().into(),
            query,
            ..Default::default()
        };
        let pages = stream::try_unfold(Some(first), move |request| async move {
            let Some(request) = request else {
                return Ok::<_, SourceError>(None);
            };
            let page = channel
                .workflows()
                .list_workflow_executions(request.clone())
                .await;
            let page = page
                .map_err(|status| target.call_error(&status))?
                .into_inner();

            let has_more = !page.next_page_token.is_empty();
            let next_request = has_more.then_some(ListWorkflowExecutionsRequest {
                next_page_token: page.next_page_token,
                ..request
            });
            let runs = stream::iter(page.executions)
                .map(|info| Ok(RunSource::OfServer(info.execution.unwrap_or_default())));
            Ok(Some((runs, next_request)))
        });
        pages.try_flatten().boxed_local()
    }

    /// Returns what the source's workers answer to a query. Fails if the run has completed another workflow task since
    /// it was read.
    pub async fn query(
        &self,
        run: &Run,
        query: WorkflowQuery,
    ) -> Result<Option<Payloads>, SourceError> {
        let Self::Server(target, channel) = self else {
            return Err(SourceError::NoWorkers);
        };

        let request = QueryWorkflowRequest {
            namespace: target.namespace().into(),
            execution: Some(run.execution.clone()),
            query: Some(query),
            ..Default::default()
        };

        let answer = channel
            .workflows()
            .query_workflow(request)
            .await
            .map_err(|status| target.call_error(&status))?;

        let current = History::read(channel, target.namespace(), &run.execution)
            .await
            .map_err(|status| target.call_error(&status))?;
        if current.completed_tasks().len() != run.history.completed_tasks().len() {
            return Err(SourceError::RunWentOn);
        }
        Ok(answer.into_inner().query_result)
    }

    /// Reads a run. Returns `None` if it was deleted after it was listed, unless the user has named it (`is_named`).
    pub async fn read(
        &self,
        listed: &RunSource,
        is_named: bool,
    ) -> Result<Option<NamedRun>, SourceError> {
        match (self, listed) {
            (Self::Server(target, channel), RunSource::OfServer(execution)) => {
                read_from_server(target, channel, execution, is_named).await
            }
            (Self::Files(descriptors, namespace), RunSource::File(path)) => {
                let run = read_file(descriptors, path, namespace.clone()).map_err(|source| {
                    SourceError::File {
                        path: path.clone(),
                        source,
                    }
                })?;
                Ok(Some(NamedRun {
                    name: path.display().to_string(),
                    run,
                }))
            }
            // A source lists only runs of its own kind.
            _ => Ok(None),
        }
    }
}

/// Reads a run's history from the server. Returns `None` if the run is gone, unless the user has named it (`is_named`).
async fn read_from_server(
    target: &Target,
    channel: &Channel,
    execution: &WorkflowExecution,
    is_named: bool,
) -> Result<Option<NamedRun>, SourceError> {
    let history = match History::read(channel, target.namespace(), execution).await {
        Ok(history) => history,
        Err(status) if status.code() == Code::NotFound && !is_named => return Ok(None),
        Err(status) => {
            return Err(SourceError::ReadHistory {
                workflow_id: execution.workflow_id.clone(),
                source: Box::new(target.call_error(&status)),
            });
        }
    };

    // An empty run id has asked for the current run.
    let mut execution = execution.clone();
    if execution.run_id.is_empty() {
        execution.run_id = history.run_id().to_owned();
    }

    let name = format!("{} (run {})", execution.workflow_id, execution.run_id);
    let run = Run {
        execution,
        namespace: Some(target.namespace().into()),
        task_queue: None,
        history,
    };
    Ok(Some(NamedRun { name, run }))
}

/// Returns the path itself or, for a directory, its JSON files in the order of their names.
fn files_of(path: &Path) -> Result<Vec<PathBuf>, SourceError> {
    if !path.is_dir() {
        return Ok(vec![path.into()]);
    }

    let files: std::io::Result<Vec<PathBuf>> =
        fs::read_dir(path).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut files = files.map_err(|source| SourceError::ListDirectory {
        path: path.into(),
        source,
    })?;

    files.retain(|file| {
        file.extension()
            .is_some_and(|extension| extension.eq_ignore_ascii_case("json"))
    });
    files.sort();
    Ok(files)
}

/// Reads a history from a JSON file. `namespace` applies if the file names none.
pub fn read_file(
    descriptors: &Events,
    path: &Path,
    namespace: Option<String>,
) -> Result<Run, HistoryFileError> {
    let file = descriptors
        .read_history(&import::read(path)?)
        .map_err(|reason| HistoryFileError::Malformed { reason })?;
    let count = file.events.len();
    let last = file.events.last().cloned().unwrap_or_default();
    let history = History::new(file.events).map_err(|status| HistoryFileError::Malformed {
        reason: status.message().to_owned(),
    })?;

    // A history ends before the first event without an id. That is right for buffered events at the end, but in the
    // middle it would drop the rest of the file.
    let is_cut = history.events().len() < count;
    if is_cut && HistoryEvent::decode(last).is_ok_and(|event| event.event_id != 0) {
        return Err(HistoryFileError::MissingEventId {
            position: history.events().len() + 1,
        });
    }

    // Histories of older servers lack these ids.
    let workflow_id = match history.started().workflow_id.as_str() {
        "" => path
            .file_stem()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned(),
        id => id.to_owned(),
    };
    let run_id = match history.run_id() {
        "" => RunId::from_random(TokioRuntime::random()).to_string(),
        id => id.to_owned(),
    };

    Ok(Run {
        execution: WorkflowExecution {
            workflow_id,
            run_id,
        },
        namespace: file.namespace.or(namespace),
        task_queue: None,
        history,
    })
}
