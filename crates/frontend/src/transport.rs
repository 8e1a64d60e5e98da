//! The first bytes of a connection: HTTP/2's preface, or a client that speaks something else and should be told.

use std::io;

use mainstay_runtime::PrefixedStream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const REFUSAL: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\ncontent-length: 39\r\nconnection: close\r\n\r\n\
    This port speaks gRPC over HTTP/2 only\n";

/// Reads until the client has sent the whole of HTTP/2's preface, or something else, or has closed the connection. Returns a
/// stream that begins with those bytes again.
///
/// # Errors
/// If the stream fails.
pub async fn read_preface<T: AsyncRead + Unpin>(mut stream: T) -> io::Result<PrefixedStream<T>> {
    let mut first = vec![0; PREFACE.len()];
    let mut length = 0;

    while length < PREFACE.len() && PREFACE.starts_with(&first[..length]) {
        match stream.read(&mut first[length..]).await? {
            0 => break,
            read => length += read,
        }
    }

    first.truncate(length);
    Ok(PrefixedStream::new(first, stream))
}

/// Reads HTTP/2's preface, and returns a stream that begins with it again. Returns `None` if the client closes the
/// connection first, or speaks another protocol; then it gets an HTTP/1.1 error.
pub(crate) async fn expect_http2<T>(stream: T) -> io::Result<Option<PrefixedStream<T>>>
where
    T: AsyncRead + AsyncWrite + Unpin,
{
    let mut stream = read_preface(stream).await?;
    if stream.first() == PREFACE {
        return Ok(Some(stream));
    }

    let speaks_another_protocol = !PREFACE.starts_with(stream.first());
    if speaks_another_protocol {
        stream.write_all(REFUSAL).await?;
        stream.shutdown().await?;
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_preface_is_given_again_and_another_protocol_is_told() {
        let (mut client, server) = tokio::io::duplex(256);
        client.write_all(PREFACE).await.unwrap();
        client.write_all(b"more").await.unwrap();
        let mut replayed = expect_http2(server).await.unwrap().unwrap();
        let mut read = [0; 28];
        replayed.read_exact(&mut read).await.unwrap();
        assert_eq!(&read[..24], PREFACE);
        assert_eq!(&read[24..], b"more");

        let (mut client, server) = tokio::io::duplex(1024);
        client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        assert!(expect_http2(server).await.unwrap().is_none());
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        assert!(head.starts_with("HTTP/1.1 400"));
        assert!(
            head.contains(&format!("content-length: {}", body.len())),
            "{answer}"
        );
    }
}
