//! The identity of an object, which tells it from a copy in another store.
//!
//! | store | what a copy changes |
//! |---|---|
//! | a directory | the inode, which is part of the library's ETag, and the same for all clients of an NFS server |
//! | Google Cloud Storage, Azure | the time of the last change, or the ETag |
//! | S3, copied by a tool | the time of the last change, or the name of the bucket |
//! | S3, by its own replication | only a header, if the bucket has the same name at another endpoint, as with MinIO |

use futures_util::future::BoxFuture;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::{ClientOptions, GetResult};

/// The identity of an object in the store at this address. The path of a directory is no part of it, since each machine may mount it
/// elsewhere, and neither is the endpoint of a bucket.
pub(crate) fn of(address: &str, object: &GetResult) -> String {
    let bucket = address
        .split_once("://")
        .and_then(|(_, rest)| rest.split('/').next())
        .unwrap_or("directory");
    let etag = object
        .meta
        .e_tag
        .as_deref()
        .unwrap_or_default()
        .trim_matches('"');
    let changed_s = object.meta.last_modified.timestamp();
    let role = match object.extensions.get::<Replicated>() {
        Some(Replicated) => "replica",
        None => "original",
    };

    format!("{bucket} {etag} {changed_s} {role}")
}

/// In the extensions of a response: S3's replication has written this object.
#[derive(Clone, Copy)]
struct Replicated;

/// The library's HTTP client, which also passes on the header that marks a replica. The library drops headers that it does not know.
#[derive(Debug)]
pub(crate) struct ReplicaAwareConnector;

impl HttpConnector for ReplicaAwareConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(ReplicaAwareClient(client)))
    }
}

#[derive(Debug)]
struct ReplicaAwareClient(HttpClient);

impl HttpService for ReplicaAwareClient {
    fn call<'client, 'future>(
        &'client self,
        request: HttpRequest,
    ) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'client: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            let mut response = self.0.execute(request).await?;

            let status = response.headers().get("x-amz-replication-status");
            if status.is_some_and(|status| status == "REPLICA") {
                response.extensions_mut().insert(Replicated);
            }
            Ok(response)
        })
    }
}
