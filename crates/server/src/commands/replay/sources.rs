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
use crate::Failure;
use crate::client::Target;
use crate::commands::workflow::import;

const READ_WITHIN: Duration = Duration::from_secs(60);

/// A run before it is read.
#[derive(Clone)]
pub enum RunSource {
    OfServer(WorkflowExecution),
    File(PathBuf),
}

pub enum Source {
    Server(Box<Target>, Channel),
    /// With the namespace of those that name none, if the user has.
    Files(Events, Option<String>),
}

impl Source {
    pub async fn open(flags: &ReplayFlags) -> Result<Self, Failure> {
        if !flags.files.is_empty() {
            return Ok(Self::Files(Events::new()?, flags.namespace.clone()));
        }
        let target = Target::new(&flags.client.connect, flags.namespace.as_deref())?;
        let channel = Channel::new(target.connect(Some(READ_WITHIN)).await?);
        Ok(Self::Server(Box::new(target), channel))
    }

    pub fn namespace(&self) -> Option<&str> {
        match self {
            Self::Server(target, _) => Some(target.namespace()),
            Self::Files(_, namespace) => namespace.as_deref(),
        }
    }

    pub fn list<'a>(
        &'a self,
        flags: &'a ReplayFlags,
        query: String,
    ) -> LocalBoxStream<'a, Result<RunSource, Failure>> {
        let Self::Server(target, channel) = self else {
            let files = stream::iter(&flags.files).map(|path| {
                files_of(path).map(|files| stream::iter(files).map(|it| Ok(RunSource::File(it))))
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
                return Ok::<_, Failure>(None);
            };
            let page = channel
                .workflows()
                .list_workflow_executions(request.clone())
                .await;
            let page = page.map_err(|status| target.explain(&status))?.into_inner();
            let next =
                (!page.next_page_token.is_empty()).then_some(ListWorkflowExecutionsRequest {
                    next_page_token: page.next_page_token,
                    ..request
                });
            Ok(Some((
                stream::iter(page.executions)
                    .map(|info| Ok(RunSource::OfServer(info.execution.unwrap_or_default()))),
                next,
            )))
        });
        pages.try_flatten().boxed_local()
    }

    /// What the source's workers answer about a run as it was read.
    pub async fn query(
        &self,
        run: &Run,
        query: WorkflowQuery,
    ) -> Result<Option<Payloads>, Failure> {
        let Self::Server(target, channel) = self else {
            return Err("files have no workers".into());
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
            .map_err(|status| target.explain(&status))?;
        let now = History::read(channel, target.namespace(), &run.execution)
            .await
            .map_err(|it| target.explain(&it))?;
        let has_moved = now.completed_tasks().len() != run.history.completed_tasks().len();
        if has_moved {
            Err("the run went on meanwhile".into())
        } else {
            Ok(answer.into_inner().query_result)
        }
    }

    /// Answers how the run is called in a report, too. None if it was deleted after it was listed.
    pub async fn read(
        &self,
        listed: &RunSource,
        is_named: bool,
    ) -> Result<Option<(String, Run)>, Failure> {
        match (self, listed) {
            (Self::Server(target, channel), RunSource::OfServer(execution)) => {
                let history = match History::read(channel, target.namespace(), execution).await {
                    Err(status) if status.code() == Code::NotFound && !is_named => return Ok(None),
                    read => read.map_err(|status| {
                        format!(
                            "workflow {}: {}",
                            execution.workflow_id,
                            target.explain(&status)
                        )
                    })?,
                };
                let run_id = if execution.run_id.is_empty() {
                    history.run_id()
                } else {
                    &execution.run_id
                }
                .to_owned();
                let name = format!("{} (run {run_id})", execution.workflow_id);
                let execution = WorkflowExecution {
                    run_id,
                    ..execution.clone()
                };
                Ok(Some((
                    name,
                    Run {
                        execution,
                        namespace: Some(target.namespace().into()),
                        task_queue: None,
                        history,
                    },
                )))
            }
            (Self::Files(events, namespace), RunSource::File(path)) => {
                let name = path.display().to_string();
                read_file(events, path, namespace.clone())
                    .map(|run| Some((name.clone(), run)))
                    .map_err(|wrong| format!("{name}: {wrong}"))
            }
            _ => Ok(None),
        }
    }
}

/// A file, or the JSON files in a directory.
fn files_of(path: &Path) -> Result<Vec<PathBuf>, Failure> {
    if !path.is_dir() {
        return Ok(vec![path.into()]);
    }
    let all: std::io::Result<Vec<PathBuf>> =
        fs::read_dir(path).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut all = all.map_err(|error| format!("{}: {error}", path.display()))?;
    all.retain(|file| {
        file.extension()
            .is_some_and(|it| it.eq_ignore_ascii_case("json"))
    });
    all.sort();
    Ok(all)
}

pub fn read_file(events: &Events, path: &Path, namespace: Option<String>) -> Result<Run, String> {
    let file = events.read_history(&import::read(path).map_err(|error| error.to_string())?)?;
    let (count, last) = (
        file.events.len(),
        file.events.last().cloned().unwrap_or_default(),
    );
    let history = History::new(file.events).map_err(|status| status.message().to_owned())?;
    // Only events at the end may be unwritten. Otherwise the rest of the file would be left out.
    if history.events().len() < count
        && HistoryEvent::decode(last).is_ok_and(|event| event.event_id != 0)
    {
        return Err(format!(
            "event {} must have an eventId, since a later one has",
            history.events().len() + 1
        ));
    }
    let or = |own: &str, other: String| {
        if own.is_empty() {
            other
        } else {
            own.to_owned()
        }
    };
    let workflow_id = or(
        &history.started().workflow_id,
        path.file_stem()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned(),
    );
    let run_id = or(
        history.run_id(),
        RunId::from_random(TokioRuntime::random()).to_string(),
    );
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
