//! What is stored and sent: openraft's types as this crate uses them, and their bytes on disk and between nodes.

pub(crate) mod codec;
pub(crate) mod rpc;
pub(crate) mod supervised;
pub(crate) mod trace;
pub(crate) mod types;
