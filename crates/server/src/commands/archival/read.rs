//! `archival list` and `archival show`: read archived histories from their object store.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use clap::Args;
use mainstay_api::record::VisibilityRecord;
use mainstay_api::wire::readable_event;
use mainstay_backup::Problem;
use mainstay_backup::archival::{Location, NamespaceFolder};
use mainstay_base::RunId;
use mainstay_http::Events;
use mainstay_node::{Resources, execution_info};
use mainstay_visibility::Query;

use crate::Failure;
use crate::client::LOCAL_NAMESPACE;
use crate::client::profile::NAMESPACE;
use crate::commands::backup::archive::open_store;
use crate::commands::backup::key_of;
use crate::commands::query::{Export, rows::Writer};
use crate::output::{print, printable_json};

const PAGE_SIZE: usize = 10_000;

#[derive(Debug, Args)]
pub struct Source {
    /// The location of `archival start`.
    #[arg(value_name = "DIRECTORY|URL")]
    pub place: String,
    /// The namespace. Also TEMPORAL_NAMESPACE.
    #[arg(long, short = 'n')]
    pub namespace: Option<String>,
    /// The file with the encryption key, if the histories are encrypted.
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
}

/// Flags of `archival list`.
#[derive(Debug, Args)]
pub struct List {
    #[command(flatten)]
    pub source: Source,
    /// A list filter. A condition on CloseTime limits what is read.
    #[arg(long, short = 'q', value_name = "FILTER")]
    pub query: Option<String>,
    /// Exports in a machine-readable format, with run ids, instead of a table.
    #[arg(long, value_enum)]
    pub export: Option<Export>,
    /// The maximum number of rows.
    #[arg(long, value_name = "ROWS")]
    pub limit: Option<usize>,
}

/// Flags of `archival show`.
#[derive(Debug, Args)]
pub struct Show {
    #[command(flatten)]
    pub source: Source,
    /// The workflow.
    #[arg(long, short = 'w', value_name = "ID")]
    pub workflow_id: String,
    /// Its run. Default: the one that closed last.
    #[arg(long, short = 'r', value_name = "ID")]
    pub run_id: Option<String>,
}

fn text(problem: Problem) -> Failure {
    problem.to_string()
}

impl Source {
    async fn open(&self) -> Result<(Location, Vec<NamespaceFolder>), Failure> {
        let name = self.namespace.clone().or_else(|| {
            std::env::var(NAMESPACE)
                .ok()
                .filter(|name| !name.is_empty())
        });
        let name = name.unwrap_or_else(|| LOCAL_NAMESPACE.into());
        let location = Location::new(
            open_store(&self.place)?,
            key_of(self.key_file.as_deref())?,
            Resources::default().archival,
        );
        location.check().await.map_err(text)?;
        let folders = location.folders(&name).await.map_err(text)?;
        if folders.is_empty() {
            return Err(format!(
                "{} has no archived workflows of namespace {name:?}",
                self.place
            ));
        }
        Ok((location, folders))
    }
}

/// Gives pages to `visit` until `left` is 0, or it returns false.
async fn scan(
    location: &Location,
    folder: &NamespaceFolder,
    query: &Query,
    left: &mut usize,
    visit: &mut dyn FnMut(Vec<VisibilityRecord>) -> bool,
) -> Result<(), Failure> {
    let mut after = None;
    while *left > 0 {
        let (rows, next) = location
            .list(folder, query, PAGE_SIZE.min(*left), after)
            .await
            .map_err(text)?;
        *left -= rows.len();
        if !visit(rows) {
            *left = 0;
        }
        let Some(next) = next else { break };
        after = Some(next);
    }
    Ok(())
}

pub async fn list(flags: &List, is_json: bool) -> Result<(), Failure> {
    let ((location, folders), mut types) = (flags.source.open().await?, BTreeMap::new());
    for folder in &folders {
        types.extend(location.attributes(folder).await.map_err(text)?);
    }
    let query = Query::parse_filter(flags.query.as_deref().unwrap_or_default(), &types)?;
    let mut writer = Writer::new(
        io::stdout(),
        flags.export.or(is_json.then_some(Export::Jsonl)),
    );
    let (mut left, mut written) = (flags.limit.unwrap_or(usize::MAX), Ok(()));
    for folder in &folders {
        let visit = &mut |rows: Vec<_>| {
            written = writer.page(&Vec::from_iter(rows.into_iter().map(execution_info)));
            written.is_ok()
        };
        scan(&location, folder, &query, &mut left, visit).await?;
    }
    match written {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(format!("the output cannot be written: {error}"))
        }
        _ => Ok(()),
    }
}

pub async fn show(flags: &Show) -> Result<(), Failure> {
    let ((location, folders), workflow_id) = (flags.source.open().await?, &flags.workflow_id);
    let missing = || {
        format!(
            "{} has no such run of workflow {workflow_id:?}",
            flags.source.place
        )
    };
    let run_id = match &flags.run_id {
        Some(id) => id
            .parse::<RunId>()
            .map_err(|_| format!("--run-id must be a UUID, got {id:?}"))?
            .to_string(),
        None => last_run(&location, &folders, workflow_id)
            .await?
            .ok_or_else(missing)?,
    };
    for folder in &folders {
        let Some(history) = location
            .history(folder, workflow_id, &run_id)
            .await
            .map_err(text)?
        else {
            continue;
        };
        let (events, mut separator) = (Events::new()?, "{\"events\":[\n");
        for event in history {
            let json = events.json(readable_event(event))?;
            print(format_args!(
                "{separator}{}",
                printable_json(&String::from_utf8_lossy(&json))
            ));
            separator = ",\n";
        }
        print("\n]}\n");
        return Ok(());
    }
    Err(missing())
}

async fn last_run(
    location: &Location,
    folders: &[NamespaceFolder],
    workflow_id: &str,
) -> Result<Option<String>, Failure> {
    let filter = format!(
        "WorkflowId = '{}'",
        workflow_id.replace('\\', "\\\\").replace('\'', "\\'")
    );
    let (query, mut found) = (
        Query::parse_filter::<i32>(&filter, &BTreeMap::new())?,
        Vec::new(),
    );
    for folder in folders {
        let visit = &mut |rows| {
            found.extend(rows);
            true
        };
        scan(location, folder, &query, &mut 1, visit).await?;
    }
    Ok(found
        .into_iter()
        .max_by_key(|row| row.close_ns)
        .map(|row| row.run_id))
}
