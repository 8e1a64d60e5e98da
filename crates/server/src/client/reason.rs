//! Diagnoses a failed connection by probing the server step by step, since the libraries report little of what failed
//! below them.

use std::io;
use std::time::Duration;

use mainstay_base::Certificate;
use mainstay_calendar::rfc3339;
use mainstay_tls::expiry::Chain;
use mainstay_tls::{HTTP_2, Verify, rejection};
use rustls::{AlertDescription, CertificateError, Error as TlsError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::connect::Io;
use super::profile::Tls;
use super::target::{Address, Secure, Target, Way};

const LOOK_WITHIN: Duration = Duration::from_secs(3);
/// What a client of HTTP/2 says first, with empty settings behind it.
const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The kind of frame that answers, and the length of a frame's head, which holds the kind behind three bytes of length.
const SETTINGS: u8 = 4;
const FRAME_HEAD: usize = 9;

impl Target {
    /// Whether TLS is spoken there, whatever the flags say.
    pub async fn speaks_tls(&self) -> bool {
        match &self.way {
            Way::Socket(_) => false,
            Way::Network(address, _) => speaks_tls(address).await,
        }
    }

    /// Whether nobody listens there.
    pub async fn is_silent(&self) -> bool {
        let refused = |error: &io::Error| {
            matches!(
                error.kind(),
                io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound
            )
        };
        match &self.way {
            Way::Socket(_) => self.dial().await.err().is_some_and(|error| refused(&error)),
            Way::Network(address, _) => address
                .open()
                .await
                .err()
                .is_some_and(|error| refused(&error)),
        }
    }

    /// The reason, as a sentence.
    pub(super) async fn reason(&self) -> String {
        match &self.way {
            Way::Socket(directory) => {
                let path = directory.join(super::socket::NAME);
                let path = path.display();
                match self.dial().await {
                    Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                        format!(
                            "{path} is for the user who runs the server, and for root; run this command as one of them"
                        )
                    }
                    Err(error)
                        if matches!(
                            error.kind(),
                            io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused
                        ) =>
                    {
                        format!(
                            "no server is listening at {path}; start the one that keeps its data there, or name another --data-dir"
                        )
                    }
                    Err(error) => format!("{path} cannot be used: {error}"),
                    Ok(_) => format!(
                        "the server at {path} denies this user access; run this command as its owner, or as root"
                    ),
                }
            }
            Way::Network(address, secure) => match address.open().await {
                Err(error) => unreachable(address, &error),
                Ok(_) => match secure {
                    Some(secure) => self.reason_with_tls(address, secure).await,
                    None if speaks_tls(address).await => format!(
                        "{address} requires TLS: add --tls-ca-path FILE with the CA of its certificate, or --tls if a public CA signed it"
                    ),
                    None => {
                        format!("{address} responds, but not with gRPC; is this the gRPC port?")
                    }
                },
            },
        }
    }

    async fn reason_with_tls(&self, address: &Address, secure: &Secure) -> String {
        let error = match self.dial().await {
            Ok(mut stream) => match greet(&mut stream).await {
                Ok(true) => return format!("the connection to {address} broke; try again"),
                Ok(false) => {
                    return format!(
                        "{address} responds, but not with gRPC; is this the gRPC port?"
                    );
                }
                Err(error) => error,
            },
            Err(error) => error,
        };
        let tls_error = error
            .get_ref()
            .and_then(|inner| inner.downcast_ref::<TlsError>());
        if let Some(explained) = tls_error.and_then(rejection::explanation) {
            return format!("the certificate of {address} {explained}");
        }
        match tls_error {
            Some(TlsError::InvalidCertificate(problem)) => {
                bad_certificate(address, &secure.said, problem).await
            }
            Some(TlsError::AlertReceived(AlertDescription::CertificateRequired)) => {
                format!(
                    "{address} requires a client certificate (mTLS): add --tls-cert-path and --tls-key-path"
                )
            }
            _ if speaks_plain(address).await => {
                let because = if self.authorization.is_some() {
                    ", and an API key turns it on"
                } else {
                    ""
                };
                format!(
                    "{address} does not use TLS{because}: add --tls=false if the network between is trusted, or give the server a certificate"
                )
            }
            Some(TlsError::AlertReceived(alert)) if !secure.said.client_cert_path.is_empty() => {
                format!(
                    "{address} does not accept {}: {alert:?}",
                    secure.said.client_cert_path
                )
            }
            _ => format!("TLS with {address} fails: {error}"),
        }
    }
}

fn unreachable(address: &Address, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => {
            format!(
                "no server is listening at {address}; start one with `mainstay server start-dev`, or pass another --address"
            )
        }
        io::ErrorKind::TimedOut => {
            format!(
                "{address} does not answer: is the machine up, and does a firewall let this port through?"
            )
        }
        _ => format!("{address} cannot be reached: {error}; pass another --address"),
    }
}

async fn bad_certificate(address: &Address, said: &Tls, problem: &CertificateError) -> String {
    let chain = presented(address).await;
    let shown = chain
        .as_ref()
        .map(|chain| chain.leaf.subject.clone())
        .unwrap_or_default();
    match problem {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            let whose = match (
                said.server_ca_cert_path.as_str(),
                said.server_ca_cert_data.is_empty(),
            ) {
                ("", true) => "no CA that this system trusts has signed".to_owned(),
                ("", false) => "the given CA has not signed".to_owned(),
                (path, _) => format!("the CA in {path} has not signed"),
            };
            format!(
                "{whose} the certificate of {address}; name the file of the one that has with --tls-ca-path"
            )
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            let name = if said.server_name.is_empty() {
                &address.host
            } else {
                &said.server_name
            };
            wrong_name(address, name, &shown)
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            match chain
                .as_ref()
                .map(Chain::first_to_expire)
                .filter(|first| first.subject != shown)
            {
                Some(issuer) => format!(
                    "the intermediate CA {:?} in the certificate chain of {address} expired at {}; its server needs a new chain",
                    issuer.subject.common_name,
                    rfc3339(issuer.subject.not_after)
                ),
                None => format!(
                    "the certificate of {address} expired at {}; its server needs a new one: mainstay certs create-node NAME --renew",
                    rfc3339(shown.not_after)
                ),
            }
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            format!(
                "the certificate of {address} is not valid yet: is the clock of this machine right?"
            )
        }
        problem => format!("the certificate of {address} cannot be trusted: {problem}"),
    }
}

fn wrong_name(address: &Address, name: &str, shown: &Certificate) -> String {
    let names: Vec<&str> = shown
        .dns_names
        .iter()
        .chain(&shown.addresses)
        .map(String::as_str)
        .collect();
    match names.first() {
        Some(first) => format!(
            "the certificate of {address} is not for {name}, but for {}; use one of these names, or add --tls-server-name {first}",
            names.join(", ")
        ),
        None => format!("the certificate of {address} names no host; the server needs another one"),
    }
}

/// The certificates that an address presents, unverified.
async fn presented(address: &Address) -> Option<Chain> {
    let client = Tls::default().client(Verify::Nothing, HTTP_2).ok()?;
    let stream = address.open().await.ok()?;
    let stream = timeout(LOOK_WITHIN, client.connect(&address.host, stream))
        .await
        .ok()?
        .ok()?;
    Chain::new(stream.peer_certificates())
}

/// Whether TLS is spoken at an address.
async fn speaks_tls(address: &Address) -> bool {
    presented(address).await.is_some()
}

async fn speaks_plain(address: &Address) -> bool {
    let Ok(mut stream) = address.open().await else {
        return false;
    };
    greet(&mut stream).await.is_ok_and(|answered| answered)
}

/// Whether the other side speaks HTTP/2.
async fn greet(stream: &mut (impl Io + ?Sized)) -> io::Result<bool> {
    let talk = async {
        stream.write_all(GREETING).await?;
        stream.flush().await?;
        let mut head = [0; FRAME_HEAD];
        stream.read_exact(&mut head).await?;
        Ok(head[3] == SETTINGS)
    };
    timeout(LOOK_WITHIN, talk).await.unwrap_or(Ok(false))
}
