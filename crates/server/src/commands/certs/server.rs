//! Inspects the certificate that a running server presents, and whether a client would trust it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_tls::expiry::Chain;
use mainstay_tls::{
    CertificateInfo, Client, ClientOptions, HTTP_1, HTTP_2, Stream, Verify, is_without_tls,
};
use tokio::net::TcpStream;

use super::error::HandshakeError;
use super::files::{self, CA, PEER_CA};
use super::inspect::{Inspection, Kind};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects to HOST:PORT twice: to read its certificate, then to verify it against the CAs of this directory, or those
/// of the system if it has none.
pub fn inspect(
    address: &str,
    directory: &Path,
    now: Duration,
) -> Result<Inspection, HandshakeError> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let authorities = [CA, PEER_CA].map(|name| files::certificate(directory, name));
    let authorities: Vec<PathBuf> = authorities
        .into_iter()
        .filter(|path| path.exists())
        .collect();

    let (chain, trust) = TokioRuntime::new(1).block_on(async {
        let unverified = ClientOptions {
            verify: Verify::Nothing,
            ..ClientOptions::default()
        };
        let stream = handshake(address, host, unverified).await?;
        let Some(chain) = Chain::new(stream.peer_certificates()) else {
            return Err(HandshakeError::NoCertificate {
                address: address.to_owned(),
            });
        };
        Ok((chain, find_verifying_ca(address, host, &authorities).await))
    })?;

    let kind = if is_peer(&chain.leaf, &trust) {
        Kind::Peer
    } else {
        Kind::Node
    };
    let mut inspection = Inspection {
        at: address.to_owned(),
        kind,
        chain,
        signed_by: None,
        problems: Vec::new(),
        remarks: Vec::new(),
    };
    inspection.check_validity(now, directory);

    match trust {
        Ok(authority) => inspection.signed_by = authority,
        // A certificate that is not valid now fails the handshake too, and that problem is listed already.
        Err(_) if !inspection.problems.is_empty() => {}
        Err(error) => inspection.problems.push(error.to_string()),
    }
    Ok(inspection)
}

/// Whether this is a node's peer certificate: the CA of nodes verifies it, and it names a node.
fn is_peer(certificate: &CertificateInfo, trust: &Result<Option<PathBuf>, HandshakeError>) -> bool {
    let signed_by_peers =
        matches!(trust, Ok(Some(path)) if path.file_stem().is_some_and(|name| name == PEER_CA));
    signed_by_peers && certificate.subject.nodes().next().is_some()
}

/// Returns the first of the CA files that verifies the server, or the error of the first file if none does. Without
/// files, returns `None` if a CA of the system verifies it.
async fn find_verifying_ca(
    address: &str,
    host: &str,
    authorities: &[PathBuf],
) -> Result<Option<PathBuf>, HandshakeError> {
    let mut errors = Vec::new();
    for path in authorities {
        let options = ClientOptions {
            ca_file: Some(path.clone()),
            ..ClientOptions::default()
        };
        match handshake(address, host, options).await {
            Ok(_) => return Ok(Some(path.clone())),
            Err(error) => errors.push(error),
        }
    }

    match errors.into_iter().next() {
        Some(error) => Err(error),
        None => handshake(address, host, ClientOptions::default())
            .await
            .map(|_| None),
    }
}

/// Connects to `address` and completes a TLS handshake with `host` as the server name.
async fn handshake(
    address: &str,
    host: &str,
    mut options: ClientOptions,
) -> Result<Stream<TcpStream>, HandshakeError> {
    options.protocols = vec![HTTP_2, HTTP_1];
    let client = Client::new(&options).map_err(|reason| HandshakeError::Client { reason })?;

    let connecting = async {
        let stream =
            TcpStream::connect(address)
                .await
                .map_err(|source| HandshakeError::Connect {
                    address: address.to_owned(),
                    source,
                })?;

        client.connect(host, stream).await.map_err(|source| {
            let address = address.to_owned();
            if is_without_tls(&source) {
                HandshakeError::WithoutTls { address }
            } else if matches!(options.verify, Verify::Nothing) {
                HandshakeError::UnusableCertificate { address, source }
            } else {
                HandshakeError::Untrusted {
                    address,
                    ca_file: options.ca_file.clone(),
                    source,
                }
            }
        })
    };

    TokioRuntime::timeout(HANDSHAKE_TIMEOUT, connecting)
        .await
        .map_err(|_| HandshakeError::Timeout {
            address: address.to_owned(),
            timeout: HANDSHAKE_TIMEOUT,
        })?
}
