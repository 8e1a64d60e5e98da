//! Requests and responses as bytes.

use bytes::{Buf, BufMut, Bytes};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use crate::wire::RequestError;

/// The length of gRPC's header before each message: one byte that says whether it is compressed, and four for its length.
pub const HEADER_BYTES: usize = 5;

/// The request or the response of a method.
pub trait RpcMessage: prost::Message + 'static {
    /// Decodes the message with the checks of [`crate::wire::decode_request`].
    ///
    /// # Errors
    /// If it is malformed, or a request that exceeds a limit.
    fn from_bytes(bytes: Bytes) -> Result<Self, RequestError>
    where
        Self: Sized;

    /// Appends the encoded message.
    fn write_to(&self, buffer: &mut Vec<u8>);
}

/// Implements [`RpcMessage`] for a message. A blanket implementation would be compiled again in each crate that uses it.
macro_rules! codec {
    ($message:ty) => {
        impl $crate::grpc::RpcMessage for $message {
            fn from_bytes(bytes: ::bytes::Bytes) -> Result<Self, $crate::wire::RequestError> {
                $crate::wire::decode_request(bytes)
            }

            fn write_to(&self, buffer: &mut Vec<u8>) {
                ::prost::Message::encode_raw(self, buffer);
            }
        }
    };
}
pub(crate) use codec;

/// An encoded message behind room for its gRPC header, in one buffer of the right size.
#[derive(Debug)]
pub struct Frame(Vec<u8>);

impl Frame {
    /// Encodes a message.
    #[must_use]
    pub fn of(message: &dyn RpcMessage) -> Self {
        let mut frame = Self::with_capacity(message.encoded_len());
        message.write_to(&mut frame.0);
        frame
    }

    /// Copies a message that is encoded already.
    #[must_use]
    pub fn of_encoded(message: &[u8]) -> Self {
        let mut frame = Self::with_capacity(message.len());
        frame.0.extend_from_slice(message);
        frame
    }

    /// A frame with a zeroed header, and capacity for a message of this length.
    fn with_capacity(length: usize) -> Self {
        let mut buffer = Vec::with_capacity(HEADER_BYTES + length);
        buffer.extend_from_slice(&[0; HEADER_BYTES]);
        Self(buffer)
    }

    /// The message without a header.
    #[must_use]
    pub fn message(&self) -> &[u8] {
        &self.0[HEADER_BYTES..]
    }

    /// The message with its header, uncompressed.
    ///
    /// # Errors
    /// If the header cannot hold its length.
    pub fn into_bytes(mut self) -> Result<Bytes, Status> {
        let length = u32::try_from(self.message().len());
        let length = length
            .map_err(|_| Status::resource_exhausted("a gRPC message must be smaller than 4 GiB"))?;

        self.0[1..HEADER_BYTES].copy_from_slice(&length.to_be_bytes());
        Ok(self.0.into())
    }
}

/// Passes encoded messages through tonic, so that its code is instantiated once for all methods.
#[derive(Clone, Copy, Debug)]
pub struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Frame;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for BytesCodec {
    type Item = Frame;
    type Error = Status;

    fn encode(&mut self, frame: Frame, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(frame.message());
        Ok(())
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
