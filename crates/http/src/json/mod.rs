//! Messages as JSON: proto3's canonical form, with Temporal's shorthand for payloads.

mod causes;
mod compact;
mod indent;
mod read;
mod shorthand;
mod tree;
mod write;

pub(crate) use read::{from_base64, read};
pub(crate) use tree::elements;
pub(crate) use write::write;

#[cfg(test)]
mod tests;
