//! The runs of the simulated Temporal, and its import.
//!
//! An imported run goes into an open namespace of the cluster, as one that a migration's cutover has missed. So its timers
//! and tasks begin at once. Such a parent would ask for its children, though, where Temporal's waits to be told. So a
//! parent is *parked* here until each child can tell it, and stays parked if a child's message was lost.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::admin::{GetMigrationRequest, ImportCopyRequest, PutMigrationRequest};
use mainstay_api::log::{ImportCopy, MissedRun, RunCopy, import_copy::Change};
use mainstay_api::record::{MigrationRecord, migration_record::Phase};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::sometimes;
use mainstay_runtime::Runtime;
use mainstay_sim_runtime::SimRuntime;
use prost::Message;
use tonic::Code;

use super::{check, rebuild};
use crate::client::namespace::{Namespace, retry, succeed};

/// Temporal's own events have task ids from about here on.
pub(super) const NATIVE_TASK_ID: i64 = 1 << 20;
/// Any id will do for the source that the namespace's record must name.
const NO_SOURCE_ID: &str = "00000000-0000-4000-8000-000000000000";

/// A run that was imported.
pub(super) struct Imported {
    pub(super) id: WorkflowExecution,
    pub(super) description: api::DescribeWorkflowExecutionResponse,
    pub(super) events: Vec<HistoryEvent>,
}

/// An open parent, with the children that cannot tell it of their close yet.
struct Parked {
    run: Imported,
    awaited_ids: BTreeSet<String>,
}

pub(super) struct Runs {
    namespace: Namespace,
    pub(super) namespace_id: String,
    /// By workflow id.
    parked: BTreeMap<String, Parked>,
    /// The task id of each imported run's last event, by run id.
    task_ids: BTreeMap<String, i64>,
    /// The ids of the imported runs that name a successor.
    continued: BTreeSet<String>,
}

impl Imported {
    pub(super) fn new(id: WorkflowExecution, events: Vec<HistoryEvent>) -> Self {
        let description = rebuild::describe(&id, &events, SimRuntime::wall_clock().as_nanos());
        Self {
            id,
            description,
            events,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        let info = self.description.workflow_execution_info.as_ref();
        info.is_some_and(|info| info.close_time.is_none())
    }
}

impl Runs {
    /// Registers the namespace, and gives it the record of a migration that has opened it.
    pub(super) async fn create(namespace: Namespace) -> Self {
        namespace.register().await;
        let request = GetMigrationRequest {
            namespace: namespace.name.into(),
            ..Default::default()
        };
        let namespace_id = succeed!(namespace, admin.get_migration, request).namespace_id;

        for (version, phase) in (1..).zip([Phase::Copying, Phase::Fenced, Phase::Open]) {
            let record = MigrationRecord {
                version,
                phase: phase as i32,
                source_namespace_id: NO_SOURCE_ID.into(),
                ..MigrationRecord::default()
            };
            let request = PutMigrationRequest {
                namespace: namespace.name.into(),
                namespace_id: namespace_id.clone(),
                migration: Some(record),
            };
            succeed!(namespace, admin.put_migration, request);
        }

        Self {
            namespace,
            namespace_id,
            parked: BTreeMap::new(),
            task_ids: BTreeMap::new(),
            continued: BTreeSet::new(),
        }
    }

    /// The parked run with this id. An empty run id means the current run.
    pub(super) fn parked(&self, id: &WorkflowExecution) -> Option<&Imported> {
        let run = &self.parked.get(&id.workflow_id)?.run;
        (id.run_id.is_empty() || id.run_id == run.id.run_id).then_some(run)
    }

    pub(super) fn parked_ids(&self) -> Vec<String> {
        self.parked.keys().cloned().collect()
    }

    /// Deletes a run if it is parked, and returns whether it was.
    pub(super) fn delete_parked(&mut self, id: &WorkflowExecution) -> bool {
        self.parked(id).is_some() && self.parked.remove(&id.workflow_id).is_some()
    }

    async fn find(&self, workflow_id: &str, run_id: &str) -> Option<WorkflowExecutionInfo> {
        let id = WorkflowExecution {
            workflow_id: workflow_id.into(),
            run_id: run_id.into(),
        };
        if let Some(run) = self.parked(&id) {
            return run.description.workflow_execution_info.clone();
        }

        let request = api::DescribeWorkflowExecutionRequest {
            namespace: self.namespace.name.into(),
            execution: Some(id),
        };
        match retry!(self.namespace, stub.describe_workflow_execution, request) {
            Ok(description) => description.workflow_execution_info,
            Err(status) if status.code() == Code::NotFound => None,
            Err(status) => self.namespace.refused("a description", &status),
        }
    }

    /// Commits an import. It succeeds whatever becomes of the run.
    pub(super) async fn import(&mut self, run: Imported) {
        let workflow_id = run.id.workflow_id.clone();
        let are_ids_rewritten =
            rebuild::namespace_ids_of_relatives(&run.events).all(|id| *id == self.namespace_id);
        check(are_ids_rewritten, || {
            format!("{:?} names a relative in another namespace", run.id)
        });

        if self.find(&workflow_id, &run.id.run_id).await.is_some() {
            sometimes!("simulated Temporal: an import over a run changes nothing");
            return;
        }

        // The run with the higher task id is the current one.
        let task_id = run.events[run.events.len() - 1].task_id;
        let mut is_current = true;
        if let Some(current) = self.find(&workflow_id, "").await {
            let current_id = current.execution.unwrap_or_default().run_id;
            is_current = task_id > *self.task_ids.get(&current_id).unwrap_or(&NATIVE_TASK_ID);
            check(!is_current || current.close_time.is_some(), || {
                format!("the import of {:?} terminates run {current_id}", run.id)
            });
        }
        self.task_ids.insert(run.id.run_id.clone(), task_id);
        if rebuild::names_successor(&run.events) {
            self.continued.insert(run.id.run_id.clone());
        }

        if !run.is_open() {
            self.store(&run, is_current).await;
        } else if is_current {
            self.park(run).await;
            self.hear_from(&workflow_id).await;
        }
    }

    async fn park(&mut self, run: Imported) {
        // A child that has closed here already has told a parent that did not exist.
        let mut awaited_ids = BTreeSet::new();
        for child in &run.description.pending_children {
            let found = self.find(&child.workflow_id, "").await;
            if found.is_none_or(|info| info.close_time.is_some()) {
                sometimes!("simulated Temporal: a parent comes before its child");
                awaited_ids.insert(child.workflow_id.clone());
            }
        }

        let workflow_id = run.id.workflow_id.clone();
        self.parked.insert(workflow_id, Parked { run, awaited_ids });
    }

    /// Has a closed run tell its parent again. Only the last run of a chain does, even if its successor is not imported yet.
    pub(super) async fn refresh(&mut self, run: &WorkflowExecution) {
        if !self.continued.contains(&run.run_id) {
            self.hear_from(&run.workflow_id).await;
        }
    }

    /// A workflow was imported as open, or tells its parent again. Stores the runs that then wait for no child.
    async fn hear_from(&mut self, workflow_id: &str) {
        // The workflow itself goes first. A stored parent asks for its child at once, and takes a missing one for lost.
        let mut in_order = Vec::from_iter(std::mem::take(&mut self.parked));
        in_order.sort_by_key(|(id, _)| id != workflow_id);

        for (id, mut parked) in in_order {
            parked.awaited_ids.remove(workflow_id);
            if parked.awaited_ids.is_empty() {
                self.store(&parked.run, true).await;
            } else {
                self.parked.insert(id, parked);
            }
        }
    }

    async fn store(&self, run: &Imported, is_current: bool) {
        let current = self.find(&run.id.workflow_id, "").await;
        let current_id = current.and_then(|info| info.execution).unwrap_or_default();
        let mut events = Vec::new();
        for event in &run.events {
            events.push(event.encode_to_vec().into());
        }

        let missed = MissedRun {
            run: Some(RunCopy {
                description: run.description.encode_to_vec().into(),
                events,
                is_current,
            }),
            current_run_id: current_id.run_id,
        };
        let request = ImportCopyRequest {
            namespace: self.namespace.name.into(),
            namespace_id: self.namespace_id.clone(),
            workflow_id: run.id.workflow_id.clone(),
            copy: Some(ImportCopy {
                pass: 0,
                change: Some(Change::MissedRun(missed)),
            }),
            deployment: None,
        };
        succeed!(self.namespace, admin.import_copy, request);
    }
}
