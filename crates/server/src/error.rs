//! The error with which a command ends.

use thiserror::Error;

use crate::commands::archival::ArchivalError;
use crate::commands::auth::AuthCommandError;
use crate::commands::backup::BackupError;
use crate::commands::bench::BenchError;
use crate::commands::certs::CertsError;
use crate::commands::cluster::ClusterError;
use crate::commands::health::HealthError;
use crate::commands::migrate::MigrateError;
use crate::commands::namespace::NamespaceError;
use crate::commands::nexus::NexusError;
use crate::commands::standby::StandbyCommandError;
use crate::commands::task_queue::TaskQueueError;
use crate::commands::view::ViewError;
use crate::commands::workflow::WorkflowError;
use crate::config::ConfigError;
use crate::serve::ServeError;
use crate::shell::ManError;

/// Why a command has failed. `main` prints the message, which says what is wrong and how to fix it.
///
/// Commands with exit codes of their own, such as `query`, print their errors themselves and have no variant here.
#[derive(Debug, Error)]
pub enum CommandError {
    #[error(transparent)]
    Serve(#[from] ServeError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Archival(#[from] ArchivalError),
    #[error(transparent)]
    Auth(#[from] AuthCommandError),
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error(transparent)]
    Bench(#[from] BenchError),
    #[error(transparent)]
    Certs(#[from] CertsError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Health(#[from] HealthError),
    #[error(transparent)]
    Man(#[from] ManError),
    #[error(transparent)]
    Migrate(#[from] MigrateError),
    #[error(transparent)]
    Namespace(#[from] NamespaceError),
    #[error(transparent)]
    Nexus(#[from] NexusError),
    #[error(transparent)]
    Standby(#[from] StandbyCommandError),
    #[error(transparent)]
    TaskQueue(#[from] TaskQueueError),
    #[error(transparent)]
    View(#[from] ViewError),
    #[error(transparent)]
    Workflow(#[from] WorkflowError),
}
