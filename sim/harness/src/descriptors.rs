//! The methods and messages of the API, by reflection.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, MethodDescriptor};

const SERVICES: [&str; 3] = ["WorkflowService", "OperatorService", "AdminService"];

/// By name. The first use must be outside a run: it seeds hash maps, so that run would differ from its repetition.
pub static METHODS: LazyLock<BTreeMap<String, MethodDescriptor>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(mainstay_api::DESCRIPTOR_SET)
        .expect("the server's descriptors decode");
    let services = pool
        .services()
        .filter(|service| SERVICES.contains(&service.name()));
    let methods = services.flat_map(|service| service.methods().collect::<Vec<_>>());
    methods
        .map(|method| (method.name().to_owned(), method))
        .collect()
});
