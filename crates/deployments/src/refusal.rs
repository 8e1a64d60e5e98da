//! Why a change of a deployment is refused, in Temporal's words.

use crate::CopyProblem;

/// Why a change of a deployment is refused. The message is for the caller.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The deployment does not exist.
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
    /// The version that is to ramp is the current one.
    #[error("requested ramping version {0} is already current")]
    AlreadyCurrent(String),
    /// The deployment has a manager, and the caller is not it.
    #[error(
        "ManagerIdentity '{manager}' is set and does not match user identity '{identity}'; to proceed, set your own identity as the \
         ManagerIdentity, remove the ManagerIdentity, or wait for the other client to do so"
    )]
    Managed {
        /// The manager's identity.
        manager: String,
        /// The caller's identity.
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
    /// The version is current or ramping.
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
    /// The metadata of a version would be too large.
    #[error("the metadata of version '{version}' would have {size} bytes, and may have {max}")]
    MetadataTooLarge {
        /// The version.
        version: String,
        /// The size that the metadata would have, in bytes.
        size: usize,
        /// The limit.
        max: usize,
    },
    /// The namespace has reached its limit of deployments.
    #[error("reached maximum deployments in namespace ({0})")]
    TooManyDeployments(u32),
    /// The deployment has reached its limit of versions, and none of them can be removed.
    #[error(
        "cannot add version {version} since maximum number of versions ({max}) have been registered in the deployment"
    )]
    TooManyVersions {
        /// The one that is too many.
        version: String,
        /// How many there may be.
        max: u32,
    },
    /// The version has reached its limit of task queues.
    #[error(
        "cannot add task queue {queue} since maximum number of task queues ({max}) have been registered in deployment"
    )]
    TooManyQueues {
        /// The one that is too many.
        queue: String,
        /// How many there may be.
        max: u32,
    },
    /// The task queue has reached the limit of versions that it may be in.
    #[error("exceeding maximum number of Deployment Versions in this task queue (limit = {0})")]
    TooManyVersionsOfQueue(u32),
    /// The copy of another server's deployment is refused.
    #[error(transparent)]
    BadCopy(#[from] CopyProblem),
    /// The change is of a kind that this release does not know.
    #[error("this change is of a newer version")]
    Newer,
}
