//! Creates a data directory that starts with data, for a restore.
//!
//! The file `identity` is written last, and no server starts without it. Until then a marker file shows that a restore
//! is running, so that the next one resumes from what it left, or removes that.

use std::fs;
use std::path::Path;

use super::error::{Cause, DataDirError};
use crate::data_dir::{self, Founder, Identity, MARK, new_cluster_id, new_node_id};

/// The shape of the cluster that a restore creates.
pub struct ClusterShape {
    /// The name of its first node. It is empty for a single-node server.
    pub name: String,
    pub level: u32,
    pub shards: u32,
    pub replicas: u32,
}

/// Checks that a restore may write to `path`: it is missing, empty, or holds an unfinished restore. It changes nothing.
pub fn examine(path: &Path) -> Result<(), DataDirError> {
    // Examine first. If another restore begins meanwhile, the files that this finds are then explained by its marker.
    let examined = data_dir::examine(path);

    if path.join(data_dir::IDENTITY).exists() {
        return Err(DataDirError::HoldsData { path: path.into() });
    }
    if path.join(MARK).exists() {
        Ok(())
    } else {
        examined
    }
}

/// Why the `fill` function of [`make`] has failed.
pub enum FillError<E> {
    /// What it has written is useless.
    Failed(E),
    /// The next restore may be able to resume.
    Interrupted(E),
}

/// Whether `path` holds an unfinished restore whose state directory `can_resume` accepts.
pub fn is_resumable(path: &Path, can_resume: impl Fn(&Path) -> bool) -> bool {
    path.join(MARK).exists() && can_resume(&path.join("state"))
}

/// Creates a data directory whose stores `fill` writes.
///
/// `fill` gets the node's id and the directories of log and state. They are empty, except for an earlier restore's
/// state that `can_resume` accepts. After a failure everything is removed, unless it was an interruption that left such
/// a state.
pub fn make<E: From<DataDirError> + Into<Cause>>(
    path: &Path,
    shape: ClusterShape,
    can_resume: impl Fn(&Path) -> bool,
    fill: impl FnOnce(u64, &Path, &Path) -> Result<(), FillError<E>>,
) -> Result<(), E> {
    examine(path)?;
    let is_new = !path.exists();
    data_dir::create_private(path)?;
    let _lock = data_dir::lock(path)?;

    // Another process may have filled the directory before this one got the lock.
    examine(path)?;
    // Of an earlier restore only a resumable state is kept. The log is always written anew.
    if is_resumable(path, &can_resume) {
        let _removed = fs::remove_dir_all(path.join("log"));
    } else {
        remove_stores(path);
    }

    // Size the caches of the stores that `fill` opens for this process's memory budget.
    data_dir::resources::size_stores();
    // A single-node server has no name, and is always node 1.
    let node_id = if shape.name.is_empty() {
        1
    } else {
        new_node_id()
    };

    let write_failed =
        |error| FillError::Failed(E::from(data_dir::cannot("write to", path, error)));
    // The marker of a running restore is written first, and the identity last: it is what makes the directory usable.
    let result = fs::write(path.join(MARK), "")
        .map_err(write_failed)
        .and_then(|()| fill(node_id, &path.join("log"), &path.join("state")))
        .and_then(|()| {
            data_dir::write_identity(path, &identity(shape, node_id)).map_err(write_failed)
        });

    // An interrupted restore keeps its marker and its state, if the next one can resume from them.
    let result = match result {
        Ok(()) => Ok(()),
        Err(FillError::Interrupted(failure)) if is_resumable(path, &can_resume) => {
            return Err(E::from(DataDirError::RestoreInterrupted {
                path: path.into(),
                source: failure.into(),
            }));
        }
        Err(FillError::Failed(failure) | FillError::Interrupted(failure)) => {
            remove_stores(path);
            Err(failure)
        }
    };

    // The marker means nothing beside an identity, so a failure to remove it is harmless.
    let _removed = fs::remove_file(path.join(MARK));
    if result.is_err() {
        let _removed = fs::remove_file(path.join(data_dir::LOCK));
        if is_new {
            let _removed = fs::remove_dir(path);
        }
    }
    result
}

/// Removes the stores of an incomplete restore.
fn remove_stores(path: &Path) {
    for store in ["log", "state"] {
        let _removed = fs::remove_dir_all(path.join(store));
    }
}

/// The identity of a new cluster's first node, with a new cluster id.
pub fn identity(shape: ClusterShape, node_id: u64) -> Identity {
    let ClusterShape {
        name,
        level,
        shards,
        replicas,
    } = shape;

    // The node's peer address is known only when it starts.
    let founder = || Founder {
        node_id,
        name: name.clone(),
        peer_address: "-".into(),
    };
    let founders = if name.is_empty() {
        Vec::new()
    } else {
        vec![founder()]
    };

    Identity {
        level,
        cluster_id: new_cluster_id(),
        node_id,
        shards,
        replicas,
        founders,
        name,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::data_dir::DataDirectory;

    /// As for a backup, which cannot be resumed.
    fn make(
        path: &Path,
        beginning: ClusterShape,
        fill: impl FnOnce(u64, &Path, &Path) -> Result<(), String>,
    ) -> Result<(), String> {
        let fill = |node, log: &Path, state: &Path| {
            fill(node, log, state).map_err(|reason| FillError::Failed(Cause::from(reason)))
        };
        super::make(path, beginning, |_| false, fill).map_err(|error| error.to_string())
    }

    fn beginning(name: &str) -> ClusterShape {
        ClusterShape {
            name: name.into(),
            level: 2,
            shards: 16,
            replicas: 3,
        }
    }

    #[test]
    fn other_users_cannot_enter_a_new_directory() {
        let parent = tempfile::tempdir().expect("a directory");
        let mode = |path: &Path| fs::metadata(path).expect("exists").permissions().mode() & 0o777;
        let fill = |_, log: &Path, _: &Path| fs::create_dir(log).map_err(|error| error.to_string());

        let restored = parent.path().join("missing/restored");
        make(&restored, beginning("a"), fill).expect("makes");
        assert_eq!(mode(&restored), 0o700);

        let prepared = parent.path().join("prepared");
        fs::create_dir(&prepared).expect("makes");
        fs::set_permissions(&prepared, fs::Permissions::from_mode(0o750)).expect("sets");
        make(&prepared, beginning("a"), fill).expect("makes");
        assert_eq!(mode(&prepared), 0o750, "the operator has chosen that");
    }

    #[test]
    fn a_server_starts_on_what_was_made() {
        let parent = tempfile::tempdir().expect("a directory");
        let path = parent.path().join("new");
        make(&path, beginning("a"), |_, log, _| {
            fs::create_dir(log).map_err(|error| error.to_string())
        })
        .expect("makes");
        let wanted = Identity {
            name: "a".into(),
            ..Identity::default()
        };
        let found = DataDirectory::open(&path, &wanted)
            .expect("opens")
            .identity()
            .clone();
        assert_eq!(
            (found.shards, found.level, found.founders.len()),
            (16, 2, 1)
        );
        assert!(!found.cluster_id.is_empty() && found.founders[0].node_id == found.node_id);
        let sentence = make(&path, beginning("a"), |_, _, _| Ok(())).expect_err("it is in use");
        assert!(
            sentence.contains("holds the data of a server"),
            "{sentence}"
        );
    }

    #[test]
    fn a_failure_leaves_nothing() {
        let parent = tempfile::tempdir().expect("a directory");
        let (new, empty) = (parent.path().join("new"), parent.path().join("empty"));
        fs::create_dir(&empty).expect("makes");
        for path in [&new, &empty] {
            let failed = make(path, beginning(""), |_, log, _| {
                fs::create_dir(log).expect("makes");
                Err("damaged".into())
            });
            assert_eq!(failed, Err("damaged".into()));
        }
        assert!(!new.exists() && fs::read_dir(&empty).expect("lists").next().is_none());
    }

    #[test]
    fn what_a_killed_process_left_is_begun_anew() {
        let parent = tempfile::tempdir().expect("a directory");
        fs::write(parent.path().join(MARK), "").expect("writes");
        fs::create_dir(parent.path().join("log")).expect("makes");
        let wanted = Identity {
            shards: 1,
            ..Identity::default()
        };
        let sentence = DataDirectory::open(parent.path(), &wanted)
            .expect_err("it is not complete")
            .to_string();
        assert!(sentence.contains("did not end"), "{sentence}");
        make(parent.path(), beginning(""), |_, log, _| {
            fs::create_dir(log).map_err(|error| error.to_string())
        })
        .expect("makes it anew");
        DataDirectory::open(parent.path(), &wanted).expect("opens");
    }

    #[test]
    fn two_at_one_time_do_not_mix() {
        let parent = tempfile::tempdir().expect("a directory");
        let path = parent.path().join("new");
        make(&path, beginning(""), |_, _, _| {
            let sentence =
                make(&path, beginning(""), |_, _, _| Ok(())).expect_err("the first one is at work");
            assert!(sentence.contains("in use"), "{sentence}");
            Ok(())
        })
        .expect("makes");
    }
}
