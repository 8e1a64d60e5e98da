//! The gRPC codec of typed streams: prost, behind the checks of [`decode_request`].

use std::marker::PhantomData;

use bytes::Buf;
use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder};
use tonic_prost::ProstEncoder;

use super::{NamedMessage, RequestError, decode_request};

/// Encodes `E` and decodes `D`.
#[derive(Debug)]
pub struct Codec<E, D>(PhantomData<(E, D)>);

impl<E, D> Default for Codec<E, D> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<E: Message + Send + 'static, D: NamedMessage + Send + 'static> tonic::codec::Codec
    for Codec<E, D>
{
    type Encode = E;
    type Decode = D;
    type Encoder = ProstEncoder<E>;
    type Decoder = Self;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(BufferSettings::default())
    }

    fn decoder(&mut self) -> Self {
        Self::default()
    }
}

impl<E, D: NamedMessage> Decoder for Codec<E, D> {
    type Item = D;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<D>, Status> {
        decode_request(buffer.copy_to_bytes(buffer.remaining()))
            .map(Some)
            .map_err(Status::from)
    }
}

impl From<RequestError> for Status {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Limit(violation) => Status::invalid_argument(violation.to_string()),
            // gRPC's specification prescribes INTERNAL for a message that cannot be parsed.
            RequestError::Malformed(error) => Status::internal(error.to_string()),
        }
    }
}
