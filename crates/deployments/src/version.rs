//! A version of a deployment, and how it is written.

use std::fmt;

use mainstay_api::temporal::deployment::v1::{WorkerDeploymentOptions, WorkerDeploymentVersion};
use mainstay_api::temporal::enums::v1::WorkerVersioningMode;

/// Stands for workers without a version, in the old form of texts.
pub const UNVERSIONED: &str = "__unversioned__";

/// One build of what is deployed under a name. As a text it is `name:build`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    /// Name of the deployment.
    pub deployment: String,
    /// Id of the build.
    pub build: String,
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.deployment, self.build)
    }
}

impl Version {
    /// The version with these names.
    pub fn new(deployment: impl Into<String>, build: impl Into<String>) -> Self {
        Self {
            deployment: deployment.into(),
            build: build.into(),
        }
    }

    /// The version that a message names. An empty message names none.
    #[must_use]
    pub fn of(message: &WorkerDeploymentVersion) -> Option<Self> {
        let is_named = !message.deployment_name.is_empty() || !message.build_id.is_empty();
        is_named.then(|| Self::new(message.deployment_name.clone(), message.build_id.clone()))
    }

    /// The version of a versioned worker. `None` if the worker is not versioned, even if it sends names.
    #[must_use]
    pub fn of_worker(options: Option<&WorkerDeploymentOptions>) -> Option<Self> {
        let versioned = options.filter(|options| {
            options.worker_versioning_mode() == WorkerVersioningMode::Versioned
        })?;
        Some(Self::new(
            versioned.deployment_name.clone(),
            versioned.build_id.clone(),
        ))
    }

    /// The version as a message.
    #[must_use]
    pub fn message(&self) -> WorkerDeploymentVersion {
        WorkerDeploymentVersion {
            deployment_name: self.deployment.clone(),
            build_id: self.build.clone(),
        }
    }

    /// Parses the deprecated form `name.build`. `None` unless both parts are there.
    #[must_use]
    pub fn of_old_string(text: &str) -> Option<Self> {
        let (deployment, build) = text.split_once('.')?;
        (!deployment.is_empty() && !build.is_empty()).then(|| Self::new(deployment, build))
    }

    /// The version that a description names, as a message or else in the old form. `None` for unversioned workers.
    #[must_use]
    pub fn of_either(message: Option<&WorkerDeploymentVersion>, old_string: &str) -> Option<Self> {
        message
            .and_then(Self::of)
            .or_else(|| Self::of_old_string(old_string))
    }

    /// Parses the form `name:build`. `None` unless both parts are there.
    #[must_use]
    pub fn of_string(text: &str) -> Option<Self> {
        let (deployment, build) = text.split_once(':')?;
        (!deployment.is_empty() && !build.is_empty()).then(|| Self::new(deployment, build))
    }
}

/// Formats a version as `name.build`, the form of deprecated fields. `None` becomes [`UNVERSIONED`].
#[must_use]
pub fn old_string(version: Option<&Version>) -> String {
    version.map_or_else(
        || UNVERSIONED.into(),
        |version| format!("{}.{}", version.deployment, version.build),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_read_as_it_was_written() {
        let version = Version::new("d", "b.3:x");
        assert_eq!(
            (
                version.to_string().as_str(),
                old_string(Some(&version)).as_str()
            ),
            ("d:b.3:x", "d.b.3:x")
        );
        assert_eq!(Version::of_string("d:b.3:x"), Some(version.clone()));
        assert_eq!(Version::of_old_string("d.b.3:x"), Some(version.clone()));
        assert_eq!(Version::of(&version.message()), Some(version));
        assert_eq!(Version::of(&WorkerDeploymentVersion::default()), None);
        for text in ["d", "d.", ".1", "d:1"] {
            assert_eq!(Version::of_old_string(text), None, "{text}");
        }
    }

    #[test]
    fn only_versioned_workers_have_a_version() {
        let mut options = WorkerDeploymentOptions {
            deployment_name: "d".into(),
            build_id: "1".into(),
            worker_versioning_mode: WorkerVersioningMode::Unversioned as i32,
        };
        assert_eq!(
            (Version::of_worker(Some(&options)), Version::of_worker(None)),
            (None, None)
        );
        options.worker_versioning_mode = WorkerVersioningMode::Versioned as i32;
        assert_eq!(
            Version::of_worker(Some(&options)),
            Some(Version::new("d", "1"))
        );
    }
}
