//! What all cloud object stores share: addresses, timeouts and retries.

use std::sync::Arc;
use std::time::Duration;

use object_store::path::Path as Name;
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, ClientOptions, ObjectStore, RetryConfig};

use crate::adapter::Location;
use crate::environment::{Environment, is_part_of_name};
use crate::{Variable, azure, google, s3};

/// The hint in an error about an address.
pub(crate) const ADDRESS_FORMS: &str = "an archive is in a directory, or at s3://bucket/prefix, gs://bucket/prefix or az://container/prefix";

/// The first backoff after a failed request.
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(100);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the library retries a request: rarely, since the archiver and commands have their own retry loops.
const RETRIES: usize = 2;
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

/// Opens the address `scheme://bucket/prefix`. `rest` is the part after `://`, and `variable` looks up environment
/// variables.
///
/// # Errors
/// A sentence that says what is missing.
pub(crate) fn open(scheme: &str, rest: &str, variable: Variable<'_>) -> Result<Location, String> {
    let open_bucket = match scheme {
        "s3" => s3::open,
        "gs" => google::open,
        "az" => azure::open,
        _ => return Err(ADDRESS_FORMS.into()),
    };

    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    if bucket.is_empty() || !bucket.chars().all(is_part_of_name) {
        return Err(format!(
            "the address has no valid bucket name; {ADDRESS_FORMS}"
        ));
    }

    let bucket = open_bucket(bucket, Environment(variable))?;
    let below = |prefix: Name| -> Arc<dyn ObjectStore> {
        Arc::new(PrefixStore::new(Arc::clone(&bucket), prefix))
    };

    // Policies and lifecycle rules name the prefix as it is written, so that form is preferred. The percent-encoded
    // form is offered too, since earlier releases wrote their archives there.
    let encoded = Name::from(prefix);
    Ok(match Name::parse(prefix) {
        Ok(literal) if literal != encoded => Location {
            store: below(literal),
            encoded: Some(below(encoded)),
        },
        _ => Location {
            store: below(encoded),
            encoded: None,
        },
    })
}

/// The HTTP client options for an endpoint.
pub(crate) fn client(endpoint: &str) -> ClientOptions {
    // Plain HTTP only if the endpoint asks for it explicitly.
    let is_plain = endpoint.starts_with("http://");

    // The library's timeout is for a whole object, which a slow line cannot meet. The adapter has its own.
    ClientOptions::new()
        .with_connect_timeout(CONNECT_TIMEOUT)
        .with_timeout_disabled()
        .with_allow_http(is_plain)
}

/// The library's retry settings, with this initial backoff.
pub(crate) fn retries(initial_backoff: Duration) -> RetryConfig {
    let backoff = BackoffConfig {
        init_backoff: initial_backoff,
        ..BackoffConfig::default()
    };
    RetryConfig {
        max_retries: RETRIES,
        retry_timeout: RETRY_TIMEOUT,
        backoff,
    }
}
