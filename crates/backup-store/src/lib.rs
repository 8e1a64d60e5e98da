//! Object stores for archives: a directory, S3, Google Cloud Storage or Azure Blob Storage. No other crate uses the
//! library `object_store`.
//!
//! Credentials come from the environment and stay here. Missing credentials are an error: the library would fall back
//! to the instance metadata service.

mod adapter;
mod azure;
mod bucket;
mod environment;
mod fault;
mod google;
mod identity;
mod retry;
mod s3;

use std::path::Path;
use std::sync::Arc;

use mainstay_backup::Problem;
use mainstay_backup::archive::Store;
use object_store::ObjectStore;
use object_store::local::LocalFileSystem;

use adapter::{Adapter, Location};
use fault::reason;
use retry::RetryPolicy;

/// Looks up a variable of the environment by its name.
pub type Variable<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Opens the store at an address: a directory that exists, or `s3://bucket/prefix` and the like. Sends no request yet.
/// A request fails soon, so that the archiver can report it and retry on its own schedule.
///
/// # Errors
/// If there is no such store, or credentials are missing.
pub fn open(address: &str, variable: Variable<'_>) -> Result<Arc<dyn Store>, Problem> {
    let location = locate(address, variable)?;
    Ok(Arc::new(Adapter::new(location, address, None)))
}

/// As [`open`], for a command: requests are retried for minutes after throttling, server errors and network failures.
/// `notify` is called with a sentence that tells the user about the retries.
///
/// # Errors
/// As [`open`].
pub fn open_with_retries(
    address: &str,
    variable: Variable<'_>,
    notify: fn(&str),
) -> Result<Arc<dyn Store>, Problem> {
    let location = locate(address, variable)?;
    let retries = RetryPolicy::new(notify);
    Ok(Arc::new(Adapter::new(location, address, Some(retries))))
}

/// An empty store in memory. It stands in for a store that must not be contacted, and so needs no credentials.
#[must_use]
pub fn empty(address: &str) -> Arc<dyn Store> {
    let location = Location {
        store: Arc::new(object_store::memory::InMemory::new()),
        encoded: None,
    };
    Arc::new(Adapter::new(location, address, None))
}

/// Opens the directory or the bucket that an address names.
fn locate(address: &str, variable: Variable<'_>) -> Result<Location, Problem> {
    match address.split_once("://") {
        None => Ok(Location {
            store: directory(Path::new(address))?,
            encoded: None,
        }),
        Some((scheme, rest)) => {
            bucket::open(scheme, rest, variable).map_err(|reason| unusable(address, reason))
        }
    }
}

/// Whether an address names a bucket, and not a path of this machine.
#[must_use]
pub fn is_remote(address: &str) -> bool {
    address.contains("://")
}

fn unusable(address: &str, reason: impl Into<String>) -> Problem {
    Problem::Unreachable {
        path: address.into(),
        reason: reason.into(),
    }
}

/// Opens an existing directory as a store whose writes are synced, and whose empty folders are removed.
fn directory(path: &Path) -> Result<Arc<dyn ObjectStore>, Problem> {
    if !path.is_dir() {
        return Err(Problem::NoFolder(path.to_path_buf()));
    }

    let store = LocalFileSystem::new_with_prefix(path);
    let store = store.map_err(|error| unusable(&path.to_string_lossy(), reason(&error)))?;
    Ok(Arc::new(
        store.with_fsync(true).with_automatic_cleanup(true),
    ))
}

#[cfg(test)]
mod tests {
    use mainstay_backup::archive::{ListEntry, StoreError};

    use super::*;

    fn listed(name: &str, bytes: Option<u64>) -> ListEntry {
        ListEntry {
            name: name.into(),
            bytes,
        }
    }

    #[tokio::test]
    async fn a_directory_creates_each_object_once() {
        let directory = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(directory.path().join("lost+found")).expect("makes");
        let store = open(directory.path().to_str().expect("is text"), &|_| None).expect("opens");
        assert_eq!(store.list("").await, Ok(vec![]));
        assert_eq!(store.list("a/b").await, Ok(vec![]));
        assert_eq!(store.create("a/b/2", "two".into()).await, Ok(()));
        assert_eq!(
            store.create("a/b/2", "other".into()).await,
            Err(StoreError::Exists)
        );
        assert_eq!(store.create("a/1", "one".into()).await, Ok(()));
        assert_eq!(store.read("a/b/2").await, Ok(Some("two".into())));
        assert_eq!(
            (store.size("a/b/2").await, store.size("a/b/3").await),
            (Ok(Some(3)), Ok(None))
        );
        assert_eq!(store.read("a/c").await, Ok(None));
        assert_eq!(
            store.list("a").await,
            Ok(vec![listed("a/1", Some(3)), listed("a/b", None)])
        );
        for name in ["a/b/2", "a/b/2", "a/1"] {
            assert_eq!(store.delete(name).await, Ok(()));
        }
        assert_eq!(store.list("").await, Ok(vec![]), "empty folders go, too");
    }

    #[test]
    fn an_invalid_address_is_explained() {
        let refused = |address: &str| {
            open(address, &|_| None)
                .err()
                .map(|problem| problem.to_string())
        };
        assert!(refused("/no/such/directory").is_some_and(|text| text.contains("does not exist")));
        for address in ["ftp://x/y", "s3://", "gs:///prefix", "az:///"] {
            assert!(
                refused(address).is_some_and(|text| text.contains("az://container/prefix")),
                "{address}"
            );
        }
    }
}
