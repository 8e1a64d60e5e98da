//! Generates Temporal's messages and clients from the proto files that `temporalio-protos` publishes.
//!
//! Payloads become `Bytes` (zero copy from the wire), maps become `BTreeMap` (equal messages encode to equal bytes, which
//! replication and digests rely on), and `History` stays a list of encoded events.

#[path = "build/schema.rs"]
mod schema;
#[path = "build/services.rs"]
mod services;
#[path = "build/temporal.rs"]
mod temporal;

use std::error::Error;

use prost::Message;
use prost_types::field_descriptor_proto::Type;
use prost_types::{DescriptorProto, FileDescriptorSet};
use protox::Compiler;

/// The folder of Mainstay's own proto files.
const OWN_PROTOS: &str = "../../proto";
/// The feature level of each stored field.
const FIELD_LEVELS: &str = "fields.txt";
const OWN_FILES: [&str; 18] = [
    "mainstay/log/v1/activity.proto",
    "mainstay/log/v1/command.proto",
    "mainstay/log/v1/migration.proto",
    "mainstay/log/v1/nexus.proto",
    "mainstay/record/v1/access.proto",
    "mainstay/record/v1/activity.proto",
    "mainstay/record/v1/batch.proto",
    "mainstay/record/v1/deployment.proto",
    "mainstay/record/v1/isolation.proto",
    "mainstay/record/v1/message.proto",
    "mainstay/record/v1/migration.proto",
    "mainstay/record/v1/nexus.proto",
    "mainstay/record/v1/permit.proto",
    "mainstay/record/v1/record.proto",
    "mainstay/record/v1/rule.proto",
    "mainstay/record/v1/schedule.proto",
    "mainstay/peer/v1/peer.proto",
    "mainstay/admin/v1/admin.proto",
];
/// Fields that are seldom set and would make every reply large to move.
const BOXED: [&str; 10] = [
    ".mainstay.record.v1.NamespaceRecord.migration",
    ".mainstay.record.v1.RunRecord.clock",
    ".mainstay.record.v1.RunRecord.notice",
    ".mainstay.record.v1.RunRecord.retention",
    ".mainstay.log.v1.Reply.eager_workflow_task",
    ".mainstay.log.v1.WorkflowTaskStarted.response",
    ".mainstay.log.v1.ActivityTaskStarted.response",
    ".temporal.api.workflowservice.v1.StartActivityExecutionResponse.eager_activity_task",
    ".temporal.api.workflowservice.v1.StartWorkflowExecutionResponse.eager_workflow_task",
    ".temporal.api.workflowservice.v1.RespondWorkflowTaskCompletedResponse.workflow_task",
];
/// The folders of `temporalio-protos` in which imports are looked up.
const TEMPORAL_INCLUDES: [&str; 4] = ["api_upstream", "testsrv_upstream", "grpc", ""];
/// The files of `temporalio-protos` that are compiled, with all that they import.
const ROOTS: [&str; 7] = [
    "temporal/api/workflowservice/v1/service.proto",
    "temporal/api/operatorservice/v1/service.proto",
    "temporal/api/testservice/v1/request_response.proto",
    "temporal/api/errordetails/v1/message.proto",
    "temporal/api/notificationservice/v1/request_response.proto",
    "google/rpc/status.proto",
    "health/v1/health.proto",
];

/// Compiles the proto files, and writes to `OUT_DIR` the messages and clients, the descriptors for gRPC reflection,
/// the `NamespaceRequest` implementations and the schema table of `wire`.
fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed={OWN_PROTOS}");
    println!("cargo:rerun-if-changed={FIELD_LEVELS}");
    // The manifest pins the version of Temporal's files.
    println!("cargo:rerun-if-changed=Cargo.toml");

    let temporal = temporal::proto_directory()?;
    let includes = TEMPORAL_INCLUDES
        .iter()
        .map(|folder| temporal.join(folder))
        .chain([OWN_PROTOS.into()]);
    let set = Compiler::new(includes)?
        .include_imports(true)
        .open_files(ROOTS.iter().chain(&OWN_FILES))?
        .file_descriptor_set();

    let out = std::env::var("OUT_DIR")?;
    std::fs::write(format!("{out}/reflection.bin"), set.encode_to_vec())?;
    std::fs::write(format!("{out}/addressed.rs"), addressed(&set))?;
    let levels = std::fs::read_to_string(FIELD_LEVELS)?;
    std::fs::write(format!("{out}/schema.rs"), schema::table(&set, &levels)?)?;

    let mut config = prost_build::Config::new();
    for field in BOXED {
        config.boxed(field);
    }
    config
        .enable_type_names()
        .service_generator(Box::new(services::Generator::default()))
        .bytes(["."])
        .btree_map(["."])
        .extern_path(".temporal.api.history.v1.History", "crate::RawHistory")
        .include_file("all.rs")
        .compile_fds(set)?;
    Ok(())
}

/// The source of an `impl NamespaceRequest` for each request of the public services.
fn addressed(set: &FileDescriptorSet) -> String {
    let packages = [
        "temporal.api.workflowservice.v1",
        "temporal.api.operatorservice.v1",
        "mainstay.admin.v1",
    ];
    let files = set
        .file
        .iter()
        .filter(|file| packages.contains(&file.package()));

    let mut text = String::new();
    for file in files {
        let module = format!("crate::pb::{}", file.package().replace('.', "::"));
        let requests = file
            .message_type
            .iter()
            .filter(|message| message.name().ends_with("Request"));

        for message in requests {
            let methods = address_methods(message);
            text += &format!(
                "impl crate::NamespaceRequest for {module}::{} {{\n{methods}}}\n",
                message.name()
            );
        }
    }
    text
}

/// The source of the methods that say which namespace and workflow a request is about, as far as it has fields for that.
fn address_methods(message: &DescriptorProto) -> String {
    let has_field = |name: &str, kind: Type| {
        message
            .field
            .iter()
            .any(|field| field.name() == name && field.r#type() == kind)
    };
    let mut methods = String::new();

    for field in ["namespace", "workflow_id"] {
        if has_field(field, Type::String) {
            methods += &format!("fn {field}(&self) -> &str {{ &self.{field} }}\n");
        }
    }
    if has_field("task_token", Type::Bytes) {
        methods += "fn task_token(&self) -> &[u8] { &self.task_token }\n";
    }

    // These two requests may name their namespace by its id.
    let named_by_id = [
        ("DescribeNamespaceRequest", "id"),
        ("DeleteNamespaceRequest", "namespace_id"),
    ];
    if let Some((_, field)) = named_by_id.iter().find(|(name, _)| message.name() == *name) {
        methods += &format!("fn namespace_id(&self) -> &str {{ &self.{field} }}\n");
    }

    // A request without a workflow id of its own may have one in a nested execution.
    let execution = ["workflow_execution", "execution"]
        .into_iter()
        .find(|field| has_field(field, Type::Message));
    if let Some(field) = execution.filter(|_| !has_field("workflow_id", Type::String)) {
        for part in ["workflow_id", "run_id"] {
            let read = format!(
                "self.{field}.as_ref().map_or(\"\", |execution| execution.{part}.as_str())"
            );
            methods += &format!("fn {part}(&self) -> &str {{ {read} }}\n");
        }
    }

    methods
}
