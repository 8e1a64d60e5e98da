//! Generates a client for each service, and the codec of each request and response.
//!
//! tonic's generator instantiates the whole path of a call for every method. Here a method is one line, which calls the
//! code in `grpc` that all methods share.

use std::collections::BTreeSet;

use prost_build::{Service, ServiceGenerator};

/// The service generator that prost calls for each service.
#[derive(Default)]
pub struct Generator {
    /// The messages that have a codec. Some belong to several methods.
    messages: BTreeSet<String>,
}

impl ServiceGenerator for Generator {
    /// Appends to `text` the source of a service's client, and of the codecs of its messages.
    fn generate(&mut self, service: Service, text: &mut String) {
        let mut methods = String::new();
        for method in &service.methods {
            let name = &method.name;
            let request = &method.input_type;
            let response = &method.output_type;

            for (proto_name, message) in [
                (&method.input_proto_type, request),
                (&method.output_proto_type, response),
            ] {
                // Methods may share a message, whose codec must be generated only once.
                if self.messages.insert(proto_name.clone()) {
                    *text += &format!("crate::grpc::codec!({message});\n");
                }
            }

            let path = format!(
                "/{}.{}/{}",
                service.package, service.proto_name, method.proto_name
            );
            let (call, future) = if method.server_streaming {
                ("server_streaming", "StreamingCall")
            } else {
                ("unary", "UnaryCall")
            };
            methods += &format!(
                "pub fn {name}(&mut self, request: impl tonic::IntoRequest<super::{request}>) \
                 -> crate::grpc::{future}<'_, super::{response}> \
                 {{ crate::grpc::{call}(&mut self.0, {path:?}, request.into_request()) }}\n"
            );
        }

        let module = snake_case(&service.name);
        let client = format!("{}Client", service.name);
        *text += &format!(
            "pub mod {module}_client {{\ncrate::grpc::client!({client});\n\
             impl<T: crate::grpc::Transport> {client}<T> {{\n{methods}}}\n}}\n"
        );
    }
}

/// Turns `SomeName` into `some_name`.
fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}
