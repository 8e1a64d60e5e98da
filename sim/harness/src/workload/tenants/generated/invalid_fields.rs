//! Sends each request field with an invalid value or one at the limit, in a request that is valid otherwise. None may fail inside the
//! server, and exactly those in `sim/harness/refused-fields.txt` must be refused as invalid.

use futures_util::future::join_all;
use mainstay_base::limits::{ACTIVITY_CALLBACKS_MAX, ID_LENGTH_MAX};
use mainstay_sim_runtime::trace;
use prost::encoding::{
    DecodeContext, bytes, decode_key, double, float, message, skip_field, uint64,
};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use tonic::Code;

use super::messages::{Generator, Memory};
use super::vocabulary::{NEVER, has};
use super::{DEADLINE, Generated};
use crate::client::namespace::Namespace;
use crate::client::passing;
use crate::descriptors::METHODS;

const REFUSED: &str = include_str!("../../../../refused-fields.txt");
/// Before a case that is refused or not, depending on the other fields.
const DEPENDS: char = '~';
const DEPTH_MAX: u32 = 4;
/// The server does not look into the first three, and the model of commands has the fourth.
const OPAQUE: [&str; 4] = ["Payload", "Failure", "WorkerHeartbeat", "Command"];
const CONCURRENT_CALLS: usize = 20;
/// More than most lists may have.
const MANY: usize = ACTIVITY_CALLBACKS_MAX + 1;

struct Case {
    /// As in the file: the path of the field and a sign for its value.
    name: String,
    /// Two encoded messages that differ only in this field.
    valid: Vec<u8>,
    changed: Vec<u8>,
}

/// Returns how the answers differ from the file.
pub(super) async fn sweep(tenant: &Generated, namespace: &Namespace, method: &str) -> Vec<String> {
    let (memory, descriptor) = (Memory::default(), &METHODS[method]);
    let listed = REFUSED
        .lines()
        .filter_map(|line| line.strip_prefix(method)?.strip_prefix(' '));
    let listed = Vec::from_iter(listed.flat_map(str::split_whitespace));
    let is_refused = async |request: &[u8]| {
        namespace
            .client
            .call_encoded(descriptor, request, DEADLINE)
            .await
            .is_err_and(|status| {
                let _ = status.code() == Code::Unimplemented || passing(method, &status);
                status.code() == Code::InvalidArgument
            })
    };
    let check = async |Case {
                           name,
                           valid,
                           changed,
                       }: &Case| {
        let (is_listed, depends) = (
            listed.contains(&name.as_str()),
            listed.contains(&&*format!("{DEPENDS}{name}")),
        );
        let answer = match is_refused(changed).await {
            true if is_refused(valid).await => return None,
            true => "refused",
            false => "accepted",
        };
        let line = format!("{answer}: {method} {name}");
        trace::event(line.clone());
        (!depends && is_listed != (answer == "refused")).then_some(line)
    };
    let mut differences = Vec::new();
    for cases in cases(
        &Generator::new(&memory, method, tenant),
        &descriptor.input(),
        0,
    )
    .chunks(CONCURRENT_CALLS)
    {
        differences.extend(
            join_all(cases.iter().map(check))
                .await
                .into_iter()
                .flatten(),
        );
    }
    differences
}

fn cases(generator: &Generator<'_>, kind: &MessageDescriptor, depth: u32) -> Vec<Case> {
    let (required, mut all) = (generator.message(kind, depth), Vec::new());
    for field in kind
        .fields()
        .filter(|field| field.name() != "namespace" && !field.is_map() && !has(&NEVER, field))
    {
        // The server refuses a message that is encoded twice, whatever is in it.
        let others = without(&required, field.number());
        let nest =
            |content: &[u8]| encoded(|out| bytes::encode(field.number(), &content.to_vec(), out));
        let mut values = values(&field);
        if let Kind::Message(inner) = field.kind()
            && !inner.package_name().starts_with("google")
        {
            values.extend([('?', nest(&[])), ('^', Vec::new())]);
            values.extend(field.is_list().then(|| {
                (
                    '*',
                    nest(&generator.message(&inner, depth + 1)).repeat(MANY),
                )
            }));
            let is_entered = depth < DEPTH_MAX && !OPAQUE.contains(&inner.name());
            for Case {
                name,
                valid,
                changed,
            } in is_entered
                .then(|| cases(generator, &inner, depth + 1))
                .into_iter()
                .flatten()
            {
                let [valid, changed] =
                    [valid, changed].map(|content| [others.clone(), nest(&content)].concat());
                all.push(Case {
                    name: format!("{}.{name}", field.name()),
                    valid,
                    changed,
                });
            }
        }
        all.extend(values.into_iter().map(|(sign, value)| Case {
            name: format!("{}{sign}", field.name()),
            valid: required.clone(),
            changed: [others.clone(), value].concat(),
        }));
    }
    all
}

fn values(field: &FieldDescriptor) -> Vec<(char, Vec<u8>)> {
    let number = field.number();
    let text = |length: usize| encoded(|out| bytes::encode(number, &vec![b'x'; length], out));
    let negative = match field.kind() {
        Kind::String | Kind::Bytes => {
            return vec![
                ('?', text(0)),
                ('=', text(ID_LENGTH_MAX)),
                ('+', text(ID_LENGTH_MAX + 1)),
            ];
        }
        Kind::Bool => return vec![('!', encoded(|out| uint64::encode(number, &1, out)))],
        Kind::Double => encoded(|out| double::encode(number, &-1.0, out)),
        Kind::Float => encoded(|out| float::encode(number, &-1.0, out)),
        Kind::Int32 | Kind::Int64 | Kind::Enum(_) => {
            encoded(|out| uint64::encode(number, &u64::MAX, out))
        }
        Kind::Message(kind) if kind.name() == "Duration" => encoded(|out| {
            message::encode(
                number,
                &prost_types::Duration {
                    seconds: -1,
                    nanos: 0,
                },
                out,
            )
        }),
        _ => return Vec::new(),
    };
    vec![('-', negative), ('^', Vec::new())]
}

fn without(mut message: &[u8], number: u32) -> Vec<u8> {
    let mut kept = Vec::new();
    while !message.is_empty() {
        let rest = message;
        let (own, wire_type) = decode_key(&mut message).expect("it was generated");
        skip_field(wire_type, own, &mut message, DecodeContext::default())
            .expect("it was generated");
        if own != number {
            kept.extend(&rest[..rest.len() - message.len()]);
        }
    }
    kept
}

fn encoded(encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    encode(&mut out);
    out
}
