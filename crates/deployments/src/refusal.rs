//! Why a change of a deployment is refused, in Temporal's words.

/// A refusal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Nobody has heard of the deployment.
    #[error(
        "no Worker Deployment found with name '{0}'; does your Worker Deployment have pollers?"
    )]
    NoDeployment(String),
    /// The deployment has no such version.
    #[error("build ID '{build}' not found in Worker Deployment '{deployment}'")]
    NoBuild {
        /// The version's build.
        build: String,
        /// The deployment.
        deployment: String,
    },
    /// There is no such version, for calls that are about the version alone.
    #[error("Worker Deployment Version not found")]
    NoVersion,
    /// Such a deployment exists.
    #[error("Worker Deployment with name \"{name}\" already exists{}", if *.by_polls { " (auto-created from worker polls)" } else { "" })]
    DeploymentExists {
        /// Its name.
        name: String,
        /// Whether workers made it.
        by_polls: bool,
    },
    /// Such a version exists.
    #[error("Worker Deployment Version \"{0}\" already exists")]
    VersionExists(String),
    /// The deployment was changed since the caller looked at it.
    #[error("conflict token mismatch")]
    Changed,
    /// Workflows go there anyway.
    #[error("requested ramping version {0} is already current")]
    AlreadyCurrent(String),
    /// Somebody else decides.
    #[error(
        "ManagerIdentity '{manager}' is set and does not match user identity '{identity}'; to proceed, set your own identity as the \
         ManagerIdentity, remove the ManagerIdentity, or wait for the other client to do so"
    )]
    Managed {
        /// Who decides.
        manager: String,
        /// Who asked.
        identity: String,
    },
    /// Workers of the version do not poll for task queues that are in use.
    #[error(
        "proposed {role} version '{version}' is missing active task queues from the current version; these would become unversioned \
         if it is set as the {role} version"
    )]
    MissesQueues {
        /// What the version was to become: current or ramping.
        role: &'static str,
        /// The version.
        version: String,
    },
    /// Workflows go to the version.
    #[error("version '{0}' cannot be deleted since it is current or ramping")]
    InUse(String),
    /// Pinned workflows may run on the version.
    #[error("version '{0}' cannot be deleted since it is draining")]
    Draining(String),
    /// Workers of the version run.
    #[error("version '{0}' cannot be deleted since it has active pollers")]
    HasPollers(String),
    /// The deployment has versions.
    #[error("deployment has versions, can't be deleted")]
    HasVersions,
    /// What people keep with a version is too large.
    #[error("the metadata of version '{version}' would have {size} bytes, and may have {max}")]
    MetadataTooLarge {
        /// The version.
        version: String,
        /// What it would have.
        size: usize,
        /// What it may have.
        max: usize,
    },
    /// The namespace has its most deployments.
    #[error("reached maximum deployments in namespace ({0})")]
    TooManyDeployments(u32),
    /// The deployment has its most versions, and needs them all.
    #[error(
        "cannot add version {version} since maximum number of versions ({max}) have been registered in the deployment"
    )]
    TooManyVersions {
        /// The one that is too many.
        version: String,
        /// How many there may be.
        max: u32,
    },
    /// The version has its most task queues.
    #[error(
        "cannot add task queue {queue} since maximum number of task queues ({max}) have been registered in deployment"
    )]
    TooManyQueues {
        /// The one that is too many.
        queue: String,
        /// How many there may be.
        max: u32,
    },
    /// The task queue is in its most versions.
    #[error("exceeding maximum number of Deployment Versions in this task queue (limit = {0})")]
    TooManyVersionsOfQueue(u32),
    /// The change says nothing that this release knows.
    #[error("this change is of a newer version")]
    Newer,
}
