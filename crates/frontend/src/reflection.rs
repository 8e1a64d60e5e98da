//! gRPC reflection, both versions: tools learn the server's services and messages from it.
//!
//! Answered from the encoded descriptors that the `api` crate was generated from. A file is sent with everything that it imports, as
//! grpc-go does, so that a client needs one question. The index is made at the first question, since few servers are ever asked.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use prost::Message;
use prost_types::{DescriptorProto, FileDescriptorProto, FileDescriptorSet};
use tonic::codegen::tokio_stream::Stream;
use tonic::{Code, Request, Response, Status, Streaming};
use tonic_reflection::pb;

/// The services that are listed.
const SERVICES: [&str; 6] = [
    "grpc.health.v1.Health",
    "grpc.reflection.v1.ServerReflection",
    "grpc.reflection.v1alpha.ServerReflection",
    "mainstay.admin.v1.AdminService",
    "temporal.api.operatorservice.v1.OperatorService",
    "temporal.api.workflowservice.v1.WorkflowService",
];

/// The reflection service. Clones share the index.
#[derive(Clone, Default)]
pub(crate) struct Reflection(Arc<OnceLock<Index>>);

/// The descriptors of all proto files, indexed for each kind of lookup.
#[derive(Default)]
struct Index {
    /// By file name.
    files: BTreeMap<String, File>,
    /// The name of the file that defines each symbol, by the symbol's full name.
    symbols: BTreeMap<String, String>,
    /// The name of the file that defines each extension, by the extended message and the field number.
    extensions: BTreeMap<(String, i32), String>,
}

struct File {
    encoded: Vec<u8>,
    imports: Vec<String>,
}

/// A request, in either version of the protocol.
enum Lookup {
    File(String),
    Symbol(String),
    Extension(String, i32),
    ExtensionNumbers(String),
    Services,
    Nothing,
}

/// The answer to a [`Lookup`].
enum LookupResult {
    Files(Vec<Vec<u8>>),
    Numbers(String, Vec<i32>),
    Services,
    Missing(String),
}

impl Index {
    fn new() -> Self {
        let mut index = Self::default();
        let sets = [
            mainstay_api::DESCRIPTOR_SET,
            pb::v1::FILE_DESCRIPTOR_SET,
            pb::v1alpha::FILE_DESCRIPTOR_SET,
        ];
        for set in sets {
            // The sets are compiled into this binary, and a test checks that they decode.
            for file in FileDescriptorSet::decode(set).unwrap_or_default().file {
                index.add(&file);
            }
        }
        index
    }

    /// Indexes a file and all symbols that it defines.
    fn add(&mut self, file: &FileDescriptorProto) {
        let file_name = file.name();
        let package = file.package();

        for message in &file.message_type {
            self.add_message(file_name, package, message);
        }

        for enumeration in &file.enum_type {
            self.add_symbol(file_name, package, enumeration.name());
            // In protobuf, a value's name is beside that of its enum, and not below it.
            for value in &enumeration.value {
                self.add_symbol(file_name, package, value.name());
            }
        }

        for service in &file.service {
            let service_name = full_name(package, service.name());
            for method in &service.method {
                self.add_symbol(file_name, &service_name, method.name());
            }
            self.add_symbol(file_name, package, service.name());
        }

        for field in &file.extension {
            self.add_symbol(file_name, package, field.name());
            let extended = field.extendee().trim_start_matches('.').to_owned();
            self.extensions
                .insert((extended, field.number()), file_name.to_owned());
        }

        let file = File {
            encoded: file.encode_to_vec(),
            imports: file.dependency.clone(),
        };
        self.files.insert(file_name.to_owned(), file);
    }

    /// Indexes a message with its fields and nested types. `parent` is its package or its enclosing message.
    fn add_message(&mut self, file_name: &str, parent: &str, message: &DescriptorProto) {
        let name = full_name(parent, message.name());

        for field in &message.field {
            self.add_symbol(file_name, &name, field.name());
        }
        for enumeration in &message.enum_type {
            self.add_symbol(file_name, &name, enumeration.name());
        }
        for nested in &message.nested_type {
            self.add_message(file_name, &name, nested);
        }
        self.add_symbol(file_name, parent, message.name());
    }

    fn add_symbol(&mut self, file_name: &str, parent: &str, name: &str) {
        self.symbols
            .insert(full_name(parent, name), file_name.to_owned());
    }

    /// The encoded descriptors of a file and of all that it imports, directly or not. `None` if there is no such file.
    fn with_imports(&self, name: &str) -> Option<Vec<Vec<u8>>> {
        if !self.files.contains_key(name) {
            return None;
        }

        let mut descriptors = Vec::new();
        let mut visited = BTreeSet::new();
        let mut pending = vec![name];
        while let Some(name) = pending.pop() {
            if let Some(file) = self.files.get(name)
                && visited.insert(name)
            {
                descriptors.push(file.encoded.clone());
                pending.extend(file.imports.iter().map(String::as_str));
            }
        }
        Some(descriptors)
    }

    /// Answers one reflection request. A file is returned together with everything that it imports.
    fn answer(&self, lookup: &Lookup) -> LookupResult {
        let files =
            |file_name: Option<&String>| self.with_imports(file_name?).map(LookupResult::Files);
        let missing =
            |kind: &str, name: &str| LookupResult::Missing(format!("{kind} not found: {name}"));

        match lookup {
            Lookup::File(name) => files(Some(name)).unwrap_or_else(|| missing("File", name)),
            Lookup::Symbol(name) => {
                files(self.symbols.get(name)).unwrap_or_else(|| missing("Symbol", name))
            }
            Lookup::Extension(message, number) => {
                let file_name = self.extensions.get(&(message.clone(), *number));
                files(file_name)
                    .unwrap_or_else(|| missing("Extension", &format!("{message} {number}")))
            }
            Lookup::ExtensionNumbers(message) if self.symbols.contains_key(message) => {
                let numbers = self
                    .extensions
                    .keys()
                    .filter(|(extended, _)| extended == message)
                    .map(|(_, number)| *number);
                LookupResult::Numbers(message.clone(), numbers.collect())
            }
            Lookup::ExtensionNumbers(message) => missing("Message", message),
            Lookup::Services => LookupResult::Services,
            Lookup::Nothing => LookupResult::Missing("the request is empty".into()),
        }
    }
}

/// The full name of a symbol in a package, message or service. `parent` is empty for a file without a package.
fn full_name(parent: &str, name: &str) -> String {
    if parent.is_empty() {
        name.into()
    } else {
        format!("{parent}.{name}")
    }
}

/// The response stream of a call: one answer for each request, as they come.
struct Answers<Q, A> {
    questions: Streaming<Q>,
    index: Arc<OnceLock<Index>>,
    answer: fn(&Index, Q) -> A,
}

impl<Q, A> Stream for Answers<Q, A> {
    type Item = Result<A, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = Pin::new(&mut self.questions).poll_next(context);
        next.map_ok(|question| (self.answer)(self.index.get_or_init(Index::new), question))
    }
}

/// Implements one version of the service. Both have the same messages in different packages.
macro_rules! version {
    ($version:ident) => {
        #[tonic::async_trait]
        impl pb::$version::server_reflection_server::ServerReflection for Reflection {
            type ServerReflectionInfoStream = Pin<
                Box<
                    dyn Stream<Item = Result<pb::$version::ServerReflectionResponse, Status>>
                        + Send,
                >,
            >;

            async fn server_reflection_info(
                &self,
                request: Request<Streaming<pb::$version::ServerReflectionRequest>>,
            ) -> Result<Response<Self::ServerReflectionInfoStream>, Status> {
                use pb::$version::server_reflection_request::MessageRequest as M;
                use pb::$version::server_reflection_response::MessageResponse as R;

                let answer = |index: &Index, request: pb::$version::ServerReflectionRequest| {
                    let lookup = match request.message_request.clone() {
                        Some(M::FileByFilename(name)) => Lookup::File(name),
                        Some(M::FileContainingSymbol(name)) => Lookup::Symbol(name),
                        Some(M::FileContainingExtension(e)) => {
                            Lookup::Extension(e.containing_type, e.extension_number)
                        }
                        Some(M::AllExtensionNumbersOfType(name)) => Lookup::ExtensionNumbers(name),
                        Some(M::ListServices(_)) => Lookup::Services,
                        None => Lookup::Nothing,
                    };

                    let answered = match index.answer(&lookup) {
                        LookupResult::Files(file_descriptor_proto) => {
                            R::FileDescriptorResponse(pb::$version::FileDescriptorResponse {
                                file_descriptor_proto,
                            })
                        }
                        LookupResult::Numbers(base_type_name, extension_number) => {
                            let numbers = pb::$version::ExtensionNumberResponse {
                                base_type_name,
                                extension_number,
                            };
                            R::AllExtensionNumbersResponse(numbers)
                        }
                        LookupResult::Services => {
                            let named =
                                |name: &str| pb::$version::ServiceResponse { name: name.into() };
                            let service = SERVICES.into_iter().map(named).collect();
                            R::ListServicesResponse(pb::$version::ListServiceResponse { service })
                        }
                        LookupResult::Missing(error_message) => {
                            R::ErrorResponse(pb::$version::ErrorResponse {
                                error_code: Code::NotFound as i32,
                                error_message,
                            })
                        }
                    };

                    pb::$version::ServerReflectionResponse {
                        valid_host: request.host.clone(),
                        original_request: Some(request),
                        message_response: Some(answered),
                    }
                };

                Ok(Response::new(Box::pin(Answers {
                    questions: request.into_inner(),
                    index: Arc::clone(&self.0),
                    answer,
                })))
            }
        }
    };
}

version!(v1);
version!(v1alpha);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_service_is_described_with_all_it_needs() {
        let index = Index::new();
        for service in SERVICES {
            let LookupResult::Files(files) = index.answer(&Lookup::Symbol(service.into())) else {
                panic!("{service}")
            };
            let files: Vec<_> = files
                .iter()
                .map(|f| FileDescriptorProto::decode(f.as_slice()).unwrap())
                .collect();
            let names: BTreeSet<&str> = files.iter().map(|file| file.name()).collect();
            for import in files.iter().flat_map(|file| &file.dependency) {
                assert!(names.contains(import.as_str()), "{service} needs {import}");
            }
        }
    }

    #[test]
    fn names_of_every_kind_are_found() {
        let index = Index::new();
        for name in [
            "temporal.api.common.v1.Payload",
            "temporal.api.common.v1.Payload.data",
            "temporal.api.enums.v1.EventType",
            "temporal.api.workflowservice.v1.WorkflowService.StartWorkflowExecution",
        ] {
            assert!(
                matches!(
                    index.answer(&Lookup::Symbol(name.into())),
                    LookupResult::Files(_)
                ),
                "{name}"
            );
        }
        assert!(matches!(
            index.answer(&Lookup::Symbol("no.Such".into())),
            LookupResult::Missing(_)
        ));
        let http = Lookup::Extension("google.protobuf.MethodOptions".into(), 72_295_728);
        assert!(matches!(index.answer(&http), LookupResult::Files(_)));
    }
}
