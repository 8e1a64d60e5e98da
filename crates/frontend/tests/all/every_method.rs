//! Calls every method of every service anonymously and with each role, and compares with the authorization table.

use mainstay_access::methods::needs;
use mainstay_access::{Caller, Needs};
use prost::Message;
use prost_types::FileDescriptorSet;
use prost_types::field_descriptor_proto::Type;
use tonic::{Code, Status};

use crate::ask::{Server, Who, closed, is_unauthorized, open, send};
use crate::fake::Fake;

struct Method {
    service: String,
    name: String,
    needs: Needs,
    /// A request that names the namespace `default`, if it can name one.
    request: Vec<u8>,
}

/// All methods that the server describes. One without a row in the table ends the test.
fn methods() -> Vec<Method> {
    let sets = [
        mainstay_api::DESCRIPTOR_SET,
        tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
    ];
    let files: Vec<_> = sets
        .iter()
        .flat_map(|set| FileDescriptorSet::decode(*set).unwrap().file)
        .collect();
    let mut methods = Vec::new();
    for file in &files {
        for service in file
            .service
            .iter()
            .filter(|_| file.package() != "mainstay.peer.v1")
        {
            for method in &service.method {
                let (service, name) = (
                    format!("{}.{}", file.package(), service.name()),
                    method.name().to_owned(),
                );
                let needs =
                    needs(&service, &name).unwrap_or_else(|| panic!("{service}/{name} has no row"));
                let request = files.iter().find_map(|file| {
                    let local = method
                        .input_type()
                        .strip_prefix(&format!(".{}.", file.package()))?;
                    file.message_type
                        .iter()
                        .find(|message| message.name() == local)
                });
                let fields = request
                    .map(|message| message.field.as_slice())
                    .unwrap_or_default();
                let field = fields
                    .iter()
                    .find(|field| field.name() == "namespace" && field.r#type() == Type::String);
                let tag = field.map(|field| u8::try_from(field.number() << 3 | 2).unwrap());
                let request = tag
                    .map(|tag| [&[tag, 7], &b"default"[..]].concat())
                    .unwrap_or_default();
                methods.push(Method {
                    service,
                    name,
                    needs,
                    request,
                });
            }
        }
    }
    methods
}

async fn outcome(server: &Server, who: &Who, method: &Method) -> Status {
    let answer = send(
        server,
        who,
        &method.service,
        &method.name,
        method.request.clone(),
    )
    .await;
    Status::from_header_map(answer.headers()).unwrap_or_else(|| Status::ok(""))
}

#[tokio::test]
async fn the_table_is_what_happens() {
    let methods = methods();
    let count = |service: &str| {
        methods
            .iter()
            .filter(|method| method.service.ends_with(service))
            .count()
    };
    assert_eq!(
        (
            count(".WorkflowService"),
            count(".OperatorService"),
            count(".ServerReflection")
        ),
        (123, 15, 2)
    );
    assert!(count(".AdminService") >= 14 && count(".Health") == 2);

    let node = Fake::new();
    let (closed, open) = (closed(&node), open(&node));
    let roles = ["read", "worker", "write", "admin"];
    let grants = roles.iter().flat_map(|role| {
        ["default", "def*", "other", "cluster"].map(|place| format!("{place}:{role}"))
    });
    let auth: Vec<Who> = grants
        .map(|grant| Who::with(&[&grant]))
        .chain([Who::with(&[])])
        .collect();
    for method in &methods {
        let name = format!("{}/{}", method.service, method.name);
        let anonymous = outcome(&closed, &Who::Nobody, method).await;
        assert_eq!(
            is_unauthorized(&anonymous),
            method.needs != Needs::Nothing,
            "{name}: {anonymous:?}"
        );
        assert!(
            !is_unauthorized(&outcome(&open, &Who::Nobody, method).await),
            "{name}, while nobody is asked"
        );
        for who in &auth {
            let Who::Known(caller) = who else { continue };
            let answered = outcome(&closed, who, method).await;
            // An authenticated caller learns that a method is not implemented.
            if answered.code() != Code::Unimplemented {
                let may = may_call(caller, method);
                assert_eq!(
                    is_unauthorized(&answered),
                    !may,
                    "{name} by {:?}: {answered:?}",
                    caller.grants
                );
            }
        }
    }
}

/// Calls about keys and sessions look at more than the table.
fn may_call(caller: &Caller, method: &Method) -> bool {
    caller.allows(
        method.needs,
        if method.request.is_empty() {
            ""
        } else {
            "default"
        },
    )
}

/// A request that names no namespace can do nothing, so it may say that itself.
#[tokio::test]
async fn without_a_namespace_nothing_is_done() {
    let server = closed(&Fake::new());
    for method in methods()
        .iter()
        .filter(|method| matches!(method.needs, Needs::Namespace(_)))
    {
        let empty = Method {
            service: method.service.clone(),
            name: method.name.clone(),
            request: Vec::new(),
            ..*method
        };
        let answered = outcome(&server, &Who::with(&["other:admin"]), &empty).await;
        assert_ne!(answered.code(), Code::Ok, "{}", method.name);
    }
}
