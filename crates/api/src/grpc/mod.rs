//! What all gRPC methods share. Only the encoding and decoding of a message depend on its type, and they are compiled here.

mod clients;
mod messages;

pub use clients::{StreamingCall, Transport, UnaryCall};
pub(crate) use clients::{client, server_streaming, unary};
pub(crate) use messages::codec;
pub use messages::{BytesCodec, Frame, HEADER_BYTES, RpcMessage};
