//! Temporal's public API as Rust types: messages, a client of every service, error details.
//!
//! Everything is generated from the proto files of `temporalio-protos`. This crate knows the wire; of what a message
//! means it knows only the table of [`operations`].

mod addressed;
mod archive;
pub mod close_rules;
pub mod command_gate;
mod departure;
pub mod grpc;
mod limits;
pub mod migration;
mod names;
pub mod operations;
mod raw_history;
mod split;
pub mod time;
pub mod wire;

pub use addressed::NamespaceRequest;
pub use names::camel;
pub use raw_history::RawHistory;

/// The generated modules, laid out as the proto packages are.
#[allow(clippy::all, rustdoc::all, missing_docs)]
pub mod pb {
    include!(concat!(env!("OUT_DIR"), "/all.rs"));
}

pub use pb::mainstay::admin::v1 as admin;
pub use pb::mainstay::log::v1 as log;
pub use pb::mainstay::peer::v1 as peer;
pub use pb::mainstay::record::v1 as record;
pub use pb::temporal::api as temporal;

/// The key under which a search attribute's metadata has its registered type, if the client has given another one as `type`.
pub const INDEXED_TYPE: &str = "mainstayIndexedType";

/// A call with this header finds only runs that the cluster holds. The requests to describe a run and to read it backwards have no
/// field `skip_archival`.
pub const SKIP_ARCHIVAL_HEADER: &str = "mainstay-skip-archival";

/// The encoded `FileDescriptorSet` of everything served, for gRPC reflection and for tables made from descriptors.
pub const DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/reflection.bin"));

#[cfg(test)]
mod tests {
    use prost::Message;
    use prost_types::FileDescriptorSet;

    /// RPC names of one service, in the descriptor's order.
    fn methods(service: &str) -> Vec<String> {
        let set =
            FileDescriptorSet::decode(super::DESCRIPTOR_SET).expect("own descriptor set decodes");
        let services = set.file.iter().flat_map(|f| &f.service);
        let found = services
            .filter(|s| s.name() == service)
            .flat_map(|s| &s.method);
        found.map(|m| m.name().to_string()).collect()
    }

    #[test]
    fn every_rpc_of_both_services_is_generated() {
        assert_eq!(methods("WorkflowService").len(), 123);
        assert_eq!(methods("OperatorService").len(), 15);
        assert_eq!(methods("Health").len(), 2);
    }
}
