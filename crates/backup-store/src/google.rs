//! Buckets of Google Cloud Storage.

use std::sync::Arc;
use std::time::Duration;

use object_store::ObjectStore;
use object_store::gcp::GoogleCloudStorageBuilder;
use serde_json::Value;

use crate::bucket::{client, retries};
use crate::environment::Environment;

/// The store rate-limits writes to one object to one a second, even conditional ones. A new archive writes its marker
/// twice.
const RETRY_AFTER: Duration = Duration::from_secs(1);
const ENDPOINT: &str = "https://storage.googleapis.com";
/// The key for an emulator, which needs none. The library has to be told so, or it would look for credentials.
const NO_KEY: &str =
    r#"{"client_email": "", "private_key": "", "private_key_id": "", "disable_oauth": true}"#;

/// The settings from the environment for a bucket.
struct Settings {
    /// The file with the key of a service account.
    key_file: Option<String>,
    endpoint: String,
}

impl Settings {
    /// Reads the settings from the environment variables that Google's libraries use. An emulator needs no key.
    fn read(environment: Environment<'_>) -> Result<Self, String> {
        let key_file = environment.text(&["GOOGLE_APPLICATION_CREDENTIALS"]);

        // The emulator's address may be a host without a scheme.
        let with_scheme = |name: &str| {
            let host = (environment.0)(name)?;
            Some(if host.is_empty() || host.contains("://") {
                host
            } else {
                format!("http://{host}")
            })
        };
        let emulator = Environment(&with_scheme).endpoint(&["STORAGE_EMULATOR_HOST"])?;

        if key_file.is_none() && emulator.is_none() {
            return Err(
                "no credentials found: set GOOGLE_APPLICATION_CREDENTIALS in the environment to the file with the key of a service account".into(),
            );
        }
        Ok(Self {
            key_file,
            endpoint: emulator.unwrap_or_else(|| ENDPOINT.into()),
        })
    }

    /// The service account key as JSON, for the library.
    fn key(&self) -> Result<String, String> {
        let Some(path) = &self.key_file else {
            return Ok(NO_KEY.into());
        };

        let text =
            std::fs::read_to_string(path).map_err(|error| self.key_error(&error.to_string()))?;
        match serde_json::from_str::<Value>(&text) {
            Ok(file) if file["type"] == "service_account" => Ok(text),
            _ => Err(self.key_error("this is not the key of a service account")),
        }
    }

    /// An error message that names the key file, if there is one.
    fn key_error(&self, reason: &str) -> String {
        match &self.key_file {
            Some(path) => format!("GOOGLE_APPLICATION_CREDENTIALS: {path}: {reason}"),
            None => reason.into(),
        }
    }
}

/// Opens a bucket.
pub(crate) fn open(
    bucket: &str,
    environment: Environment<'_>,
) -> Result<Arc<dyn ObjectStore>, String> {
    let settings = Settings::read(environment)?;
    let store = GoogleCloudStorageBuilder::new()
        .with_bucket_name(bucket)
        .with_base_url(&settings.endpoint)
        .with_service_account_key(settings.key()?)
        // Not every emulator or proxy supports batch requests.
        .with_disable_bulk_delete(true)
        .with_client_options(client(&settings.endpoint))
        .with_retry(retries(RETRY_AFTER))
        .build()
        .map_err(|error| settings.key_error(&crate::reason(&error)))?;
    Ok(Arc::new(store))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use object_store::ObjectStoreExt;

    use super::*;

    fn set<'a>(name: &'a str, value: &'a str) -> impl Fn(&str) -> Option<String> + 'a {
        move |asked| (asked == name).then(|| value.to_owned())
    }

    #[test]
    fn the_key_of_a_service_account_is_needed() {
        let none = open("bucket", Environment(&|_| None));
        assert!(none.is_err_and(|reason| reason.contains("set GOOGLE_APPLICATION_CREDENTIALS")));
        let file = tempfile::NamedTempFile::new().expect("a file");
        let path = file.path().to_str().expect("is text");
        for text in [
            "",
            "[]",
            r#"{"type": "authorized_user", "refresh_token": "secret"}"#,
        ] {
            std::fs::write(path, text).expect("writes");
            let refused = open(
                "bucket",
                Environment(&set("GOOGLE_APPLICATION_CREDENTIALS", path)),
            )
            .err()
            .unwrap_or_default();
            assert!(
                refused.contains(path) && refused.ends_with("not the key of a service account"),
                "{refused}"
            );
        }
        let gone = open(
            "bucket",
            Environment(&set("GOOGLE_APPLICATION_CREDENTIALS", "/no/such/key")),
        );
        assert!(gone.is_err_and(|reason| reason.contains("/no/such/key: No such file")));
    }

    #[test]
    fn an_emulator_needs_none() {
        for (host, endpoint) in [
            ("127.0.0.1:4443", "http://127.0.0.1:4443"),
            ("https://gs.test/", "https://gs.test"),
        ] {
            let variable = set("STORAGE_EMULATOR_HOST", host);
            assert_eq!(
                Settings::read(Environment(&variable))
                    .expect("suffices")
                    .endpoint,
                endpoint
            );
            assert_eq!(open("bucket", Environment(&variable)).err(), None);
        }
    }

    #[tokio::test]
    async fn an_object_is_deleted_without_a_batch_request() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("binds");
        let host = listener.local_addr().expect("has an address").to_string();
        let emulator = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("accepts");
            let head: Vec<String> = BufReader::new(&stream)
                .lines()
                .map(|line| line.expect("reads"))
                .take_while(|line| !line.is_empty())
                .collect();
            stream
                .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
                .expect("writes");
            head
        });
        let variable = set("STORAGE_EMULATOR_HOST", &host);
        let store = open("bucket", Environment(&variable)).expect("opens");

        store.delete(&"object".into()).await.expect("deletes");

        let head = emulator.join().expect("has answered");
        assert_eq!(head[0], "DELETE /bucket/object HTTP/1.1");
    }
}
