//! Which answers are worth compressing, on a server that is set to compress any. By default none is: with large payloads that takes a third
//! of the server's processor time, and clients apply their size limits to the decompressed answer anyway.
//!
//! Most clients send gzip, and take answers with it and without. For some hundred bytes a compressor costs both sides many times what the
//! bytes cost: it is made anew for each message, with hundreds of kilobytes of memory.

use mainstay_api::grpc::Frame;
use mainstay_base::Knob;
use tonic::Response;

/// Answers from this size on are compressed for clients that compress their requests.
const COMPRESSED_FROM_BYTES: Knob<usize> = Knob::new(
    "frontend: bytes of an answer that is compressed",
    16 << 10,
    &[256],
);

/// Wraps a message as a response, which is exempt from compression if the message is small.
pub(crate) fn answer(frame: Frame) -> Response<Frame> {
    let is_small = frame.message().len() < COMPRESSED_FROM_BYTES.get();
    let mut answer = Response::new(frame);
    if is_small {
        answer.disable_compression();
    }
    answer
}

#[cfg(test)]
mod tests {
    use mainstay_api::temporal::workflowservice::v1::GetSystemInfoResponse;
    use tonic::codec::SingleMessageCompressionOverride as Override;

    use super::*;

    #[test]
    fn small_answers_are_sent_as_they_are() {
        let answer = |length| {
            answer(Frame::of(&GetSystemInfoResponse {
                server_version: "x".repeat(length),
                ..Default::default()
            }))
        };
        assert_eq!(answer(100).extensions().get(), Some(&Override::Disable));
        assert_eq!(
            answer(COMPRESSED_FROM_BYTES.get())
                .extensions()
                .get::<Override>(),
            None
        );
    }
}
