//! Inspects the certificate that a running server presents, and whether a client would trust it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_tls::expiry::Chain;
use mainstay_tls::{
    CertificateInfo, Client, ClientOptions, HTTP_1, HTTP_2, Stream, Verify, is_without_tls,
    rejection,
};
use tokio::net::TcpStream;

use super::files::{self, CA, PEER_CA};
use super::inspect::{Inspection, Kind};
use crate::Failure;

const WITHIN: Duration = Duration::from_secs(10);

/// Connects to HOST:PORT twice: to read its certificate, then to verify it against the CAs of this directory, or those
/// of the system if it has none.
pub fn inspect(address: &str, directory: &Path, now: Duration) -> Result<Inspection, Failure> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let authorities = [CA, PEER_CA].map(|name| files::certificate(directory, name));
    let authorities: Vec<PathBuf> = authorities
        .into_iter()
        .filter(|path| path.exists())
        .collect();
    let (chain, trusted) = TokioRuntime::new(1).block_on(async {
        let stream = handshake(
            address,
            host,
            ClientOptions {
                verify: Verify::Nothing,
                ..ClientOptions::default()
            },
        )
        .await?;
        let chain = Chain::new(stream.peer_certificates());
        let chain = chain.ok_or_else(|| format!("{address} presents no certificate"))?;
        Ok::<_, Failure>((chain, trusted(address, host, &authorities).await))
    })?;
    let kind = if is_peer(&chain.leaf, &trusted) {
        Kind::Peer
    } else {
        Kind::Node
    };
    let at = address.to_owned();
    let mut inspection = Inspection {
        at,
        kind,
        chain,
        signed_by: None,
        problems: Vec::new(),
        remarks: Vec::new(),
    };
    inspection.dates(now, directory);
    match trusted {
        Ok(authority) => inspection.signed_by = authority,
        // What is wrong with the dates is said already.
        Err(_) if !inspection.problems.is_empty() => {}
        Err(problem) => inspection.problems.push(problem),
    }
    Ok(inspection)
}

fn is_peer(certificate: &CertificateInfo, trusted: &Result<Option<PathBuf>, Failure>) -> bool {
    let signed_by_peers =
        matches!(trusted, Ok(Some(path)) if path.file_stem().is_some_and(|name| name == PEER_CA));
    signed_by_peers && certificate.subject.nodes().next().is_some()
}

/// The file of the CA that verifies the server; none if a system CA does.
async fn trusted(
    address: &str,
    host: &str,
    authorities: &[PathBuf],
) -> Result<Option<PathBuf>, Failure> {
    let mut refused = Vec::new();
    for path in authorities {
        let options = ClientOptions {
            ca_file: Some(path.clone()),
            ..ClientOptions::default()
        };
        match handshake(address, host, options).await {
            Ok(_) => return Ok(Some(path.clone())),
            Err(reason) => refused.push(reason),
        }
    }
    match refused.into_iter().next() {
        Some(reason) => Err(reason),
        None => handshake(address, host, ClientOptions::default())
            .await
            .map(|_| None),
    }
}

async fn handshake(
    address: &str,
    host: &str,
    mut options: ClientOptions,
) -> Result<Stream<TcpStream>, Failure> {
    options.protocols = vec![HTTP_2, HTTP_1];
    let ca = options
        .ca_file
        .as_ref()
        .map_or("the system's CAs".to_owned(), |path| {
            format!("the CA in {}", path.display())
        });
    let client = Client::new(&options)?;
    let connected = async {
        let plain = TcpStream::connect(address).await;
        let plain = plain.map_err(|error| format!("nothing answers at {address}: {error}"))?;
        client
            .connect(host, plain)
            .await
            .map_err(|error| match options.verify {
                _ if is_without_tls(&error) => {
                    format!("{address} responds, but does not use TLS: it has no certificate")
                }
                Verify::Nothing => format!(
                    "{address} presents no usable certificate: {}",
                    rejection::of_handshake(&error)
                ),
                _ => format!(
                    "a client that trusts {ca} rejects {address}: {}",
                    rejection::of_handshake(&error)
                ),
            })
    };
    let late = || format!("{address} does not answer within {} s", WITHIN.as_secs());
    TokioRuntime::timeout(WITHIN, connected)
        .await
        .map_err(|_| late())?
}
