//! Object stores for archives: a directory, S3, Google Cloud Storage or Azure Blob Storage. No other crate uses the
//! library `object_store`.
//!
//! Credentials come from the environment and stay here. Missing credentials are an error: the library would fall back
//! to the instance metadata service.

mod azure;
mod bucket;
mod environment;
mod google;
mod s3;

use std::error::Error as _;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mainstay_backup::Problem;
use mainstay_backup::archive::{ListEntry, Store, StoreError};
use object_store::local::LocalFileSystem;
use object_store::path::Path as Name;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode, PutOptions};

/// The timeout of every request. A network file system may hang forever.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
/// File systems make this folder for themselves.
const LOST_FILES: &str = "lost+found";
/// The longest error text that is shown: some servers respond with whole pages.
const REASON_MAX: usize = 300;

/// A variable of the environment.
pub type Variable<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Opens the store at an address: a directory that exists, or `s3://bucket/prefix` and the like. Sends no request yet.
///
/// # Errors
/// If there is no such store, or credentials are missing.
pub fn open(address: &str, variable: Variable<'_>) -> Result<Arc<dyn Store>, Problem> {
    let store: Arc<dyn ObjectStore> = match address.split_once("://") {
        None => directory(Path::new(address))?,
        Some((scheme, rest)) => bucket::open(scheme, rest, variable).map_err(|reason| unusable(address, reason))?,
    };
    Ok(Arc::new(Adapter { store, address: address.trim_end_matches('/').to_owned() }))
}

/// Whether an address names a bucket, and not a path of this machine.
#[must_use]
pub fn is_remote(address: &str) -> bool {
    address.contains("://")
}

fn unusable(address: &str, reason: impl Into<String>) -> Problem {
    Problem::Unreachable { path: address.into(), reason: reason.into() }
}

fn directory(path: &Path) -> Result<Arc<dyn ObjectStore>, Problem> {
    if !path.is_dir() {
        return Err(Problem::NoFolder(path.to_path_buf()));
    }
    let store = LocalFileSystem::new_with_prefix(path);
    let store = store.map_err(|error| unusable(&path.to_string_lossy(), reason(&error)))?;
    Ok(Arc::new(store.with_fsync(true).with_automatic_cleanup(true)))
}

/// The archive's [`Store`] on top of the library's [`ObjectStore`].
struct Adapter {
    store: Arc<dyn ObjectStore>,
    address: String,
}

impl Adapter {
    /// Awaits a request, with a timeout. None: the object does not exist.
    async fn request<T>(
        &self,
        response: impl Future<Output = object_store::Result<T>> + Send,
    ) -> Result<Option<T>, StoreError> {
        match tokio::time::timeout(REQUEST_TIMEOUT, response).await {
            Ok(Ok(response)) => Ok(Some(response)),
            Ok(Err(Error::NotFound { .. })) => Ok(None),
            Ok(Err(Error::AlreadyExists { .. } | Error::Precondition { .. })) => Err(StoreError::Exists),
            Ok(Err(error)) => Err(StoreError::Failed(reason(&error))),
            Err(_) => Err(StoreError::Failed(format!(
                "the object store did not respond within {} s",
                REQUEST_TIMEOUT.as_secs()
            ))),
        }
    }
}

impl Store for Adapter {
    fn address(&self) -> &str {
        &self.address
    }

    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            let (name, mode) = (Name::from(name), PutOptions::from(PutMode::Create));
            let created = self.request(self.store.put_opts(&name, content.into(), mode)).await?;
            created.map(drop).ok_or_else(|| StoreError::Failed("there is no such bucket or folder".into()))
        })
    }

    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, StoreError>> {
        Box::pin(async move {
            let name = Name::from(name);
            self.request(async { self.store.get(&name).await?.bytes().await }).await
        })
    }

    fn size<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<u64>, StoreError>> {
        Box::pin(async move { Ok(self.request(self.store.head(&Name::from(name))).await?.map(|found| found.size)) })
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Vec<ListEntry>, StoreError>> {
        Box::pin(async move {
            let folder = (!folder.is_empty()).then(|| Name::from(folder));
            let Some(found) = self.request(self.store.list_with_delimiter(folder.as_ref())).await? else {
                return Ok(Vec::new());
            };
            let folders =
                found.common_prefixes.into_iter().map(|folder| ListEntry { name: folder.into(), bytes: None });
            let objects = found.objects.into_iter().map(|object| (object.location.into(), object.size));
            let mut all: Vec<ListEntry> = folders.filter(|folder| folder.name != LOST_FILES).collect();
            all.extend(objects.map(|(name, size)| ListEntry { name, bytes: Some(size) }));
            all.sort_by(|one, other| one.name.cmp(&other.name));
            Ok(all)
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move { self.request(self.store.delete(&Name::from(name))).await.map(drop) })
    }
}

/// What an error says, in a line.
fn reason(error: &Error) -> String {
    match error {
        Error::Unauthenticated { .. } => return "the object store rejected the credentials".into(),
        Error::PermissionDenied { .. } => return "the object store denied access with these credentials".into(),
        _ => {}
    }
    let mut cause = error.source();
    while let Some(deeper) = cause {
        if let Some(system) = deeper.downcast_ref::<io::Error>() {
            match system.kind() {
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => return "the disk is full".into(),
                io::ErrorKind::PermissionDenied => return "permission denied for the server's user".into(),
                _ => return system.to_string(),
            }
        }
        cause = deeper.source();
    }
    let text = error.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
    // A bucket's error is an XML document at the end of a long chain of causes.
    let code = text.split_once("<Code>").and_then(|(_, rest)| rest.split_once("</Code>"));
    match code {
        Some(("NoSuchBucket" | "ContainerNotFound", _)) => "there is no such bucket".into(),
        Some((code, _)) => format!("the object store responded with {code}"),
        None => text.chars().take(REASON_MAX).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(name: &str, bytes: Option<u64>) -> ListEntry {
        ListEntry { name: name.into(), bytes }
    }

    #[tokio::test]
    async fn a_directory_creates_each_object_once() {
        let directory = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(directory.path().join(LOST_FILES)).expect("makes");
        let store = open(directory.path().to_str().expect("is text"), &|_| None).expect("opens");
        assert_eq!(store.list("").await, Ok(vec![]));
        assert_eq!(store.list("a/b").await, Ok(vec![]));
        assert_eq!(store.create("a/b/2", "two".into()).await, Ok(()));
        assert_eq!(store.create("a/b/2", "other".into()).await, Err(StoreError::Exists));
        assert_eq!(store.create("a/1", "one".into()).await, Ok(()));
        assert_eq!(store.read("a/b/2").await, Ok(Some("two".into())));
        assert_eq!((store.size("a/b/2").await, store.size("a/b/3").await), (Ok(Some(3)), Ok(None)));
        assert_eq!(store.read("a/c").await, Ok(None));
        assert_eq!(store.list("a").await, Ok(vec![listed("a/1", Some(3)), listed("a/b", None)]));
        for name in ["a/b/2", "a/b/2", "a/1"] {
            assert_eq!(store.delete(name).await, Ok(()));
        }
        assert_eq!(store.list("").await, Ok(vec![]), "empty folders go, too");
    }

    #[test]
    fn an_invalid_address_is_explained() {
        let refused = |address: &str| open(address, &|_| None).err().map(|problem| problem.to_string());
        assert!(refused("/no/such/directory").is_some_and(|text| text.contains("does not exist")));
        for address in ["ftp://x/y", "s3://", "gs:///prefix", "az:///"] {
            assert!(refused(address).is_some_and(|text| text.contains("az://container/prefix")), "{address}");
        }
    }
}
