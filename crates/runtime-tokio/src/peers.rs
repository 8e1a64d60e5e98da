//! Outgoing connections to other nodes, with mTLS. Certificates are set once for the process, and again when their
//! files are replaced.

use std::io;
use std::net::SocketAddr;
use std::sync::{PoisonError, RwLock};

use mainstay_tls::Client;
use tokio::net::TcpStream;

use crate::net::Stream;

static IDENTITY: RwLock<Option<PeerIdentity>> = RwLock::new(None);

/// How this process authenticates to other nodes.
#[derive(Clone)]
pub struct PeerIdentity {
    /// Has this node's certificate and the nodes' CA. It does not verify host names: the caller knows which node it
    /// means.
    pub client: Client,
    /// Whether to fall back to plaintext for nodes without TLS.
    pub allows_plaintext: bool,
}

/// From now on, connections to other nodes use mTLS with this identity.
pub fn set_peer_identity(identity: PeerIdentity) {
    *IDENTITY.write().unwrap_or_else(PoisonError::into_inner) = Some(identity);
}

/// Connects to another node: with mTLS if the process has a [`PeerIdentity`], and otherwise in plaintext.
pub(crate) async fn connect(address: SocketAddr) -> io::Result<Stream> {
    let identity = IDENTITY
        .read()
        .unwrap_or_else(PoisonError::into_inner)
        .clone();
    let Some(identity) = identity else {
        return Ok(Stream::new(dial(address).await?.into()));
    };

    let host = address.ip().to_string();
    match identity.client.connect(&host, dial(address).await?).await {
        Ok(stream) => Ok(Stream::new(stream)),
        // The failed handshake has used up the first connection.
        Err(error) if identity.allows_plaintext && mainstay_tls::is_without_tls(&error) => {
            Ok(Stream::new(dial(address).await?.into()))
        }
        Err(error) => Err(error),
    }
}

/// Opens a TCP connection without Nagle's delay.
async fn dial(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    Ok(socket)
}
