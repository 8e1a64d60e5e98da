//! Checks who owns a data directory and what it holds. A server that was once started as root leaves files that its
//! usual user cannot open.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::findings::Findings;
use crate::data_dir;
use crate::serve::admin_socket;

const ABOUT: &str = "data";
const ROOT: u32 = 0;

/// Reports the directory's owner, the node that it belongs to, and files of other users.
pub fn check(data: &Path, findings: &mut Findings) {
    let path = data.display();
    let metadata = match fs::metadata(data) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return findings.fact(
                ABOUT,
                format!("{path} does not exist yet; the first start makes it"),
            );
        }
        Err(error) => return findings.remark(ABOUT, data_dir::cannot("use", data, error)),
        Ok(metadata) => metadata,
    };

    let owner = metadata.uid();
    let user = rustix::process::geteuid().as_raw();
    findings.fact(
        ABOUT,
        format!("{path} belongs to {}", admin_socket::name(owner)),
    );
    if user != owner && user != ROOT {
        return findings.remark(
            ABOUT,
            format!(
                "{path} belongs to {}, and this is {}: start the server as its owner, or give it the directory with chown -R",
                admin_socket::name(owner),
                admin_socket::name(user)
            ),
        );
    }

    match data_dir::look(data) {
        Err(error) => findings.remark(ABOUT, error),
        Ok(None) => findings.fact(ABOUT, format!("{path} is empty")),
        Ok(Some(identity)) => {
            let whose = if identity.name.is_empty() {
                "a single node".into()
            } else {
                format!("node {}", identity.name)
            };
            findings.fact(
                ABOUT,
                format!("of {whose}, at feature level {}", identity.level.max(1)),
            );
        }
    }

    // Root can open the files of any user.
    if owner != ROOT {
        check_other_owners(data, owner, findings);
    }
}

/// Reports each user other than `owner` who owns files in the directory.
fn check_other_owners(data: &Path, owner: u32, findings: &mut Findings) {
    let path = data.display();

    for other in owners(data).into_iter().filter(|other| *other != owner) {
        let name = admin_socket::name(other);
        let owner = admin_socket::name(owner);
        findings.remark(
            ABOUT,
            format!("{path} has files of {name}, which {owner} may not be able to open: chown -R {owner} {path}"),
        );
    }
}

/// Returns the user ids that own the files of a data directory and of its two stores.
fn owners(data: &Path) -> BTreeSet<u32> {
    let folders = [data.to_owned(), data.join("log"), data.join("state")];
    let files = folders
        .iter()
        .filter_map(|folder| fs::read_dir(folder).ok())
        .flatten()
        .flatten();

    files
        .filter(|file| !data_dir::is_of_file_system(&file.file_name()))
        .filter_map(|file| Some(file.metadata().ok()?.uid()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_of_something_else_is_told() {
        let folder = tempfile::tempdir().expect("a directory");
        let checked = || {
            let mut found = Findings::default();
            check(folder.path(), &mut found);
            found
                .remarks
                .into_iter()
                .map(|line| line.text)
                .collect::<Vec<_>>()
        };
        assert_eq!(checked(), [""; 0]);
        fs::write(folder.path().join("temporal.db"), "x").expect("writes");
        assert!(
            checked()[0].contains("holds other files (temporal.db)"),
            "{:?}",
            checked()
        );
        assert_eq!(owners(folder.path()).len(), 1);
    }
}
