//! Reads the one message of a unary call into a buffer of its size, and decompresses it.
//!
//! The gRPC library takes 8 KiB for each message, and makes a decompressor with tens of kilobytes more. Here each thread keeps one, which is made
//! for whole messages and takes less than half of the time. What is too large or odd is left to the library, which has the error texts for it.

use std::cell::RefCell;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use http::Request;
use http::request::Parts;
use http_body_util::{BodyExt, BodyStream, Full, StreamBody};
use hyper::body::Frame;
use libdeflater::Decompressor;
use mainstay_api::grpc::HEADER_BYTES;
use tonic::Status;
use tonic::body::Body;

use crate::call_memory::CallMemory;
use crate::framing::{declared_length, one_message};

/// The highest ratio of compression that deflate can reach.
const RATIO_MAX: usize = 1032;

/// The values of the flag with which a gRPC header begins.
const UNCOMPRESSED: u8 = 0;
const COMPRESSED: u8 = 1;

thread_local! {
    static DECOMPRESSOR: RefCell<Decompressor> = RefCell::new(Decompressor::new());
}

/// A request after its body was read.
pub(crate) enum ReceivedRequest {
    /// One uncompressed message, with its gRPC header.
    Whole(Parts, Bytes),
    /// Anything else, as it came. The gRPC library reads it again, and reports what is wrong.
    Odd(Request<Body>),
}

impl ReceivedRequest {
    pub(crate) fn into_request(self) -> Request<Body> {
        match self {
            Self::Whole(head, framed) => Request::from_parts(head, Body::new(Full::new(framed))),
            Self::Odd(request) => request,
        }
    }
}

/// Reads a body, but no further than one message of at most `size_max` bytes. A request for which `memory` has no
/// room ends in that error.
///
/// Returns `Whole` for exactly one message, which is decompressed. Anything else is put together again as `Odd`, for
/// the gRPC library to read and to report what is wrong.
pub(crate) async fn receive(
    request: Request<Body>,
    size_max: usize,
    mut memory: Option<&mut CallMemory<'_>>,
) -> ReceivedRequest {
    let (head, mut rest) = request.into_parts();
    let encoding = head.headers.get("grpc-encoding");
    let is_gzip = match encoding.map(http::HeaderValue::as_bytes) {
        Some(b"gzip") => true,
        Some(b"identity") | None => false,
        Some(_) => return ReceivedRequest::Odd(Request::from_parts(head, rest)),
    };

    // Even a single piece is copied, since it would keep all of the connection's buffer alive.
    let mut read = BytesMut::new();
    while let Some(frame) = rest.frame().await {
        let piece = match frame.map(Frame::into_data) {
            Ok(Ok(piece)) => piece,
            Ok(Err(trailers)) => {
                return ReceivedRequest::Odd(replayed(head, [data(read), Ok(trailers)], rest));
            }
            Err(error) => {
                return ReceivedRequest::Odd(replayed(head, [data(read), Err(error)], rest));
            }
        };

        // With the piece that completes the gRPC header, the buffer gets its final size.
        if read.len() < HEADER_BYTES
            && let Some(header) = header_of(&read, &piece)
            && let Some(length) = declared_length(&header)
            && length <= size_max
        {
            let is_compressed = header[0] == COMPRESSED;
            if let Some(memory) = &mut memory
                && let Err(refusal) = memory.reserve_request(length, is_compressed)
            {
                return refused(head, refusal, rest).await;
            }
            read.reserve(HEADER_BYTES + length - read.len());
        }
        read.extend_from_slice(&piece);

        if let Some(length) = declared_length(&read) {
            let has_surplus = read.len() > HEADER_BYTES + length;
            if length > size_max || has_surplus {
                return ReceivedRequest::Odd(replayed(head, [data(read)], rest));
            }
        }
    }

    let plain = match one_message(&read) {
        Some((UNCOMPRESSED, _)) => return ReceivedRequest::Whole(head, read.freeze()),
        Some((COMPRESSED, packed)) if is_gzip => {
            let size = gzip_content_size(packed).unwrap_or_default() as usize;
            if let Some(memory) = memory
                && let Err(refusal) = memory.reserve_decompressed(size.min(size_max)).await
            {
                return refused(head, refusal, Body::empty()).await;
            }
            decompressed(packed, size_max)
        }
        _ => None,
    };
    match plain {
        Some(plain) => ReceivedRequest::Whole(head, plain),
        None => ReceivedRequest::Odd(replayed(head, [data(read)], Body::empty())),
    }
}

/// The gRPC header of a body that begins with `read` and then `piece`, if the two are long enough.
fn header_of(read: &[u8], piece: &[u8]) -> Option<[u8; HEADER_BYTES]> {
    let mut bytes = read.iter().chain(piece);
    let mut header = [0; HEADER_BYTES];
    for byte in &mut header {
        *byte = *bytes.next()?;
    }
    Some(header)
}

/// The size that a gzip member declares for its content, in its last four bytes.
fn gzip_content_size(packed: &[u8]) -> Option<u32> {
    Some(u32::from_le_bytes(*packed.last_chunk()?))
}

/// A request whose body fails with `refusal`, which the gRPC library then sends as the status.
///
/// The rest of the real body is discarded first. A client whose stream is reset while it sends may report that instead
/// of the status.
async fn refused(head: Parts, refusal: Status, mut rest: Body) -> ReceivedRequest {
    while let Some(Ok(_)) = rest.frame().await {}
    ReceivedRequest::Odd(replayed(head, [Err(refusal)], Body::empty()))
}

/// The same request, with the first piece of its body read and changed.
pub(crate) async fn with_first_piece(
    request: Request<Body>,
    change: impl FnOnce(Bytes) -> Bytes,
) -> Request<Body> {
    let (head, mut rest) = request.into_parts();
    let first = rest.frame().await.map(|frame| {
        frame.map(|frame| match frame.into_data() {
            Ok(data) => Frame::data(change(data)),
            Err(trailers) => trailers,
        })
    });
    replayed(head, first, rest)
}

type Piece = Result<Frame<Bytes>, Status>;

fn data(read: BytesMut) -> Piece {
    Ok(Frame::data(read.freeze()))
}

/// Puts a request together again from the frames that were `read` of its body, and the `rest`.
fn replayed(
    head: Parts,
    read: impl IntoIterator<Item = Piece, IntoIter: Send + 'static>,
    rest: Body,
) -> Request<Body> {
    let frames = stream::iter(read).chain(BodyStream::new(rest));
    Request::from_parts(head, Body::new(StreamBody::new(frames)))
}

/// Decompresses a message, and puts the header of an uncompressed one before it. `None` if it is too large or invalid,
/// which leaves it to the gRPC library.
fn decompressed(packed: &[u8], size_max: usize) -> Option<Bytes> {
    // The declared size is the client's word, so it is checked before that much is allocated.
    let size = gzip_content_size(packed)?;
    let possible_size = packed.len().saturating_mul(RATIO_MAX);
    if size as usize > size_max.min(possible_size) {
        return None;
    }

    let mut plain = vec![0; HEADER_BYTES + size as usize];
    let (header, content) = plain.split_at_mut(HEADER_BYTES);
    header[1..].copy_from_slice(&size.to_be_bytes());

    let written =
        DECOMPRESSOR.with_borrow_mut(|decompressor| decompressor.gzip_decompress(packed, content));
    (written == Ok(size as usize)).then(|| plain.into())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;
    use futures_util::FutureExt;

    use super::*;

    const SIZE_MAX: usize = 40_000;

    fn framed(flag: u8, message: &[u8]) -> Vec<u8> {
        [&[flag], &(message.len() as u32).to_be_bytes()[..], message].concat()
    }

    fn packed(message: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(message).unwrap();
        framed(1, &encoder.finish().unwrap())
    }

    fn request(
        encoding: &str,
        pieces: impl futures_util::Stream<Item = Piece> + Send + 'static,
    ) -> Request<Body> {
        Request::builder()
            .header("grpc-encoding", encoding)
            .body(Body::new(StreamBody::new(pieces)))
            .unwrap()
    }

    fn pieces(body: &[u8], size: usize) -> impl futures_util::Stream<Item = Piece> + use<> {
        stream::iter(
            body.chunks(size)
                .map(|piece| data(piece.into()))
                .collect::<Vec<_>>(),
        )
    }

    /// The whole message. If there is none, the library must get the body as it was, however it was cut.
    fn whole(encoding: &str, body: &[u8]) -> Option<Bytes> {
        let [first, second] = [3, usize::MAX].map(|size| {
            match receive(request(encoding, pieces(body, size)), SIZE_MAX, None)
                .now_or_never()
                .unwrap()
            {
                ReceivedRequest::Whole(_, framed) => Some(framed),
                ReceivedRequest::Odd(left) => {
                    assert_eq!(
                        left.into_body()
                            .collect()
                            .now_or_never()
                            .unwrap()
                            .unwrap()
                            .to_bytes(),
                        body
                    );
                    None
                }
            }
        });
        assert_eq!(first, second);
        first
    }

    #[test]
    fn one_message_within_the_limit_is_read_and_decompressed() {
        for length in [0, 1, 300, SIZE_MAX] {
            let message: Vec<u8> = (0..length).map(|at| (at * at % 251) as u8).collect();
            assert_eq!(
                whole("gzip", &packed(&message)).unwrap(),
                framed(0, &message),
                "{length}"
            );
            for encoding in ["gzip", "identity"] {
                assert_eq!(
                    whole(encoding, &framed(0, &message)).unwrap(),
                    framed(0, &message),
                    "{length}"
                );
            }
        }
    }

    #[test]
    fn everything_else_is_left_to_the_library() {
        assert_eq!(whole("gzip", &packed(&[7; SIZE_MAX + 1])), None);
        assert_eq!(whole("gzip", &framed(0, &[7; SIZE_MAX + 1])), None);
        let good = packed(b"a request");
        assert_eq!(whole("identity", &good), None);
        assert_eq!(whole("snappy", &framed(0, b"a request")), None);
        assert_eq!(
            whole("gzip", &[&good[..], &good].concat()),
            None,
            "the library counts messages"
        );
        for end in 0..good.len() {
            assert_eq!(whole("gzip", &good[..end]), None, "{end}");
        }
        // When and where it was packed says nothing of the message.
        for at in (0..8).chain(15..good.len()) {
            let mut bad = good.clone();
            bad[at] ^= 0x55;
            assert_eq!(whole("gzip", &bad), None, "{at}");
        }
    }

    #[test]
    fn a_message_that_is_too_large_is_not_waited_for() {
        let header = &framed(0, &[7; SIZE_MAX + 1])[..HEADER_BYTES];
        let endless = request("gzip", pieces(header, 2).chain(stream::pending()));
        assert!(matches!(
            receive(endless, SIZE_MAX, None).now_or_never(),
            Some(ReceivedRequest::Odd(_))
        ));
    }

    #[test]
    fn a_stream_that_breaks_after_its_message_is_no_request() {
        let broken = pieces(&framed(0, b"a request"), 99)
            .chain(stream::iter([Err(Status::cancelled("reset"))]));
        let received = receive(request("gzip", broken), SIZE_MAX, None)
            .now_or_never()
            .unwrap();
        assert!(
            received
                .into_request()
                .into_body()
                .collect()
                .now_or_never()
                .unwrap()
                .is_err()
        );
    }
}
