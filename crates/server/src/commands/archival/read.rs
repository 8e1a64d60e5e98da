//! `archival list` and `archival show`: read archived histories from their object store.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use clap::Args;
use mainstay_api::record::VisibilityRecord;
use mainstay_api::wire::readable_event;
use mainstay_backup::archival::{Location, NamespaceFolder, parse_filter};
use mainstay_base::RunId;
use mainstay_node::{Resources, execution_info};
use mainstay_visibility::Query;

use super::ArchivalError;
use crate::client::LOCAL_NAMESPACE;
use crate::client::profile::NAMESPACE;
use crate::commands::backup::archive::open_store;
use crate::commands::backup::read_key;
use crate::commands::query::{Export, rows::Writer};
use crate::output::{HistoryPrinter, print};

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

impl Source {
    /// Opens the location, and finds the folders of the namespace in it. Fails if there is none.
    ///
    /// A namespace that was deleted and registered again has one folder for each registration.
    async fn open(&self) -> Result<(Location, Vec<NamespaceFolder>), ArchivalError> {
        let name = self.namespace.clone().or_else(|| {
            std::env::var(NAMESPACE)
                .ok()
                .filter(|name| !name.is_empty())
        });
        let name = name.unwrap_or_else(|| LOCAL_NAMESPACE.into());

        let location = Location::new(
            open_store(&self.place)?,
            read_key(self.key_file.as_deref())?,
            Resources::default().archival,
        );
        location.check().await?;

        let folders = location.folders(&name).await?;
        if folders.is_empty() {
            return Err(ArchivalError::NamespaceNotFound {
                place: self.place.clone(),
                namespace: name,
            });
        }
        Ok((location, folders))
    }
}

/// Passes the rows of a folder that match `query` to `visit`, page by page, and subtracts them from `remaining`. Stops
/// when that is 0. If `visit` returns false, `remaining` is set to 0, which also ends the scans of later folders.
async fn scan(
    location: &Location,
    folder: &NamespaceFolder,
    query: &Query,
    remaining: &mut usize,
    visit: &mut dyn FnMut(Vec<VisibilityRecord>) -> bool,
) -> Result<(), ArchivalError> {
    let mut after = None;
    while *remaining > 0 {
        let (rows, next) = location
            .list(folder, query, PAGE_SIZE.min(*remaining), after)
            .await?;
        *remaining -= rows.len();

        if !visit(rows) {
            *remaining = 0;
        }
        let Some(next) = next else { break };
        after = Some(next);
    }
    Ok(())
}

/// Prints the archived workflows that match the filter.
pub async fn list(flags: &List, is_json: bool) -> Result<(), ArchivalError> {
    let (location, folders) = flags.source.open().await?;

    // The filter may name custom search attributes, whose types are archived too.
    let mut attribute_types = BTreeMap::new();
    for folder in &folders {
        attribute_types.extend(location.attributes(folder).await?);
    }
    let filter = flags.query.as_deref().unwrap_or_default();
    let query = parse_filter(filter, &attribute_types)
        .map_err(|reason| ArchivalError::InvalidFilter { reason })?;

    let export = flags.export.or(is_json.then_some(Export::Jsonl));
    let mut writer = Writer::new(io::stdout(), export);
    let mut remaining = flags.limit.unwrap_or(usize::MAX);
    let mut written = Ok(());
    for folder in &folders {
        let visit = &mut |rows: Vec<_>| {
            written = writer.page(&Vec::from_iter(rows.into_iter().map(execution_info)));
            written.is_ok()
        };
        scan(&location, folder, &query, &mut remaining, visit).await?;
    }

    // A reader such as `head` may close the pipe early, which is no failure.
    match written {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(ArchivalError::Output(error)),
        _ => Ok(()),
    }
}

/// Prints the history of one archived run as JSON.
pub async fn show(flags: &Show) -> Result<(), ArchivalError> {
    let (location, folders) = flags.source.open().await?;
    let workflow_id = &flags.workflow_id;
    let not_found = || ArchivalError::RunNotFound {
        place: flags.source.place.clone(),
        workflow_id: workflow_id.clone(),
    };

    let run_id = match &flags.run_id {
        Some(id) => id
            .parse::<RunId>()
            .map_err(|_| ArchivalError::InvalidRunId { run_id: id.clone() })?
            .to_string(),
        None => last_run(&location, &folders, workflow_id)
            .await?
            .ok_or_else(not_found)?,
    };

    for folder in &folders {
        let Some(history) = location.history(folder, workflow_id, &run_id).await? else {
            continue;
        };

        let mut printer = HistoryPrinter::begin(print)?;
        for event in history {
            printer.event(readable_event(event));
        }
        return Ok(printer.finish(None)?);
    }
    Err(not_found())
}

/// The id of the workflow's run that closed last, if one is archived.
async fn last_run(
    location: &Location,
    folders: &[NamespaceFolder],
    workflow_id: &str,
) -> Result<Option<String>, ArchivalError> {
    let filter = format!(
        "WorkflowId = '{}'",
        workflow_id.replace('\\', "\\\\").replace('\'', "\\'")
    );
    let query = Query::parse_filter::<i32>(&filter, &BTreeMap::new())
        .map_err(|reason| ArchivalError::InvalidFilter { reason })?;

    // A folder lists the last closed run first, so one row of each is enough.
    let mut candidates = Vec::new();
    for folder in folders {
        let visit = &mut |rows| {
            candidates.extend(rows);
            true
        };
        scan(location, folder, &query, &mut 1, visit).await?;
    }
    Ok(candidates
        .into_iter()
        .max_by_key(|row| row.close_ns)
        .map(|row| row.run_id))
}
