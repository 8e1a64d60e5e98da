//! The framing of connections between nodes. Each frame has its length, a checksum and a version.
//!
//! | bytes | |
//! |---|---|
//! | 4 | length of what follows the first eight bytes |
//! | 4 | checksum of it: the lower half of its XXH3 |
//! | 1 | version of the frame's form, [`VERSION`] |
//! | 1 | kind |
//! | … | as the kind says; integers are big-endian |
//!
//! The node that connects sends a hello and gets a welcome or a refusal; after that it sends calls, cancels and pings, and
//! gets answers, refusals and pongs, in any order. A frame that is too long, damaged or unknown ends the connection.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mainstay_base::Knob;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadHalf, WriteHalf};
use xxhash_rust::xxh3::xxh3_64;

use super::Hello;

pub(crate) const VERSION: u8 = 1;
/// The largest frame. No message that this crate makes is as large.
pub(crate) const FRAME_BYTES_MAX: usize = 128 << 20;
const _: () = assert!(
    FRAME_BYTES_MAX <= u32::MAX as usize,
    "the length of a frame has four bytes"
);

/// A larger frame may take so long that the pings and heartbeats behind it are late, so its progress is reported.
pub(crate) const LARGE_FRAME_BYTES: Knob<usize> =
    Knob::new("peer: bytes of a large frame", 4 << 20, &[2_048]);
/// The largest frame from a node that was not admitted yet.
pub(crate) const GREETING_BYTES_MAX: Knob<usize> =
    Knob::new("peer: bytes of an untrusted frame", 64 << 10, &[1_024]);
/// The bytes of the length and the checksum, which the length does not count.
const PREFIX: usize = 8;
/// The size of the buffer for reading small frames.
const READ_BYTES: Knob<usize> = Knob::new("peer: bytes read at once", 64 << 10, &[64, 1_024]);

const HELLO: u8 = 0;
const WELCOME: u8 = 1;
const UNWELCOME: u8 = 2;
const CALL: u8 = 3;
const ANSWER: u8 = 4;
const REFUSAL: u8 = 5;
const PING: u8 = 6;
const PONG: u8 = 7;
const CANCEL: u8 = 8;

/// One frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Frame {
    /// Who connects, and to whom.
    Hello(Hello),
    /// The hello was accepted; by the node with this id.
    Welcome { node: u64 },
    /// The hello was refused.
    Unwelcome { reason: String },
    /// A call of a service.
    Call { id: u64, service: u16, body: Bytes },
    /// The answer to a call.
    Answer { id: u64, body: Bytes },
    /// The refusal of a call.
    Refusal { id: u64, reason: String },
    /// The caller no longer waits for the answer to a call.
    Cancel { id: u64 },
    /// Asks for a sign of life.
    Ping,
    /// The answer to a ping.
    Pong,
}

/// Appends a frame to a buffer.
pub(crate) fn encode(frame: &Frame, out: &mut BytesMut) {
    // The length and the checksum are filled in at the end.
    let start = out.len();
    out.put_u64(0);
    out.put_u8(VERSION);

    match frame {
        Frame::Hello(hello) => {
            out.put_u8(HELLO);
            out.put_u64(hello.from);
            out.put_u64(hello.to);
            out.put_u64(hello.incarnation);
            out.put_slice(hello.cluster.as_bytes());
        }
        Frame::Welcome { node } => {
            out.put_u8(WELCOME);
            out.put_u64(*node);
        }
        Frame::Unwelcome { reason } => {
            out.put_u8(UNWELCOME);
            out.put_slice(reason.as_bytes());
        }
        Frame::Call { id, service, body } => {
            out.put_u8(CALL);
            out.put_u64(*id);
            out.put_u16(*service);
            out.put_slice(body);
        }
        Frame::Answer { id, body } => {
            out.put_u8(ANSWER);
            out.put_u64(*id);
            out.put_slice(body);
        }
        Frame::Refusal { id, reason } => {
            out.put_u8(REFUSAL);
            out.put_u64(*id);
            out.put_slice(reason.as_bytes());
        }
        Frame::Cancel { id } => {
            out.put_u8(CANCEL);
            out.put_u64(*id);
        }
        Frame::Ping => out.put_u8(PING),
        Frame::Pong => out.put_u8(PONG),
    }

    let payload = &out[start + PREFIX..];
    debug_assert!(
        payload.len() <= FRAME_BYTES_MAX,
        "the other side would end the connection, and the next one again"
    );
    let length = payload.len() as u32;
    let checksum = xxh3_64(payload) as u32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
    out[start + 4..start + PREFIX].copy_from_slice(&checksum.to_be_bytes());
}

fn bad(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

/// Fails unless so many bytes are left. The getters of `Buf` would panic.
fn need(rest: &Bytes, bytes: usize) -> io::Result<()> {
    if rest.len() < bytes {
        Err(bad("a frame is too short"))
    } else {
        Ok(())
    }
}

fn text(rest: Bytes) -> String {
    String::from_utf8_lossy(&rest).into_owned()
}

/// Decodes a frame without its length and its checksum.
fn decode(mut rest: Bytes) -> io::Result<Frame> {
    need(&rest, 2)?;
    let version = rest.get_u8();
    let kind = rest.get_u8();
    if version != VERSION {
        return Err(bad(format!(
            "expected a frame of version {VERSION}, got {version}"
        )));
    }

    match kind {
        HELLO => {
            need(&rest, 24)?;
            Ok(Frame::Hello(Hello {
                from: rest.get_u64(),
                to: rest.get_u64(),
                incarnation: rest.get_u64(),
                cluster: text(rest),
            }))
        }
        WELCOME => {
            need(&rest, 8)?;
            Ok(Frame::Welcome {
                node: rest.get_u64(),
            })
        }
        UNWELCOME => Ok(Frame::Unwelcome { reason: text(rest) }),
        CALL => {
            need(&rest, 10)?;
            Ok(Frame::Call {
                id: rest.get_u64(),
                service: rest.get_u16(),
                body: rest,
            })
        }
        ANSWER => {
            need(&rest, 8)?;
            Ok(Frame::Answer {
                id: rest.get_u64(),
                body: rest,
            })
        }
        REFUSAL => {
            need(&rest, 8)?;
            Ok(Frame::Refusal {
                id: rest.get_u64(),
                reason: text(rest),
            })
        }
        CANCEL => {
            need(&rest, 8)?;
            Ok(Frame::Cancel { id: rest.get_u64() })
        }
        PING => Ok(Frame::Ping),
        PONG => Ok(Frame::Pong),
        other => Err(bad(format!("a frame of unknown kind {other}"))),
    }
}

/// Takes the first frame off the buffer. None if it has not arrived whole; the buffer then has room for it, once its length is known.
fn take(read: &mut BytesMut, limit: usize) -> io::Result<Option<Frame>> {
    let Some((prefix, _)) = read.split_first_chunk::<PREFIX>() else {
        return Ok(None);
    };
    let length = u32::from_be_bytes([prefix[0], prefix[1], prefix[2], prefix[3]]) as usize;
    let checksum = u32::from_be_bytes([prefix[4], prefix[5], prefix[6], prefix[7]]);

    // The length is checked before any memory is reserved for it.
    if length > limit {
        return Err(bad(format!(
            "a frame must be at most {limit} bytes, got {length}"
        )));
    }
    if read.len() < PREFIX + length {
        read.reserve(PREFIX + length - read.len());
        return Ok(None);
    }

    let payload = read.split_to(PREFIX + length).freeze().slice(PREFIX..);
    if length > READ_BYTES.get() {
        // Otherwise later frames, and the idle connection, would keep the large buffer.
        *read = BytesMut::from(&read[..]);
    }

    if xxh3_64(&payload) as u32 != checksum {
        return Err(bad("a frame with a wrong checksum"));
    }
    decode(payload).map(Some)
}

/// Reads frames off a stream.
pub(crate) struct FrameReader<S> {
    stream: S,
    limit: usize,
    read: BytesMut,
}

impl<S: AsyncRead + Unpin> FrameReader<S> {
    /// Creates a reader that takes only small frames, until [`Self::trust`] is called.
    pub fn new(stream: S) -> Self {
        Self {
            stream,
            limit: GREETING_BYTES_MAX.get(),
            read: BytesMut::new(),
        }
    }

    /// Allows frames of any valid size, once the other side is known as a node of the cluster.
    pub fn trust(&mut self) {
        self.limit = FRAME_BYTES_MAX;
    }

    /// Reads the next frame. The end of the stream is an error.
    pub async fn next(&mut self) -> io::Result<Frame> {
        self.next_with_progress(|| {}).await
    }

    /// As [`Self::next`], and calls `progress` whenever a part of a large frame has arrived.
    pub async fn next_with_progress(&mut self, mut progress: impl FnMut()) -> io::Result<Frame> {
        loop {
            if let Some(frame) = take(&mut self.read, self.limit)? {
                return Ok(frame);
            }

            let is_large = self.read.first_chunk().is_some_and(|length| {
                u32::from_be_bytes(*length) as usize > LARGE_FRAME_BYTES.get()
            });
            if is_large {
                progress();
            }

            // A frame whose length is known has its room. More would double its buffer.
            if self.read.len() < PREFIX && self.read.capacity() < READ_BYTES.get() / 4 {
                self.read.reserve(READ_BYTES.get());
            }
            if self.stream.read_buf(&mut self.read).await? == 0 {
                return Err(io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    "the other side closed the connection",
                ));
            }
        }
    }
}

impl<S: AsyncRead + AsyncWrite> FrameReader<S> {
    /// Splits the stream into its two directions. What was read already stays with the reader.
    pub fn split(self) -> (FrameReader<ReadHalf<S>>, WriteHalf<S>) {
        let (stream, writer) = tokio::io::split(self.stream);
        let reader = FrameReader {
            stream,
            limit: self.limit,
            read: self.read,
        };

        (reader, writer)
    }

    pub fn stream(&mut self) -> &mut S {
        &mut self.stream
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn frames() -> impl Strategy<Value = Frame> {
        let body = proptest::collection::vec(any::<u8>(), 0..300).prop_map(Bytes::from);
        let hello = (any::<u64>(), any::<u64>(), any::<u64>(), "\\PC{0,20}");
        prop_oneof![
            hello.prop_map(|(from, to, incarnation, cluster)| Frame::Hello(Hello {
                from,
                to,
                incarnation,
                cluster
            })),
            any::<u64>().prop_map(|node| Frame::Welcome { node }),
            "\\PC{0,20}".prop_map(|reason| Frame::Unwelcome { reason }),
            (any::<u64>(), any::<u16>(), body.clone())
                .prop_map(|(id, service, body)| Frame::Call { id, service, body }),
            (any::<u64>(), body).prop_map(|(id, body)| Frame::Answer { id, body }),
            (any::<u64>(), "\\PC{0,20}").prop_map(|(id, reason)| Frame::Refusal { id, reason }),
            any::<u64>().prop_map(|id| Frame::Cancel { id }),
            Just(Frame::Ping),
            Just(Frame::Pong),
        ]
    }

    proptest! {
        #[test]
        fn frames_come_back_however_they_are_cut(sent in proptest::collection::vec(frames(), 1..6), cut in 1..50_usize) {
            let mut wire = BytesMut::new();
            sent.iter().for_each(|frame| encode(frame, &mut wire));
            let (mut read, mut found) = (BytesMut::new(), Vec::new());
            for piece in wire.chunks(cut) {
                read.extend_from_slice(piece);
                while let Some(frame) = take(&mut read, FRAME_BYTES_MAX).expect("is whole") {
                    found.push(frame);
                }
            }
            prop_assert_eq!(found, sent);
            prop_assert!(read.is_empty());
        }

        #[test]
        fn a_damaged_frame_is_refused(frame in frames(), at in any::<prop::sample::Index>(), bit in 0..8_u8) {
            let mut wire = BytesMut::new();
            encode(&frame, &mut wire);
            let at = at.index(wire.len());
            wire[at] ^= 1 << bit;
            // A damaged length may only make it wait for more.
            prop_assert!(!matches!(take(&mut wire, FRAME_BYTES_MAX), Ok(Some(_))));
        }
    }
}
