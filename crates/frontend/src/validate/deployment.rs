//! Names of worker deployments and their versions, in the forms in which requests give them.

use mainstay_api::temporal::deployment::v1::{WorkerDeploymentOptions, WorkerDeploymentVersion};
use mainstay_api::temporal::enums::v1::TaskQueueKind;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_deployments::{NameProblem, UNVERSIONED, Version, check_build, check_deployment};

use crate::status::{CallResult, invalid};

fn refuse(problem: NameProblem) -> crate::status::Refusal {
    invalid(problem.to_string())
}

/// Checks the name of a deployment.
pub(crate) fn name(name: &str) -> CallResult<()> {
    check_deployment(name).map_err(refuse)
}

/// Like [`name`], for the calls that have their own error text for an empty name.
pub(crate) fn required_name(name: &str) -> CallResult<()> {
    if name.is_empty() {
        Err(invalid("deployment name cannot be empty"))
    } else {
        self::name(name)
    }
}

/// Checks and returns the version of a worker that polls `queue`, or `None` if it is unversioned.
pub(crate) fn worker(
    options: Option<&WorkerDeploymentOptions>,
    queue: Option<&TaskQueue>,
) -> CallResult<Option<Version>> {
    let Some(version) = Version::of_worker(options) else {
        return Ok(None);
    };

    if version.deployment.is_empty() || version.build.is_empty() {
        return Err(invalid(
            "Deployment name and build id must be set together.",
        ));
    }
    check_deployment(&version.deployment)
        .and_then(|()| check_build(&version.build))
        .map_err(refuse)?;

    let is_sticky_without_normal_name = queue
        .is_some_and(|queue| queue.kind() == TaskQueueKind::Sticky && queue.normal_name.is_empty());
    if is_sticky_without_normal_name {
        return Err(invalid(
            "NormalName must be set on sticky queue when UseVersioning is true or DeploymentOptions are set.",
        ));
    }

    Ok(Some(version))
}

/// The version that a request names, either in `message` or in `text`, which has the old form
/// `<deployment>.<build>`. The text takes precedence.
pub(crate) fn version(
    message: Option<&WorkerDeploymentVersion>,
    text: &str,
) -> CallResult<Version> {
    if text == UNVERSIONED {
        return Err(refuse(NameProblem::Empty("WorkerDeploymentName")));
    }

    let from_message = if text.is_empty() {
        message.and_then(Version::of)
    } else {
        None
    };
    let text = match from_message {
        Some(version) if !version.deployment.is_empty() && !version.build.is_empty() => {
            return Ok(version);
        }
        // An incomplete message is treated like the text that it stands for.
        Some(version) => format!("{}.{}", version.deployment, version.build),
        None if text.is_empty() => return Err(invalid("deployment version cannot be empty")),
        None => text.to_owned(),
    };

    Version::of_old_string(&text).ok_or_else(|| {
        invalid(format!(
            "invalid version string \"{text}\", expected format is \"<deployment_name>.<build_id>\""
        ))
    })
}

/// Checks and returns the version that a request asks to create.
pub(crate) fn new_version(message: Option<&WorkerDeploymentVersion>) -> CallResult<Version> {
    let message = message.cloned().unwrap_or_default();
    required_name(&message.deployment_name)?;
    if message.build_id.is_empty() {
        return Err(invalid("build ID cannot be empty"));
    }
    check_build(&message.build_id).map_err(refuse)?;

    Ok(Version::new(message.deployment_name, message.build_id))
}

/// Checks and returns the id of the build to which a request routes a deployment's workflows. An
/// empty result means unversioned workers.
///
/// The request names it either in `build` or in `text`, which has the old form
/// `<deployment>.<build>`. The text takes precedence.
pub(crate) fn routed_build(deployment: &str, build: &str, text: &str) -> CallResult<String> {
    let text = match (text, build) {
        ("", "") | (UNVERSIONED, _) => {
            required_name(deployment)?;
            return Ok(String::new());
        }
        ("", build) => format!("{deployment}.{build}"),
        (text, _) => text.to_owned(),
    };

    let (deployment_in_text, build) = match text.split_once('.') {
        None => {
            let problem = "expected delimiter ':' or '.' not found";
            return Err(invalid(format!(
                "invalid version string: {problem} in version string {text}"
            )));
        }
        Some(("", _)) => {
            return Err(invalid(format!(
                "invalid version string: deployment name is empty in version string {text}"
            )));
        }
        Some((_, "")) => {
            return Err(invalid(format!(
                "invalid version string: build id is empty in version string {text}"
            )));
        }
        Some(parts) => parts,
    };
    if deployment_in_text != deployment {
        return Err(invalid(format!(
            "invalid version string '{text}' does not match deployment name '{deployment}'"
        )));
    }

    name(deployment)?;
    check_build(build).map_err(refuse)?;
    Ok(build.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::status_of;

    fn text<T>(answer: CallResult<T>) -> String {
        answer
            .err()
            .map(|refusal| status_of(&refusal).message().to_string())
            .unwrap_or_default()
    }

    #[test]
    fn the_old_text_counts_more_than_the_message() {
        let message = Version::new("d", "1").message();
        assert_eq!(version(Some(&message), "").unwrap(), Version::new("d", "1"));
        assert_eq!(
            version(Some(&message), "e.2").unwrap(),
            Version::new("e", "2")
        );
        assert_eq!(
            text(version(None, "")),
            "deployment version cannot be empty"
        );
        assert_eq!(
            text(version(Some(&WorkerDeploymentVersion::default()), "")),
            "deployment version cannot be empty"
        );
        let half = WorkerDeploymentVersion {
            build_id: "1".into(),
            ..WorkerDeploymentVersion::default()
        };
        assert!(
            text(version(Some(&half), ""))
                .starts_with("invalid version string \".1\", expected format")
        );
        assert_eq!(
            text(version(None, UNVERSIONED)),
            "WorkerDeploymentName cannot be empty"
        );
    }

    #[test]
    fn a_routed_build_belongs_to_its_deployment() {
        assert_eq!(routed_build("d", "", "").unwrap(), "");
        assert_eq!(routed_build("d", "1", UNVERSIONED).unwrap(), "");
        assert_eq!(routed_build("d", "b.3", "").unwrap(), "b.3");
        assert_eq!(routed_build("d", "1", "d.2").unwrap(), "2");
        let refused = [
            (
                ["d", "", "other.1"],
                "invalid version string 'other.1' does not match deployment name 'd'",
            ),
            (
                ["a.b", "1", ""],
                "invalid version string 'a.b.1' does not match deployment name 'a.b'",
            ),
            (
                ["", "1", ""],
                "invalid version string: deployment name is empty in version string .1",
            ),
            (["d", "__x", ""], "BuildID cannot start with '__'"),
            (["", "", ""], "deployment name cannot be empty"),
        ];
        for ([deployment, build, old], expected) in refused {
            assert_eq!(text(routed_build(deployment, build, old)), expected);
        }
    }
}
