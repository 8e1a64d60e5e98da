//! The flags of outbound Nexus calls, and the HTTP client that follows from them.

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use mainstay_http_client::{Client, Options};
use mainstay_nexus::address::Origin;
use mainstay_runtime::http_client::WithCredentials;
use thiserror::Error;

/// Why the Nexus flags cannot be used.
#[derive(Debug, Error)]
pub enum NexusError {
    #[error("{flag} names {origin} twice")]
    DuplicateOrigin { flag: &'static str, origin: Origin },
    #[error("a file of the --nexus flags: {reason}")]
    UnusableFile { reason: String },
}

/// Flags of both start commands.
#[derive(Debug, Default, Args)]
pub struct NexusFlags {
    /// A PEM bundle of the CAs that external Nexus endpoints and callback URLs must have their certificates from. Default: the
    /// system's trust store.
    #[arg(long, value_name = "FILE")]
    pub nexus_ca: Option<PathBuf>,
    /// Sends the API key or token in FILE with calls to external Nexus endpoints at this origin, such as
    /// https://billing.example.com:7243=/etc/mainstay/billing.key. Repeatable. The file is read for each call.
    #[arg(long, value_name = "ORIGIN=FILE", value_parser = credentials)]
    pub nexus_credentials: Vec<(Origin, PathBuf)>,
    /// The same for callbacks to the Nexus completion routes at this origin. A Temporal with an authorizer needs it.
    #[arg(long, value_name = "ORIGIN=FILE", value_parser = credentials)]
    pub nexus_callback_credentials: Vec<(Origin, PathBuf)>,
    /// The client certificate for external Nexus endpoints and Nexus completion routes, as PEM. It is read for each connection.
    #[arg(long, value_name = "FILE", requires = "nexus_key")]
    pub nexus_cert: Option<PathBuf>,
    /// The private key of --nexus-cert.
    #[arg(long, value_name = "FILE", requires = "nexus_cert")]
    pub nexus_key: Option<PathBuf>,
}

/// Parses `ORIGIN=FILE`.
fn credentials(text: &str) -> Result<(Origin, PathBuf), &'static str> {
    const FORM: &str = "it must be an origin and a file, such as https://billing.example.com:7243=/etc/mainstay/billing.key";

    let (origin, file) = text
        .split_once('=')
        .filter(|(_, file)| !file.is_empty())
        .ok_or(FORM)?;

    // A path would suggest that other endpoints of that server do not get the token.
    let has_no_path = origin.trim_end_matches('/').matches('/').count() == 2;
    let origin = Origin::of(origin).filter(|_| has_no_path).ok_or(FORM)?;

    Ok((origin, file.into()))
}

impl NexusFlags {
    /// Builds the HTTP client. It reads the files once now, so that a mistake in them stops the start.
    pub fn client(self) -> Result<Arc<Client>, NexusError> {
        let pair = self
            .nexus_cert
            .zip(self.nexus_key)
            .map(|(certificate, key)| mainstay_tls::Pair { certificate, key });
        let mut options = Options {
            ca_file: self.nexus_ca,
            pair,
            ..Options::default()
        };

        for (flag, purpose, files) in [
            (
                "--nexus-credentials",
                WithCredentials::Endpoint,
                self.nexus_credentials,
            ),
            (
                "--nexus-callback-credentials",
                WithCredentials::Completion,
                self.nexus_callback_credentials,
            ),
        ] {
            for (origin, file) in files {
                let earlier = options.token_files.insert((origin.clone(), purpose), file);
                if earlier.is_some() {
                    return Err(NexusError::DuplicateOrigin { flag, origin });
                }
            }
        }

        Client::new(options)
            .map(Arc::new)
            .map_err(|reason| NexusError::UnusableFile { reason })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_for_an_origin() {
        let (origin, file) = credentials("https://B.example/=/a=b").expect("is fine");
        assert_eq!(
            (origin.to_string(), file),
            ("https://b.example:443".into(), "/a=b".into())
        );
        for wrong in [
            "https://b.example",
            "https://b.example=",
            "b.example=/a",
            "https://b.example/nexus=/a",
        ] {
            assert!(credentials(wrong).is_err(), "{wrong}");
        }
    }
}
