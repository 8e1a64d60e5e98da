//! Buckets of S3, and of S3-compatible object stores.

use std::fs::File;
use std::sync::Arc;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::{Certificate, ClientOptions, ObjectStore};

use crate::bucket::{RETRY_AFTER, client, retries};
use crate::environment::Environment;
use crate::identity::ReplicaAwareConnector;

/// The settings from the environment for a bucket.
struct Settings {
    credentials: Credentials,
    region: Option<String>,
    /// The endpoint of a store that is not Amazon's.
    endpoint: Option<String>,
}

enum Credentials {
    /// An access key. A temporary one has a session token.
    Key {
        id: String,
        secret: String,
        token: Option<String>,
    },
    /// A role assumed with a web identity token in a file. Kubernetes replaces the token before it expires.
    Role {
        name: String,
        token_file: String,
        session: Option<String>,
        /// The endpoint of STS, which exchanges the token for a key.
        endpoint: Option<String>,
    },
}

impl Settings {
    /// The variables are those of Amazon's own tools.
    fn read(environment: Environment<'_>) -> Result<Self, String> {
        Ok(Self {
            credentials: Credentials::read(environment)?,
            region: environment.name(&["AWS_REGION", "AWS_DEFAULT_REGION"])?,
            endpoint: environment.endpoint(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"])?,
        })
    }
}

impl Credentials {
    /// Reads an access key, or else a role.
    fn read(environment: Environment<'_>) -> Result<Self, String> {
        let text = |name| environment.text(&[name]);
        let id = environment.plain_text(&["AWS_ACCESS_KEY_ID"])?;
        if let (Some(id), Some(secret)) = (id, text("AWS_SECRET_ACCESS_KEY")) {
            return Ok(Self::Key {
                id,
                secret,
                token: environment.plain_text(&["AWS_SESSION_TOKEN"])?,
            });
        }

        let (Some(name), Some(token_file)) =
            (text("AWS_ROLE_ARN"), text("AWS_WEB_IDENTITY_TOKEN_FILE"))
        else {
            return Err(
                "no credentials found: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the environment, or AWS_ROLE_ARN and AWS_WEB_IDENTITY_TOKEN_FILE".into(),
            );
        };

        // The library reads the file only at the first request, but a wrong path should show at once.
        File::open(&token_file)
            .map_err(|error| format!("AWS_WEB_IDENTITY_TOKEN_FILE: {token_file}: {error}"))?;

        let endpoint = environment.endpoint(&["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"])?;
        let is_plain_http = endpoint
            .as_ref()
            .is_some_and(|endpoint| endpoint.starts_with("http://"));
        if is_plain_http {
            return Err(
                "the web identity token is sent over https only: set AWS_ENDPOINT_URL_STS to an https URL".into()
            );
        }

        Ok(Self::Role {
            name,
            token_file,
            session: text("AWS_ROLE_SESSION_NAME"),
            endpoint,
        })
    }

    /// The credentials as settings of the library. Those that are `None` are to be left unset.
    fn into_config(self) -> Vec<(AmazonS3ConfigKey, Option<String>)> {
        match self {
            Self::Key { id, secret, token } => vec![
                (AmazonS3ConfigKey::AccessKeyId, Some(id)),
                (AmazonS3ConfigKey::SecretAccessKey, Some(secret)),
                (AmazonS3ConfigKey::Token, token),
            ],
            Self::Role {
                name,
                token_file,
                session,
                endpoint,
            } => vec![
                (AmazonS3ConfigKey::RoleArn, Some(name)),
                (AmazonS3ConfigKey::WebIdentityTokenFile, Some(token_file)),
                (AmazonS3ConfigKey::RoleSessionName, session),
                (AmazonS3ConfigKey::StsEndpoint, endpoint),
            ],
        }
    }
}

/// The private certificate authorities that are trusted beside those of the system.
fn authorities(environment: Environment<'_>) -> Result<Vec<Certificate>, String> {
    let Some(path) = environment.text(&["AWS_CA_BUNDLE"]) else {
        return Ok(Vec::new());
    };
    let pem = std::fs::read(&path).map_err(|error| format!("AWS_CA_BUNDLE: {path}: {error}"))?;

    // The parser would skip the first certificate after a byte order mark.
    let converted = mainstay_base::text::to_utf8(&pem);
    match Certificate::from_pem_bundle(converted.as_deref().unwrap_or(&pem)) {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        _ => Err(format!(
            "AWS_CA_BUNDLE: {path} holds no valid certificates in PEM format"
        )),
    }
}

/// Whether uploads have a checksum header. A bucket with Object Lock requires it, and some compatible stores reject it.
fn sends_checksums(environment: Environment<'_>) -> Result<bool, String> {
    match environment
        .text(&["AWS_REQUEST_CHECKSUM_CALCULATION"])
        .map(|value| value.to_ascii_lowercase())
        .as_deref()
    {
        None | Some("when_supported") => Ok(true),
        Some("when_required") => Ok(false),
        Some(_) => {
            Err("AWS_REQUEST_CHECKSUM_CALCULATION must be when_supported or when_required".into())
        }
    }
}

/// Opens a bucket.
pub(crate) fn open(
    bucket: &str,
    environment: Environment<'_>,
) -> Result<Arc<dyn ObjectStore>, String> {
    let settings = Settings::read(environment)?;
    let client = client(settings.endpoint.as_deref().unwrap_or_default());
    let client = authorities(environment)?
        .into_iter()
        .fold(client, ClientOptions::with_root_certificate);

    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        // Not every store supports bulk deletes.
        .with_disable_bulk_delete(true)
        .with_client_options(client)
        .with_http_connector(ReplicaAwareConnector)
        .with_retry(retries(RETRY_AFTER));
    if sends_checksums(environment)? {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }

    let mut config = settings.credentials.into_config();
    config.push((AmazonS3ConfigKey::Region, settings.region));
    config.push((AmazonS3ConfigKey::Endpoint, settings.endpoint));
    for (key, value) in config {
        if let Some(value) = value {
            builder = builder.with_config(key, value);
        }
    }

    let store = builder.build().map_err(|error| crate::reason(&error))?;
    Ok(Arc::new(store))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Everything is said but for these. Of a service that gives keys there is the address of its own.
    fn read(without: &[&str], token_file: &str) -> Result<Settings, String> {
        let variable = |name: &str| {
            let value = match name {
                "AWS_ENDPOINT_URL" => "http://bucket.test",
                "AWS_ENDPOINT_URL_STS" => "https://sts.test",
                "AWS_WEB_IDENTITY_TOKEN_FILE" => token_file,
                _ => name,
            };
            (!without.contains(&name)).then(|| value.to_owned())
        };
        Settings::read(Environment(&variable))
    }

    #[test]
    fn credentials_are_those_of_the_environment_or_there_are_none() {
        let token = tempfile::NamedTempFile::new().expect("a file");
        let token = token.path().to_str().expect("is text");
        let (other, key) = ("AWS_ENDPOINT_URL_S3", "AWS_ACCESS_KEY_ID");
        let Ok(Settings {
            credentials: Credentials::Key { id, secret, .. },
            endpoint,
            ..
        }) = read(&[other], token)
        else {
            panic!("a key comes first")
        };
        assert_eq!(
            (id.as_str(), secret.as_str()),
            (key, "AWS_SECRET_ACCESS_KEY")
        );
        assert_eq!(endpoint.as_deref(), Some("http://bucket.test"));
        for half in [key, "AWS_SECRET_ACCESS_KEY"] {
            let Ok(Settings {
                credentials: Credentials::Role { name, endpoint, .. },
                ..
            }) = read(&[other, half], token)
            else {
                panic!("a role takes the place of half a key")
            };
            assert_eq!(
                (name.as_str(), endpoint.as_deref()),
                ("AWS_ROLE_ARN", Some("https://sts.test"))
            );
            for missing in ["AWS_ROLE_ARN", "AWS_WEB_IDENTITY_TOKEN_FILE"] {
                let refused = read(&[other, half, missing], token)
                    .err()
                    .unwrap_or_default();
                assert!(
                    refused.contains(half) && refused.contains(missing),
                    "{refused}"
                );
            }
        }
    }

    #[test]
    fn a_token_must_be_there_and_is_not_sent_in_clear() {
        let without = [
            "AWS_ENDPOINT_URL_S3",
            "AWS_ACCESS_KEY_ID",
            "AWS_ENDPOINT_URL_STS",
        ];
        let gone = read(&without, "/no/such/token");
        assert!(gone.is_err_and(|reason| reason.contains("/no/such/token: No such file")));
        assert!(read(&without, "/dev/null").is_err_and(|reason| reason.contains("https only")));
    }
}
