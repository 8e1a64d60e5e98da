//! Whose a data directory is: a server that was started once as root leaves files that its own user cannot open.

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

pub fn check(data: &Path, found: &mut Findings) {
    let shown = data.display();
    let metadata = match fs::metadata(data) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return found.fact(
                ABOUT,
                format!("{shown} does not exist yet; the first start makes it"),
            );
        }
        Err(error) => return found.remark(ABOUT, data_dir::cannot("use", data, error)),
        Ok(metadata) => metadata,
    };
    let (owner, user) = (metadata.uid(), rustix::process::geteuid().as_raw());
    found.fact(
        ABOUT,
        format!("{shown} belongs to {}", admin_socket::name(owner)),
    );
    if user != owner && user != ROOT {
        return found.remark(
            ABOUT,
            format!(
                "{shown} belongs to {}, and this is {}: start the server as its owner, or give it the directory with chown -R",
                admin_socket::name(owner),
                admin_socket::name(user)
            ),
        );
    }
    match data_dir::look(data) {
        Err(wrong) => found.remark(ABOUT, wrong),
        Ok(None) => found.fact(ABOUT, format!("{shown} is empty")),
        Ok(Some(identity)) => {
            let whose = if identity.name.is_empty() {
                "a single node".into()
            } else {
                format!("node {}", identity.name)
            };
            found.fact(
                ABOUT,
                format!("of {whose}, at feature level {}", identity.level.max(1)),
            );
        }
    }
    let other_owners: BTreeSet<u32> = owners(data)
        .into_iter()
        .filter(|other| *other != owner)
        .collect();
    for other in other_owners.into_iter().filter(|_| owner != ROOT) {
        let (name, owner) = (admin_socket::name(other), admin_socket::name(owner));
        found.remark(
            ABOUT,
            format!("{shown} has files of {name}, which {owner} may not be able to open: chown -R {owner} {shown}"),
        );
    }
}

/// Who owns the files of a data directory.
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
