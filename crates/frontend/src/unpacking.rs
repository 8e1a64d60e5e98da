//! Small compressed requests, as most clients send them, are unpacked here.
//!
//! The gRPC library makes a decompressor for each message, with tens of kilobytes of memory. Here each thread keeps one, which is made for whole
//! messages and takes less than half of the time. What is large or odd is left to the library, which also has the words for what is wrong.

use std::cell::RefCell;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::Request;
use http_body_util::BodyExt;
use hyper::body::{Body as Frames, Frame};
use libdeflater::Decompressor;
use tonic::body::Body;

use crate::framing::one_message;

/// Messages up to this size, packed and unpacked.
const SMALL: usize = 16 << 10;

thread_local! {
    static DECOMPRESSOR: RefCell<Decompressor> = RefCell::new(Decompressor::new());
}

/// A body whose first frame was read before.
struct Begun {
    first: Option<Result<Frame<Bytes>, tonic::Status>>,
    rest: Body,
}

impl Frames for Begun {
    type Data = Bytes;
    type Error = tonic::Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, tonic::Status>>> {
        let this = self.get_mut();
        match this.first.take() {
            Some(first) => Poll::Ready(Some(first)),
            None => Pin::new(&mut this.rest).poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.rest.is_end_stream()
    }
}

/// The same request, with its message unpacked if it is small and comes in one piece.
pub(crate) fn unpack(request: Request<Body>) -> impl Future<Output = Request<Body>> {
    with_first_piece(request, |piece| unpacked(&piece).unwrap_or(piece))
}

/// The same request, with the first piece of its body read and changed.
pub(crate) async fn with_first_piece(request: Request<Body>, change: impl FnOnce(Bytes) -> Bytes) -> Request<Body> {
    let (head, mut rest) = request.into_parts();
    let first = rest.frame().await.map(|frame| {
        frame.map(|frame| match frame.into_data() {
            Ok(data) => Frame::data(change(data)),
            Err(trailers) => trailers,
        })
    });
    Request::from_parts(head, Body::new(Begun { first, rest }))
}

/// A message as it would have come without compression. None leaves it to the library.
fn unpacked(message: &[u8]) -> Option<Bytes> {
    let (is_packed, packed) = one_message(message)?;
    // A gzip member ends with the size of what is in it.
    let size = u32::from_le_bytes(*packed.last_chunk()?);
    if is_packed != 1 || packed.len().max(size as usize) > SMALL {
        return None;
    }
    let mut plain = vec![0; 5 + size as usize];
    let (head, content) = plain.split_at_mut(5);
    head[1..].copy_from_slice(&size.to_be_bytes());
    let read = DECOMPRESSOR.with_borrow_mut(|decompressor| decompressor.gzip_decompress(packed, content));
    (read == Ok(size as usize)).then(|| plain.into())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    fn framed(flag: u8, message: &[u8]) -> Vec<u8> {
        [&[flag], &(message.len() as u32).to_be_bytes()[..], message].concat()
    }

    fn packed(message: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(message).unwrap();
        framed(1, &encoder.finish().unwrap())
    }

    #[test]
    fn what_is_small_and_whole_is_unpacked() {
        for length in [0, 1, 300, SMALL] {
            let message: Vec<u8> = (0..length).map(|at| (at * at % 251) as u8).collect();
            assert_eq!(unpacked(&packed(&message)).unwrap(), framed(0, &message), "{length}");
        }
        assert_eq!(unpacked(&packed(&[7; SMALL + 1])), None);
        let good = packed(b"a request");
        assert_eq!(unpacked(&framed(0, b"a request that nobody compressed")), None);
        assert_eq!(unpacked(&[&good[..], &good].concat()), None, "the library counts messages");
        for end in 0..good.len() {
            assert_eq!(unpacked(&good[..end]), None, "{end}");
        }
        // When and where it was packed says nothing of the message.
        for at in (0..8).chain(15..good.len()) {
            let mut bad = good.clone();
            bad[at] ^= 0x55;
            assert_eq!(unpacked(&bad), None, "{at}");
        }
        assert!(unpacked(&good).is_some());
    }

    #[tokio::test]
    async fn a_request_in_pieces_stays_as_it_is() {
        let message = packed(b"a request");
        let pieces = message.chunks(7).map(|piece| Ok::<_, tonic::Status>(Frame::data(Bytes::copy_from_slice(piece))));
        let body = http_body_util::StreamBody::new(futures_util::stream::iter(pieces.collect::<Vec<_>>()));
        let read = unpack(Request::new(Body::new(body))).await.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(read, message);
        let body = Body::new(http_body_util::Full::new(Bytes::from(message)));
        let read = unpack(Request::new(body)).await.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(read, framed(0, b"a request"));
    }
}
