//! Long-running work over many entities, which it finds by lists.

pub(crate) mod batches;
pub(crate) mod delete_namespace;
pub(crate) mod describe_batch;
pub(crate) mod drainage;
pub(crate) mod index_lists;
pub(crate) mod namespace_holds;
pub(crate) mod notice_backlog;
