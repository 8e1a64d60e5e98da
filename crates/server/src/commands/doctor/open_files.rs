//! Checks the limits that the system sets for a server: open files (which connections and the stores share), CPUs and
//! memory.

use rustix::process::{Resource, getrlimit};

use super::findings::Findings;
use crate::data_dir::resources::ResourceLimits;
use crate::processes::Process;

const ABOUT: &str = "open files";
const RESOURCES: &str = "resources";
/// A lower limit leaves few file descriptors for connections.
const OPEN_FILES_MIN: u64 = 8_192;

/// Reports the limits of the server's process or, if none runs here, those of this command.
pub fn check(server: Option<&Process>, findings: &mut Findings) {
    // A server raises its limit as far as the system lets it.
    let hard_limit = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    judge(
        server.and_then(Process::files_max).unwrap_or(hard_limit),
        findings,
    );

    let limits = ResourceLimits::of(server.map_or_else(std::process::id, |server| server.id));
    let subject = if server.is_some() {
        "the server"
    } else {
        "this command"
    };
    findings.fact(RESOURCES, format!("{subject} has {limits}"));
    if let Some(problem) = limits.problem().filter(|_| server.is_some()) {
        findings.remark(RESOURCES, problem);
    }
}

/// Reports a limit of open files. `u64::MAX` stands for no limit.
fn judge(files: u64, findings: &mut Findings) {
    let limit = if files == u64::MAX {
        "any number".to_owned()
    } else {
        files.to_string()
    };
    findings.fact(ABOUT, format!("{limit} at a time"));

    if files < OPEN_FILES_MIN {
        findings.remark(
            ABOUT,
            format!(
                "a server here may have {files} files open, connections among them: allow more, with LimitNOFILE=1048576 in its systemd \
                 unit or `ulimit -Hn 1048576` where it is started"
            ),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_files_are_too_few() {
        for (files, remarks) in [(1_024, 1), (1 << 20, 0), (u64::MAX, 0)] {
            let mut found = Findings::default();
            judge(files, &mut found);
            assert_eq!(found.remarks.len(), remarks, "{files}");
        }
    }
}
