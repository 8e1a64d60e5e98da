//! Messages as JSON: proto3's canonical form, with Temporal's shorthand for payloads.

mod causes;
mod compact;
mod indent;
mod read;
mod recorded;
mod shorthand;
pub(crate) mod spelling;
mod tree;
mod write;

pub(crate) use read::{from_base64, read};
pub use recorded::UnknownNames;
pub(crate) use recorded::read_recorded;
pub(crate) use tree::elements;
pub(crate) use write::write;

#[cfg(test)]
mod tests;
