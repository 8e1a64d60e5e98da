//! Sends each request field with an invalid value, in a request that is valid otherwise. None may fail inside the server, and
//! those in `sim/harness/refused-fields.txt` must be refused as invalid.

use futures_util::future::join_all;
use mainstay_base::limits::ID_LENGTH_MAX;
use mainstay_sim_runtime::trace;
use prost::encoding::{bytes, double, float, message, uint64};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use tonic::Code;

use super::messages::{Generator, Memory};
use super::vocabulary::{NEVER, has};
use super::{DEADLINE, Generated};
use crate::client::passing;
use crate::descriptors::METHODS;
use crate::violation::{Invariant, ensure};
use crate::workload::tenants::namespace::Namespace;

const REFUSED: &str = include_str!("../../../../refused-fields.txt");
const DEPTH_MAX: u32 = 3;
/// The server does not look into the first three, and the engine judges commands.
const OPAQUE: [&str; 5] = ["Payload", "Failure", "WorkerHeartbeat", "Command", "Link"];
const CONCURRENT_CALLS: usize = 20;

struct Case {
    /// As in the file: the path of the field and a sign for its value.
    name: String,
    /// Both are merged into a request. The first has only the messages on the way to the field.
    valid: Vec<u8>,
    invalid: Vec<u8>,
}

pub(super) async fn sweep(tenant: &Generated, namespace: &Namespace, method: &str) {
    let (memory, descriptor) = (Memory::default(), &METHODS[method]);
    let generator = Generator::new(&memory, method, tenant);
    let listed = REFUSED.lines().filter_map(|line| line.strip_prefix(method)?.strip_prefix(' '));
    let (listed, request) =
        (Vec::from_iter(listed.flat_map(str::split_whitespace)), generator.message(&descriptor.input(), 0));
    let code = async |fields: &[u8]| {
        let answer = namespace.client.call_encoded(descriptor, &[&request, fields].concat(), DEADLINE).await;
        answer.err().map_or(Code::Ok, |status| {
            let _ = status.code() == Code::Unimplemented || passing(method, &status);
            status.code()
        })
    };
    let check = async |Case { name, valid, invalid }: &Case| {
        let (got, is_listed) = (code(invalid).await, listed.contains(&name.as_str()));
        ensure(got == Code::InvalidArgument || !is_listed, Invariant::InvalidOperationsAreRefused, || {
            format!("{method} with {name}: expected InvalidArgument, got {got:?}")
        });
        if !is_listed && (got != Code::InvalidArgument || code(valid).await != got) {
            trace::event(format!("not listed: {method} {name} {got:?}"));
        }
    };
    for cases in cases(&generator, &descriptor.input(), 0).chunks(CONCURRENT_CALLS) {
        join_all(cases.iter().map(check)).await;
    }
}

fn cases(generator: &Generator<'_>, kind: &MessageDescriptor, depth: u32) -> Vec<Case> {
    let mut all = Vec::new();
    for field in kind.fields().filter(|field| field.name() != "namespace" && !field.is_map() && !has(&NEVER, field)) {
        let case = |(sign, invalid)| Case { name: format!("{}{sign}", field.name()), valid: Vec::new(), invalid };
        all.extend(invalid_values(&field).into_iter().map(case));
        let Kind::Message(inner) = field.kind() else { continue };
        if depth < DEPTH_MAX && !OPAQUE.contains(&inner.name()) && !inner.package_name().starts_with("google") {
            let required = generator.message(&inner, depth + 1);
            let nest = |fields: &[u8]| encoded(|out| bytes::encode(field.number(), &[&required, fields].concat(), out));
            all.extend(cases(generator, &inner, depth + 1).into_iter().map(|Case { name, valid, invalid }| Case {
                name: format!("{}.{name}", field.name()),
                valid: nest(&valid),
                invalid: nest(&invalid),
            }));
        }
    }
    all
}

fn invalid_values(field: &FieldDescriptor) -> Vec<(char, Vec<u8>)> {
    let number = field.number();
    let text = |length: usize| encoded(|out| bytes::encode(number, &vec![b'x'; length], out));
    let negative = match field.kind() {
        Kind::String | Kind::Bytes => return vec![('?', text(0)), ('+', text(ID_LENGTH_MAX + 1))],
        Kind::Double => encoded(|out| double::encode(number, &-1.0, out)),
        Kind::Float => encoded(|out| float::encode(number, &-1.0, out)),
        Kind::Int32 | Kind::Int64 | Kind::Enum(_) => encoded(|out| uint64::encode(number, &u64::MAX, out)),
        Kind::Message(kind) if kind.name() == "Duration" => {
            encoded(|out| message::encode(number, &prost_types::Duration { seconds: -1, nanos: 0 }, out))
        }
        _ => return Vec::new(),
    };
    vec![('-', negative)]
}

fn encoded(encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    encode(&mut out);
    out
}
