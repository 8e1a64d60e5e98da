//! Percent-encodes the characters in the URLs of HTTP/1 requests that Go's server accepts and hyper refuses.
//!
//! curl and other clients send a URL as it was typed, and list filters are full of quotes and angle brackets:
//! `?query=WorkflowType="Order"`. hyper would answer 400 without a reason before any handler sees the request, so they
//! are escaped in the stream of bytes.
//!
//! No byte of a body may ever change. So the scanner follows a connection only while it is certain where requests
//! begin, and passes everything on unchanged after a chunked body, an odd `Content-Length`, or the preface of HTTP/2.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use percent_encoding::percent_encode_byte;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The characters that are escaped.
const REFUSED_BY_HYPER: &[u8] = b"\"<>`";
/// How many bytes at the start of a line are kept, which is enough for a whole `Content-Length` header.
const LINE_KEPT: usize = 64;

/// A connection whose request lines are escaped as they are read.
pub(crate) struct Escaping<S> {
    stream: S,
    scanner: RequestLineScanner,
    /// Escaped bytes that the reader has yet to get. They are at most three times those of one read.
    pending: Bytes,
}

impl<S> Escaping<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self {
            stream,
            scanner: RequestLineScanner::default(),
            pending: Bytes::new(),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Escaping<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.pending.is_empty() {
            let start = buffer.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
            let Some(escaped) = self.scanner.escape(&buffer.filled()[start..]) else {
                return Poll::Ready(Ok(()));
            };

            buffer.set_filled(start);
            self.pending = escaped.into();
        }

        let length = self.pending.len().min(buffer.remaining());
        buffer.put_slice(&self.pending.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Escaping<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// The part of a request that the next byte belongs to.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Position {
    #[default]
    RequestLine,
    Headers {
        content_length: Option<usize>,
    },
    Body {
        remaining: usize,
    },
    /// It is no longer certain where requests begin.
    Unknown,
}

/// Follows the requests of one connection, however its bytes are cut into reads.
#[derive(Default)]
pub struct RequestLineScanner {
    position: Position,
    /// The first bytes of the current line, in lower case.
    line: Vec<u8>,
}

impl RequestLineScanner {
    /// Takes the next bytes of the connection. Returns them escaped, or `None` if they need no change.
    pub fn escape(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut escaped: Option<Vec<u8>> = None;
        let mut done = 0;

        while done < bytes.len() {
            let is_request_line = self.position == Position::RequestLine;
            let length = self.advance(&bytes[done..]);
            let piece = &bytes[done..done + length];

            if is_request_line && piece.iter().any(|byte| REFUSED_BY_HYPER.contains(byte)) {
                let escaped = escaped.get_or_insert_with(|| bytes[..done].to_vec());
                for byte in piece {
                    if REFUSED_BY_HYPER.contains(byte) {
                        escaped.extend_from_slice(percent_encode_byte(*byte).as_bytes());
                    } else {
                        escaped.push(*byte);
                    }
                }
            } else if let Some(escaped) = &mut escaped {
                escaped.extend_from_slice(piece);
            }
            done += length;
        }

        escaped
    }

    /// Consumes bytes up to the end of the current line or body, and returns how many.
    fn advance(&mut self, bytes: &[u8]) -> usize {
        match self.position {
            Position::Unknown => bytes.len(),
            Position::Body { remaining } => {
                let length = remaining.min(bytes.len());
                self.position = before_body(remaining - length);
                length
            }
            Position::RequestLine | Position::Headers { .. } => {
                let line_feed = bytes.iter().position(|byte| *byte == b'\n');
                let length = line_feed.map_or(bytes.len(), |at| at + 1);

                let kept = bytes[..length].iter().take(LINE_KEPT - self.line.len());
                self.line.extend(kept.map(u8::to_ascii_lowercase));
                if line_feed.is_some() {
                    self.position = self.after_line();
                    self.line.clear();
                }
                length
            }
        }
    }

    /// The position after the current line, which is complete.
    fn after_line(&self) -> Position {
        let line = self.line.as_slice();
        let is_empty = matches!(line, b"\n" | b"\r\n");

        let Position::Headers { content_length } = self.position else {
            return if is_empty {
                Position::RequestLine
            } else if line.starts_with(b"pri ") {
                Position::Unknown
            } else {
                Position::Headers {
                    content_length: None,
                }
            };
        };

        if is_empty {
            return before_body(content_length.unwrap_or(0));
        }
        if line.starts_with(b"transfer-encoding") {
            return Position::Unknown;
        }
        let Some(value) = line.strip_prefix(b"content-length:") else {
            return self.position;
        };

        // A value without its line feed was cut off at `LINE_KEPT`.
        let length = value
            .strip_suffix(b"\n")
            .and_then(|digits| str::from_utf8(digits.trim_ascii()).ok()?.parse().ok());
        match (content_length, length) {
            (None, Some(_)) => Position::Headers {
                content_length: length,
            },
            _ => Position::Unknown,
        }
    }
}

/// The position at which so many bytes of a body are still to come.
fn before_body(remaining: usize) -> Position {
    match remaining {
        0 => Position::RequestLine,
        _ => Position::Body { remaining },
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    /// Reads `sent` through an `Escaping` in reads of every size, and expects `wanted` each time.
    async fn assert_read_as(sent: &str, wanted: &str) {
        for size in 1..=sent.len() {
            let mut connection = Escaping::new(sent.as_bytes());
            let mut buffer = vec![0; size];
            let mut read = Vec::new();
            while let length @ 1.. = connection.read(&mut buffer).await.unwrap() {
                read.extend_from_slice(&buffer[..length]);
            }
            assert_eq!(String::from_utf8(read).unwrap(), wanted, "{size}");
        }
    }

    #[tokio::test]
    async fn every_request_line_is_escaped_and_nothing_else() {
        let requests = |url: &str| {
            format!(
                "GET {url} HTTP/1.1\r\nIf-Match: \"a\"\r\n\r\n\r\n\
                 POST {url} HTTP/1.1\nCONTENT-length:  9 \n\n\r\nGET \"\r\n\
                 POST {url} HTTP/1.1\r\nContent-Length: 0\r\n\r\n\
                 GET {url} HTTP/1.1\r\n\r\n"
            )
        };
        assert_read_as(&requests("/`?a=\"<%22>"), &requests("/%60?a=%22%3C%22%3E")).await;
    }

    #[tokio::test]
    async fn nothing_changes_once_the_framing_is_in_doubt() {
        let padded = format!("POST / HTTP/1.1\r\nContent-Length: {:0>70}", 30);
        for head in [
            "PRI * HTTP/2.0\r\n\r\nSM",
            "POST / HTTP/1.1\r\nTransfer-Encoding: chunked",
            "POST / HTTP/1.1\r\nContent-Length: 0\r\nTransfer-Encoding: chunked",
            "POST / HTTP/1.1\r\nContent-Length: 30\r\nContent-Length: 0",
            "POST / HTTP/1.1\r\nContent-Length: 30, 30",
            &padded,
        ] {
            let sent = format!("{head}\r\n\r\nGET /?\" HTTP/1.1\r\n\r\n");
            assert_read_as(&sent, &sent).await;
        }
    }
}
