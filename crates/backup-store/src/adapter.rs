//! The archive's [`Store`] on top of the library's [`ObjectStore`], with timeouts.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use mainstay_backup::archive::{ListEntry, Store, StoreError};
use mainstay_backup::is_system_entry;
use object_store::path::Path as Name;
use object_store::{
    GetOptions, GetRange, GetResult, GetResultPayload, ListResult, ObjectStore, ObjectStoreExt,
    PutMode,
};

use crate::fault::Fault;
use crate::identity;
use crate::retry::{Attempts, RetryPolicy};

/// How long a store may send nothing. A network file system may hang forever.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The library does not show the progress of an upload, so its timeout grows with its size.
const UPLOAD_BYTES_PER_SECOND_MIN: u64 = 64 << 10;
/// A file is read in pieces, each with its own timeout.
const FILE_PIECE_BYTES: usize = 2 << 20;

/// Where the objects of an archive are.
pub(crate) struct Location {
    pub(crate) store: Arc<dyn ObjectStore>,
    /// The same prefix percent-encoded, if that differs. Earlier releases wrote there, and their archives stay there.
    pub(crate) encoded: Option<Arc<dyn ObjectStore>>,
}

/// A [`Store`] at one location.
pub(crate) struct Adapter {
    location: Location,
    /// Which of the location's two stores has the archive, once that is known.
    chosen: OnceLock<Arc<dyn ObjectStore>>,
    address: String,
    /// `None` if the caller retries by itself.
    retries: Option<RetryPolicy>,
}

/// Awaits a response of the library. A timeout is a transient fault.
async fn with_timeout<T>(
    timeout: Duration,
    response: impl Future<Output = object_store::Result<T>>,
) -> Result<T, Fault> {
    match tokio::time::timeout(timeout, response).await {
        Ok(response) => Ok(response?),
        Err(_) => Err(Fault::Transient(format!(
            "the object store did not respond within {} s",
            timeout.as_secs()
        ))),
    }
}

/// Turns the fault of a missing object into `None`.
fn optional<T>(response: Result<T, Fault>) -> Result<Option<T>, StoreError> {
    match response {
        Err(Fault::Missing) => Ok(None),
        response => Ok(Some(response?)),
    }
}

/// Appends the rest of an object to what earlier attempts have read. Objects never change.
async fn download(
    store: &dyn ObjectStore,
    name: &Name,
    content: &mut Vec<u8>,
) -> Result<(), Fault> {
    let from = content.len() as u64;
    let options = GetOptions {
        range: (from > 0).then_some(GetRange::Offset(from)),
        ..GetOptions::default()
    };
    let object = with_timeout(IDLE_TIMEOUT, store.get_opts(name, options)).await?;

    let size = object.meta.size;
    let mut pieces = match object.payload {
        GetResultPayload::Stream(pieces) => pieces,
        // A local file is read in pieces too, so that each has its own timeout.
        GetResultPayload::File(..) => stream::iter((from..size).step_by(FILE_PIECE_BYTES))
            .then(move |start| {
                store.get_range(name, start..size.min(start + FILE_PIECE_BYTES as u64))
            })
            .boxed(),
    };

    loop {
        match with_timeout(IDLE_TIMEOUT, pieces.next().map(Option::transpose)).await {
            Ok(Some(piece)) => content.extend_from_slice(&piece),
            // Once all bytes are here, it does not matter how the response ends.
            _ if content.len() as u64 >= size => return Ok(()),
            Ok(None) => {
                return Err(Fault::Transient(
                    "the object store's response ended early".into(),
                ));
            }
            Err(fault) => return Err(fault),
        }
    }
}

/// The sorted content of a folder, without what is no part of an archive.
fn entries(folder: &Name, listing: ListResult) -> Vec<ListEntry> {
    let folders = listing.common_prefixes.into_iter().map(|name| (name, None));
    let objects = listing
        .objects
        .into_iter()
        .map(|object| (object.location, Some(object.size)));

    let mut entries: Vec<ListEntry> = folders
        .chain(objects)
        // A console creates a folder as an empty object with the folder's name.
        .filter(|(name, _)| name != folder && !name.filename().is_some_and(is_system_entry))
        .map(|(name, bytes)| ListEntry {
            name: name.into(),
            bytes,
        })
        .collect();

    entries.sort_by(|one, other| one.name.cmp(&other.name));
    entries
}

impl Adapter {
    pub(crate) fn new(location: Location, address: &str, retries: Option<RetryPolicy>) -> Self {
        Self {
            location,
            chosen: OnceLock::new(),
            address: address.trim_end_matches('/').to_owned(),
            retries,
        }
    }

    /// Returns the store that has the archive. Earlier releases wrote below the percent-encoded form of the prefix. If
    /// that form differs and has any objects, it is used; otherwise the prefix as it is written. The choice is cached.
    async fn store(&self) -> Result<&dyn ObjectStore, Fault> {
        let Location {
            store,
            encoded: Some(encoded),
        } = &self.location
        else {
            return Ok(&*self.location.store);
        };

        if let Some(chosen) = self.chosen.get() {
            return Ok(&**chosen);
        }

        let is_encoded = match self
            .request(IDLE_TIMEOUT, || encoded.list_with_delimiter(None))
            .await
        {
            Ok(listing) => !entries(&Name::default(), listing).is_empty(),
            // A policy may allow only the prefix as it is written.
            Err(Fault::Missing | Fault::Denied(_)) => false,
            Err(fault) => return Err(fault),
        };

        let store = if is_encoded { encoded } else { store };
        let chosen = self.chosen.get_or_init(|| Arc::clone(store));
        Ok(&**chosen)
    }

    /// Sends a request, and repeats it as the retry policy says.
    async fn request<T, F>(&self, timeout: Duration, send: impl Fn() -> F) -> Result<T, Fault>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let mut attempts = Attempts::new();
        loop {
            let fault = match with_timeout(timeout, send()).await {
                Ok(response) => {
                    self.responded();
                    return Ok(response);
                }
                Err(fault) => fault,
            };
            self.wait_for_retry(&mut attempts, fault).await?;
        }
    }

    /// Tells the retry policy that the store has served a request.
    fn responded(&self) {
        if let Some(retries) = &self.retries {
            retries.responded();
        }
    }

    /// Waits until a failed request is to be sent again, or returns its fault if it is not.
    async fn wait_for_retry(&self, attempts: &mut Attempts, fault: Fault) -> Result<(), Fault> {
        match &self.retries {
            Some(retries) => retries.wait(attempts, fault).await,
            None => Err(fault),
        }
    }

    /// Reads an object's metadata.
    async fn head(&self, name: &Name) -> Result<GetResult, Fault> {
        let store = self.store().await?;
        let get = |head| {
            let options = GetOptions {
                head,
                ..GetOptions::default()
            };
            store.get_opts(name, options)
        };

        match self.request(IDLE_TIMEOUT, || get(true)).await {
            // The response to a HEAD has no body to say why it failed. That to a GET has, and its content is never downloaded.
            Err(Fault::Permanent(_)) => self.request(IDLE_TIMEOUT, || get(false)).await,
            response => response,
        }
    }

    /// Reads a whole object. A retry goes on where the failed download ended.
    async fn content(&self, name: &Name) -> Result<Bytes, Fault> {
        let store = self.store().await?;
        let mut content = Vec::new();
        let mut attempts = Attempts::new();
        let mut bytes_before = 0;

        while let Err(fault) = download(store, name, &mut content).await {
            // A download that makes progress is not given up.
            if content.len() > bytes_before {
                attempts = Attempts::new();
                bytes_before = content.len();
            }
            self.wait_for_retry(&mut attempts, fault).await?;
        }

        self.responded();
        Ok(content.into())
    }
}

impl Store for Adapter {
    fn address(&self) -> &str {
        &self.address
    }

    fn create<'a>(
        &'a self,
        name: &'a str,
        content: Bytes,
    ) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            let store = self.store().await?;
            let name = Name::from(name);
            let timeout = IDLE_TIMEOUT
                + Duration::from_secs(content.len() as u64 / UPLOAD_BYTES_PER_SECOND_MIN);

            let put = || store.put_opts(&name, content.clone().into(), PutMode::Create.into());
            match self.request(timeout, put).await {
                Ok(_) => Ok(()),
                Err(Fault::Conflict(_)) => Err(StoreError::Exists),
                Err(fault) => Err(fault.into()),
            }
        })
    }

    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, StoreError>> {
        Box::pin(async move { optional(self.content(&Name::from(name)).await) })
    }

    fn size<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<u64>, StoreError>> {
        Box::pin(async move {
            let object = optional(self.head(&Name::from(name)).await)?;
            Ok(object.map(|object| object.meta.size))
        })
    }

    fn identity<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<String>, StoreError>> {
        Box::pin(async move {
            let object = optional(self.head(&Name::from(name)).await)?;
            Ok(object.map(|object| identity::of(&self.address, &object)))
        })
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Vec<ListEntry>, StoreError>> {
        Box::pin(async move {
            let store = self.store().await?;
            let name = Name::from(folder);
            let prefix = (!folder.is_empty()).then_some(&name);

            let response = self
                .request(IDLE_TIMEOUT, || store.list_with_delimiter(prefix))
                .await;
            let listing = optional(response)?;
            Ok(listing
                .map(|listing| entries(&name, listing))
                .unwrap_or_default())
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            let store = self.store().await?;
            let name = Name::from(name);
            optional(self.request(IDLE_TIMEOUT, || store.delete(&name)).await).map(drop)
        })
    }
}
