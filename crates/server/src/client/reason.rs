//! Diagnoses a failed connection by probing the server step by step, since the libraries report little of what failed
//! below them.

use std::io;
use std::path::Path;
use std::time::Duration;

use mainstay_base::Certificate;
use mainstay_tls::expiry::Chain;
use mainstay_tls::{HTTP_2, Verify, rejection};
use rustls::{AlertDescription, CertificateError, Error as TlsError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::connect::Io;
use super::error::{Diagnosis, TrustedCa};
use super::profile::Tls;
use super::target::{Address, Secure, Target, Way};

/// The timeout of a probe's TLS handshake, and of its HTTP/2 greeting.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The connection preface of an HTTP/2 client, followed by an empty SETTINGS frame.
const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The type of the frame with which an HTTP/2 server responds.
const SETTINGS_FRAME: u8 = 4;
/// The size of a frame's header. The frame's type follows three bytes of length.
const FRAME_HEADER_BYTES: usize = 9;

impl Target {
    /// Whether the server uses TLS, whatever the flags say.
    pub async fn speaks_tls(&self) -> bool {
        match &self.way {
            Way::Socket(_) => false,
            Way::Network(address, _) => speaks_tls(address).await,
        }
    }

    /// Whether no process listens on the target's port or socket.
    pub async fn is_silent(&self) -> bool {
        match &self.way {
            Way::Socket(_) => self
                .dial()
                .await
                .is_err_and(|error| has_no_listener(&error)),
            Way::Network(address, _) => address
                .open()
                .await
                .is_err_and(|error| has_no_listener(&error)),
        }
    }

    /// Finds out why a connection has failed, by connecting again one layer at a time.
    pub(super) async fn diagnose(&self) -> Diagnosis {
        let (address, secure) = match &self.way {
            Way::Socket(directory) => return self.diagnose_socket(directory).await,
            Way::Network(address, secure) => (address, secure),
        };

        match address.open().await {
            Err(error) => diagnose_tcp(address, error),
            Ok(_) => match secure {
                Some(secure) => self.diagnose_tls(address, secure).await,
                None if speaks_tls(address).await => Diagnosis::TlsRequired {
                    address: address.to_string(),
                },
                None => Diagnosis::NotGrpc {
                    address: address.to_string(),
                },
            },
        }
    }

    async fn diagnose_socket(&self, directory: &Path) -> Diagnosis {
        let path = directory.join(super::socket::NAME);
        match self.dial().await {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                Diagnosis::SocketForbidden { path }
            }
            Err(error) if has_no_listener(&error) => Diagnosis::SocketNotListening { path },
            Err(source) => Diagnosis::SocketUnusable { path, source },
            // The socket accepts connections, so the server has closed the earlier one after checking the user.
            Ok(_) => Diagnosis::SocketUserDenied { path },
        }
    }

    /// Diagnoses a server that accepts TCP connections, for a client that uses TLS.
    async fn diagnose_tls(&self, server: &Address, secure: &Secure) -> Diagnosis {
        let address = server.to_string();

        // With TLS 1.3, the rejection of a client certificate arrives only after the handshake, so a greeting follows.
        let error = match self.dial().await {
            Ok(mut stream) => match greet(&mut stream).await {
                // The server speaks HTTP/2 over TLS now, so the earlier connection has merely broken.
                Ok(true) => return Diagnosis::ConnectionBroke { address },
                Ok(false) => return Diagnosis::NotGrpc { address },
                Err(error) => error,
            },
            Err(error) => error,
        };

        let tls_error = error
            .get_ref()
            .and_then(|inner| inner.downcast_ref::<TlsError>());
        if let Some(reason) = tls_error.and_then(rejection::explanation) {
            return Diagnosis::CertificateRejected {
                address,
                reason: reason.to_string(),
            };
        }

        match tls_error {
            Some(TlsError::InvalidCertificate(problem)) => {
                diagnose_certificate(server, &secure.settings, problem).await
            }
            Some(TlsError::AlertReceived(AlertDescription::CertificateRequired)) => {
                Diagnosis::ClientCertificateRequired { address }
            }
            _ if speaks_plain(server).await => Diagnosis::TlsNotOffered {
                address,
                has_key: self.authorization.is_some(),
            },
            Some(TlsError::AlertReceived(alert))
                if !secure.settings.client_cert_path.is_empty() =>
            {
                Diagnosis::ClientCertificateRejected {
                    address,
                    path: secure.settings.client_cert_path.clone(),
                    alert: *alert,
                }
            }
            _ => Diagnosis::TlsFailed {
                address,
                source: error,
            },
        }
    }
}

/// Whether a connection failed because no process listens on the port or the socket.
fn has_no_listener(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound
    )
}

fn diagnose_tcp(server: &Address, error: io::Error) -> Diagnosis {
    let address = server.to_string();
    match error.kind() {
        io::ErrorKind::ConnectionRefused => Diagnosis::NotListening { address },
        io::ErrorKind::TimedOut => Diagnosis::ConnectTimedOut { address },
        _ => Diagnosis::ConnectFailed {
            address,
            source: error,
        },
    }
}

/// Explains why the server's certificate failed verification. It fetches the chain again, for its names and dates.
async fn diagnose_certificate(
    server: &Address,
    tls: &Tls,
    problem: &CertificateError,
) -> Diagnosis {
    let address = server.to_string();
    let chain = presented(server).await;
    let leaf = chain
        .as_ref()
        .map(|chain| chain.leaf.subject.clone())
        .unwrap_or_default();

    match problem {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            Diagnosis::UnknownIssuer {
                address,
                trusted: trusted_ca(tls),
            }
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            let expected = if tls.server_name.is_empty() {
                &server.host
            } else {
                &tls.server_name
            };
            wrong_name(address, expected, leaf)
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            let expired_intermediate = chain
                .as_ref()
                .map(Chain::first_to_expire)
                .filter(|first| first.subject != leaf);
            match expired_intermediate {
                Some(issuer) => Diagnosis::IntermediateExpired {
                    address,
                    name: issuer.subject.common_name.clone(),
                    at: issuer.subject.not_after,
                },
                None => Diagnosis::CertificateExpired {
                    address,
                    at: leaf.not_after,
                },
            }
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            Diagnosis::CertificateNotYetValid { address }
        }
        problem => Diagnosis::CertificateUntrusted {
            address,
            problem: problem.clone(),
        },
    }
}

fn trusted_ca(tls: &Tls) -> TrustedCa {
    if !tls.server_ca_cert_path.is_empty() {
        TrustedCa::File(tls.server_ca_cert_path.clone())
    } else if !tls.server_ca_cert_data.is_empty() {
        TrustedCa::Inline
    } else {
        TrustedCa::System
    }
}

/// The diagnosis for a certificate that is not valid for the `expected` name.
fn wrong_name(address: String, expected: &str, leaf: Certificate) -> Diagnosis {
    let names: Vec<String> = leaf.dns_names.into_iter().chain(leaf.addresses).collect();
    match names.first().cloned() {
        Some(suggested) => Diagnosis::WrongName {
            address,
            expected: expected.to_owned(),
            names,
            suggested,
        },
        None => Diagnosis::NoHostName { address },
    }
}

/// Fetches the certificate chain that a server presents, without verifying it.
async fn presented(address: &Address) -> Option<Chain> {
    let client = Tls::default().client(Verify::Nothing, HTTP_2).ok()?;
    let stream = address.open().await.ok()?;
    let stream = timeout(PROBE_TIMEOUT, client.connect(&address.host, stream))
        .await
        .ok()?
        .ok()?;

    Chain::new(stream.peer_certificates())
}

/// Whether a TLS handshake with this address succeeds.
async fn speaks_tls(address: &Address) -> bool {
    presented(address).await.is_some()
}

/// Whether the server at this address speaks HTTP/2 without TLS.
async fn speaks_plain(address: &Address) -> bool {
    let Ok(mut stream) = address.open().await else {
        return false;
    };
    greet(&mut stream).await.is_ok_and(|is_http_2| is_http_2)
}

/// Sends the HTTP/2 preface, and returns whether the peer responds as an HTTP/2 server does in time.
async fn greet(stream: &mut (impl Io + ?Sized)) -> io::Result<bool> {
    let exchange = async {
        stream.write_all(GREETING).await?;
        stream.flush().await?;
        let mut header = [0; FRAME_HEADER_BYTES];

        stream.read_exact(&mut header).await?;
        Ok(header[3] == SETTINGS_FRAME)
    };

    timeout(PROBE_TIMEOUT, exchange).await.unwrap_or(Ok(false))
}
