//! What the system allows a server: open files, which connections and the stores share, CPUs and memory.

use rustix::process::{Resource, getrlimit};

use super::findings::Findings;
use crate::data_dir::resources::ResourceLimits;
use crate::processes::Process;

const ABOUT: &str = "open files";
const RESOURCES: &str = "resources";
/// Fewer leave little for connections.
const LEAST: u64 = 8_192;

pub fn check(server: Option<&Process>, found: &mut Findings) {
    // A server raises its limit as far as the system lets it.
    let most = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    judge(server.and_then(Process::files_max).unwrap_or(most), found);
    let limits = ResourceLimits::of(server.map_or_else(std::process::id, |server| server.id));
    found.fact(
        RESOURCES,
        format!(
            "{} has {limits}",
            if server.is_some() {
                "the server"
            } else {
                "this command"
            }
        ),
    );
    if let Some(problem) = limits.problem().filter(|_| server.is_some()) {
        found.remark(RESOURCES, problem);
    }
}

fn judge(files: u64, found: &mut Findings) {
    let told = if files == u64::MAX {
        "any number".to_owned()
    } else {
        files.to_string()
    };
    found.fact(ABOUT, format!("{told} at a time"));
    if files < LEAST {
        found.remark(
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
