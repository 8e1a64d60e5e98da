//! Restores a namespace from a backup into a running cluster, for `mainstay namespace import`.
//!
//! A migration makes a held namespace equal to its source. A restore only adds to a namespace that may be at work. So a
//! workflow that has ended since the backup does not run again, and a restore can be repeated after an interruption,
//! or with another backup for what was refused.
//!
//! ```text
//! backup    what is read
//! settings  the namespace, its search attributes, workflow rules and task queues
//! items     one workflow, schedule or standalone activity
//! outcome   notices, counts and errors
//! ```

mod backup;
mod items;
mod outcome;
mod settings;

use std::sync::Arc;
use std::time::Duration;

use mainstay_base::{EntityKind, Knob, RunId};
use tonic::{Code, Status};

use crate::server::Server;
use crate::{Host, Side};
pub use backup::{Backup, QueueSetting};
use outcome::status_of;
pub use outcome::{Counts, Notice, RestoreError, Summary};

/// The identity in a restore's requests.
const IDENTITY: &str = "mainstay namespace import";
/// Generous, since a call may carry a long history.
const CALL_TIMEOUT: Knob<Duration> = Knob::near("restore: call timeout", Duration::from_secs(60));

type Result<T, B> = std::result::Result<T, RestoreError<<B as Backup>::Error>>;

/// The user's options for a restore.
#[derive(Clone, Copy, Debug)]
pub struct RestoreOptions {
    /// Whether to only tell what is missing, and write nothing.
    pub is_dry_run: bool,
    /// Whether parents are imported even if children that they wait for are lost.
    pub accepts_lost_children: bool,
}

/// The restore of one namespace, under the name that it has in the backup.
pub struct Restore<'a, B> {
    host: Arc<dyn Host>,
    target: Server,
    backup: &'a B,
    options: RestoreOptions,
    tell: &'a (dyn Fn(Notice<'_>) + Sync),
}

/// The kinds of work that a restore imports.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Workflow,
    Schedule,
    Activity,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Workflow => "workflow",
            Self::Schedule => "schedule",
            Self::Activity => "activity",
        }
    }
}

impl<'a, B: Backup> Restore<'a, B> {
    /// Prepares a restore into the host's target. `tell` is called for each notice.
    pub fn new(
        host: Arc<dyn Host>,
        backup: &'a B,
        options: RestoreOptions,
        tell: &'a (dyn Fn(Notice<'_>) + Sync),
    ) -> Self {
        let name = backup.namespace().name.clone();
        let mut target = Server::new(Arc::clone(&host), Side::Target, name, Duration::ZERO);
        target.call_timeout = CALL_TIMEOUT.get();
        // A workflow that has ended and was archived since the backup must not run again.
        target.skips_archival = false;

        Self {
            host,
            target,
            backup,
            options,
            tell,
        }
    }

    /// Imports the namespace and its settings, and then its workflows, schedules and standalone activities.
    ///
    /// # Errors
    /// If the backup cannot be read, or a call fails for another reason than its content.
    pub async fn run(&self) -> Result<Summary, B> {
        let workflow_ids = self.open_ids(EntityKind::Workflow)?;
        let schedule_ids = self.open_ids(EntityKind::Schedule)?;

        // Rules and limits come first, so that they hold for the first task of what is imported.
        self.import_settings().await?;
        let workflows = self.import_all(Kind::Workflow, &workflow_ids).await?;
        let schedules = self.import_all(Kind::Schedule, &schedule_ids).await?;
        let activity_ids = self.activities_to_start()?;
        let activities = self.import_all(Kind::Activity, &activity_ids).await?;

        for id in &self.open_ids(EntityKind::NexusOperation)? {
            (self.tell)(Notice::StandaloneOperation { id });
        }

        Ok(Summary {
            workflows,
            schedules,
            activities: (!activity_ids.is_empty()).then_some(activities),
        })
    }

    fn open_ids(&self, kind: EntityKind) -> Result<Vec<String>, B> {
        self.backup.open_ids(kind).map_err(RestoreError::Backup)
    }

    /// The ids of the open standalone activities, without those that an operator has stopped.
    fn activities_to_start(&self) -> Result<Vec<String>, B> {
        let mut ids = Vec::new();
        for id in self.open_ids(EntityKind::Activity)? {
            let record = self.backup.activity(&id).map_err(RestoreError::Backup)?;
            let is_stopped = record
                .activity
                .is_some_and(|activity| activity.pause.is_some() || activity.cancel_requested);

            if is_stopped {
                (self.tell)(Notice::StoppedActivity { id: &id });
            } else {
                ids.push(id);
            }
        }
        Ok(ids)
    }

    /// Imports each item that the cluster lacks, in order. One that the cluster refuses does not stop the others.
    async fn import_all(&self, item_kind: Kind, ids: &[String]) -> Result<Counts, B> {
        let kind = item_kind.name();
        let total = ids.len();
        let mut counts = Counts::default();

        for (done, id) in ids.iter().enumerate() {
            (self.tell)(Notice::Progress { kind, done, total });
            let interrupted = |status: Status| RestoreError::Interrupted {
                kind,
                id: id.clone(),
                status,
            };

            let exists = self.exists(item_kind, id).await.map_err(status_of);
            if exists.map_err(interrupted)? {
                counts.present += 1;
                continue;
            }
            if self.options.is_dry_run {
                (self.tell)(Notice::Missing { kind, id });
                counts.missing += 1;
                continue;
            }

            let Err(status) = self.import(item_kind, id).await?.map_err(status_of) else {
                counts.missing += 1;
                continue;
            };
            match status.code() {
                Code::AlreadyExists => counts.present += 1,
                Code::InvalidArgument | Code::FailedPrecondition => {
                    let reason = status.message();
                    (self.tell)(Notice::Refused { kind, id, reason });
                    counts.refused += 1;
                }
                _ => return Err(interrupted(status)),
            }
        }
        Ok(counts)
    }

    /// Imports one item. The outer error is a failure to read the backup, and the inner one is the cluster's answer.
    async fn import(&self, kind: Kind, id: &str) -> Result<crate::Result<()>, B> {
        match kind {
            Kind::Workflow => {
                let history = self.backup.history(id).map_err(RestoreError::Backup)?;
                let imported = self.import_workflow(id, history).await;
                if imported.is_ok() {
                    self.tell_awaited_operations(id)?;
                }
                Ok(imported)
            }
            Kind::Schedule => {
                let description = self.backup.schedule(id).map_err(RestoreError::Backup)?;
                Ok(self.import_schedule(id, description).await)
            }
            Kind::Activity => {
                let record = self.backup.activity(id).map_err(RestoreError::Backup)?;
                Ok(self.import_activity(record).await)
            }
        }
    }

    fn tell_awaited_operations(&self, workflow_id: &str) -> Result<(), B> {
        let pending = self.backup.operations(workflow_id);
        for operation in &pending.map_err(RestoreError::Backup)? {
            if operation.started_ns != 0 {
                (self.tell)(Notice::AwaitedOperation {
                    workflow_id,
                    operation,
                });
            }
        }
        Ok(())
    }

    fn new_id(&self) -> String {
        RunId::from_random(self.host.random()).to_string()
    }
}
