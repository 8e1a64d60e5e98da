//! What deployments and builds may be called.

/// Bytes that the name of a deployment or of a build may have.
pub const NAME_BYTES_MAX: usize = 480;

/// The prefix of the names that are reserved for the server.
const RESERVED: &str = "__";

/// Why a name is refused, in Temporal's words.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameProblem {
    /// The name is empty.
    #[error("{0} cannot be empty")]
    Empty(&'static str),
    /// It has too many bytes.
    #[error("size of {0} larger than the maximum allowed")]
    TooLong(&'static str),
    /// It looks like one of the server's own.
    #[error("{0} cannot start with '__'")]
    Reserved(&'static str),
    /// It has a character that separates deployment and build in the text of a version.
    #[error("worker deployment name cannot contain '{0}'")]
    Separator(char),
}

/// The checks that all names share. `what` names the field in the error.
fn check(what: &'static str, name: &str) -> Result<(), NameProblem> {
    if name.is_empty() {
        return Err(NameProblem::Empty(what));
    }
    if name.len() > NAME_BYTES_MAX {
        return Err(NameProblem::TooLong(what));
    }
    if name.starts_with(RESERVED) {
        Err(NameProblem::Reserved(what))
    } else {
        Ok(())
    }
}

/// Validates the name of a deployment.
///
/// # Errors
/// If it is empty, too long or reserved, or contains a dot or a colon.
pub fn check_deployment(name: &str) -> Result<(), NameProblem> {
    check("WorkerDeploymentName", name)?;
    for separator in ['.', ':'] {
        if name.contains(separator) {
            return Err(NameProblem::Separator(separator));
        }
    }
    Ok(())
}

/// Validates a build id.
///
/// # Errors
/// If it is empty, too long or reserved.
pub fn check_build(id: &str) -> Result<(), NameProblem> {
    check("BuildID", id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_refused_in_temporals_words() {
        let long = "d".repeat(NAME_BYTES_MAX + 1);
        let refused = [
            ("", "WorkerDeploymentName cannot be empty"),
            (
                long.as_str(),
                "size of WorkerDeploymentName larger than the maximum allowed",
            ),
            ("__d", "WorkerDeploymentName cannot start with '__'"),
            ("a.b", "worker deployment name cannot contain '.'"),
            ("a:b", "worker deployment name cannot contain ':'"),
            ("a:b.c", "worker deployment name cannot contain '.'"),
        ];
        for (name, text) in refused {
            assert_eq!(check_deployment(name).unwrap_err().to_string(), text);
        }
        assert_eq!(
            check_build("__1").unwrap_err().to_string(),
            "BuildID cannot start with '__'"
        );
        assert_eq!(
            (check_deployment(&long[1..]), check_build("b.3:x")),
            (Ok(()), Ok(()))
        );
    }
}
