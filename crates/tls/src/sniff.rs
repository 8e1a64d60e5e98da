//! Protocol sniffing: the first bytes of a connection tell TLS from plaintext, and are replayed afterwards. A client
//! with the wrong protocol gets an error in its own.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use mainstay_base::sync::lock;
use mainstay_runtime::PrefixedStream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// The record type that starts a TLS connection. No other protocol of the server starts with this byte.
pub(crate) const HANDSHAKE: u8 = 0x16;
/// The response to plaintext HTTP/1 on a TLS port.
const USE_HTTPS: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\ncontent-length: 48\r\nconnection: close\r\n\r\n\
    This port speaks TLS. Use https:// in its place\n";
/// The response to TLS on a plaintext port: the fatal alert `protocol_version`.
const NO_TLS: &[u8] = &[0x15, 3, 1, 0, 2, 2, 70];
/// Lingering close for a rejected client. Closing earlier could reset the connection before it reads the error.
const LINGER: Duration = Duration::from_secs(1);
/// At most one log line per address in this interval.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// How many addresses the log throttle tracks. While it is full, further addresses are not logged.
const ADDRESSES_MAX: usize = 1_024;

/// Reads the first bytes of a connection, and returns a stream that replays them. They are empty if the peer closed.
pub(crate) async fn read_prefix<T: AsyncRead + Unpin>(
    mut stream: T,
) -> io::Result<PrefixedStream<T>> {
    let mut prefix = vec![0; 16];
    let length = stream.read(&mut prefix).await?;
    prefix.truncate(length);
    Ok(PrefixedStream::new(prefix, stream))
}

/// Rejects a TLS client on a plaintext port.
pub(crate) async fn refuse_tls<T: AsyncRead + AsyncWrite + Unpin>(
    stream: T,
    peer: SocketAddr,
) -> io::Error {
    let text = "speaks TLS, this port does not; SDKs turn TLS on when an API key is set";
    log_throttled(peer.ip(), text);
    close_with(stream, NO_TLS).await;
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// Rejects a plaintext client on a TLS port: logs advice if `peer` is known, answers if the client speaks HTTP/1, and
/// closes the connection. Returns the error for the caller.
pub(crate) async fn refuse_plain<T>(
    stream: PrefixedStream<T>,
    peer: Option<SocketAddr>,
) -> io::Error
where
    T: AsyncRead + AsyncWrite + Unpin,
{
    // HTTP/2 begins with `PRI`, and HTTP/1 with a method in capitals. Anything else is taken for a cluster node.
    let prefix = stream.first();
    let (text, response) = if prefix.starts_with(b"PRI") {
        (
            "speaks gRPC without TLS, but this port requires TLS; enable TLS in the client and give it the CA \
             certificate to trust",
            &b""[..],
        )
    } else if prefix.first().is_some_and(u8::is_ascii_uppercase) {
        (
            "speaks HTTP without TLS, but this port requires TLS; use https://",
            USE_HTTPS,
        )
    } else {
        (
            "speaks without TLS, but this port requires TLS; a node needs --certs-dir for it, or \
             --peer-tls=optional here",
            &b""[..],
        )
    };

    if let Some(peer) = peer {
        log_throttled(peer.ip(), text);
    }
    close_with(stream, response).await;
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// Sends a last response, then discards what the peer sends until it closes or [`LINGER`] has passed.
async fn close_with<T: AsyncRead + AsyncWrite + Unpin>(mut stream: T, response: &[u8]) {
    let linger = async {
        stream.write_all(response).await?;
        stream.shutdown().await?;
        let mut discarded = [0; 1024];
        while stream.read(&mut discarded).await? > 0 {}
        io::Result::Ok(())
    };
    // The connection is dropped whatever the outcome.
    let _ = timeout(LINGER, linger).await;
}

/// Logs a connection problem, at most once a minute per address.
pub(crate) fn log_throttled(peer: IpAddr, text: &str) {
    static LOGGED: Mutex<Vec<(IpAddr, Instant)>> = Mutex::new(Vec::new());

    {
        let mut logged = lock(&LOGGED);
        logged.retain(|(_, at)| at.elapsed() < LOG_INTERVAL);
        if logged.len() >= ADDRESSES_MAX || logged.iter().any(|(address, _)| *address == peer) {
            return;
        }
        logged.push((peer, Instant::now()));
    }

    tracing::warn!(component = "network", "{peer} {text}");
}
