use mainstay_base::limits::{
    LONG_REPEATED_MAX, REPEATED_MAX, REQUEST_ELEMENTS_MAX, STRING_SIZE_MAX,
};
use prost::encoding::encoded_len_varint;

use super::fields::put_head;
use super::*;
use crate::log::Entry;
use crate::temporal::failure::v1::Failure;
use crate::temporal::update::v1::{Response, outcome::Value};
use crate::temporal::workflowservice::v1::{
    ListWorkflowExecutionsRequest, ListWorkflowExecutionsResponse,
    RespondActivityTaskFailedRequest, RespondWorkflowTaskCompletedRequest,
    SignalWorkflowExecutionRequest,
};

/// `content` inside of fields of these numbers, outermost first.
fn nested(numbers: &[u32], content: Vec<u8>) -> Vec<u8> {
    numbers.iter().rev().fold(content, |content, number| {
        let mut out = Vec::new();
        put_head(&mut out, *number, content.len());
        [out, content].concat()
    })
}

/// A chain whose messages count from 1.
fn chain(depth: usize) -> Vec<u8> {
    let own: Vec<Vec<u8>> = (1..=depth)
        .map(|number| nested(&[1], number.to_string().into_bytes()))
        .collect();
    let mut lengths = vec![0; depth + 1];
    for at in (0..depth).rev() {
        let cause = lengths[at + 1];
        lengths[at] = own[at].len()
            + if cause == 0 {
                0
            } else {
                1 + encoded_len_varint(cause as u64) + cause
            };
    }
    let mut out = Vec::new();
    for (own, cause) in own.iter().zip(&lengths[1..]) {
        out.extend(own);
        if *cause > 0 {
            put_head(&mut out, failure::CAUSE, *cause);
        }
    }
    out
}

fn messages(failure: Option<&Failure>) -> Vec<String> {
    std::iter::successors(failure, |failure| failure.cause.as_deref())
        .map(|failure| failure.message.clone())
        .collect()
}

fn failed(failure: Vec<u8>) -> Failure {
    let request: RespondActivityTaskFailedRequest =
        decode_request(nested(&[2], failure).into()).expect("decodes");
    request.failure.expect("has a failure")
}

fn refusal<M: NamedMessage>(bytes: Vec<u8>) -> String {
    decode_request::<M>(bytes.into())
        .err()
        .map(|error| error.to_string())
        .unwrap_or_default()
}

#[test]
fn a_chain_keeps_its_outermost_causes_and_its_root() {
    for depth in [1, 2, 63, 64] {
        assert_eq!(
            failed(chain(depth)),
            Failure::decode(chain(depth).as_slice()).expect("decodes")
        );
    }
    for depth in [65, 95, 101, 5_000, 200_000] {
        let mut expected: Vec<String> = (1..=62).map(|number| number.to_string()).collect();
        expected.extend([
            format!("{} causes omitted by the server", depth - 63),
            depth.to_string(),
        ]);
        assert_eq!(messages(Some(&failed(chain(depth)))), expected);
    }
}

#[test]
fn a_chain_that_is_shortened_again_counts_all_omitted_causes() {
    let mut failure = failed(chain(100));
    for _ in 0..5 {
        failure = failed(
            Failure {
                cause: Some(Box::new(failure)),
                ..Failure::default()
            }
            .encode_to_vec(),
        );
    }
    assert_eq!(
        messages(Some(&failure))[61..],
        ["57", "42 causes omitted by the server", "100"]
    );
}

#[test]
fn the_outcome_of_an_update_is_shortened_inside_its_any() {
    let url = nested(
        &[1],
        b"type.googleapis.com/temporal.api.update.v1.Response".to_vec(),
    );
    // The value comes first, which no encoder does and every decoder takes.
    let any = [nested(&[2, 2, 2], chain(500)), url].concat();
    let request: RespondWorkflowTaskCompletedRequest =
        decode_request(nested(&[11, 5], any).into()).expect("decodes");
    let body = request.messages[0].body.as_ref().expect("has a body");
    let outcome = Response::decode(body.value.as_slice())
        .expect("decodes")
        .outcome
        .and_then(|outcome| outcome.value);
    let Some(Value::Failure(failure)) = outcome else {
        panic!("{outcome:?}")
    };
    assert_eq!(messages(Some(&failure)).len(), FAILURE_DEPTH_MAX);
}

#[test]
fn a_stored_chain_changes_only_if_it_does_not_decode() {
    let depth_after = |depth| {
        let entry: Entry =
            decode_stored(nested(&[6, 42, 2], chain(depth)).into()).expect("decodes");
        let Some(crate::log::command::Op::FailActivity(fail)) =
            entry.command.and_then(|command| command.op)
        else {
            panic!("another operation")
        };
        messages(fail.failure.as_ref()).len()
    };
    assert_eq!([65, 98, 99, 3_000].map(depth_after), [65, 98, 64, 64]);
    assert!(decode_stored::<Entry>(vec![0xff_u8; 3].into()).is_err());
}

#[test]
fn a_stored_event_is_shortened_for_clients_only_where_they_could_not_decode_it() {
    let event = |depth| Bytes::from(nested(&[8, 1], chain(depth)));
    assert_eq!(
        readable_event(event(READABLE_DEPTH_MAX)),
        event(READABLE_DEPTH_MAX)
    );
    let shortened = nested(&[8, 1], failed(chain(91)).encode_to_vec());
    assert_eq!(
        HistoryEvent::decode(readable_event(event(91))),
        HistoryEvent::decode(shortened.as_slice())
    );
}

#[test]
fn repeated_fields_are_limited_one_by_one_and_together() {
    let payloads = |count: usize| nested(&[1], Vec::new()).repeat(count);
    let signal = |count| refusal::<SignalWorkflowExecutionRequest>(nested(&[4], payloads(count)));
    assert_eq!(signal(REPEATED_MAX), "");
    assert_eq!(
        signal(REPEATED_MAX + 1),
        "input.payloads has more than 10000 elements, which is the limit"
    );
    let completion = refusal::<RespondWorkflowTaskCompletedRequest>;
    assert_eq!(
        completion(nested(&[2], Vec::new()).repeat(LONG_REPEATED_MAX)),
        ""
    );
    let too_many = completion(nested(&[2], Vec::new()).repeat(LONG_REPEATED_MAX + 1));
    assert_eq!(
        too_many,
        "commands has more than 51200 elements, which is the limit"
    );
    let command = nested(&[2, 4, 1], payloads(REPEATED_MAX - 1));
    assert_eq!(
        completion(command.repeat(REQUEST_ELEMENTS_MAX / REPEATED_MAX)),
        ""
    );
    let together = completion(
        [
            command.repeat(REQUEST_ELEMENTS_MAX / REPEATED_MAX),
            nested(&[2], Vec::new()),
        ]
        .concat(),
    );
    assert!(
        together.starts_with("commands exceeds the limit of 200000 elements"),
        "{together}"
    );
    let packed = completion(nested(&[12, 1], vec![1; REPEATED_MAX + 1]));
    assert_eq!(
        packed,
        "sdk_metadata.core_used_flags has more than 10000 elements, which is the limit"
    );
}

#[test]
fn limits_cannot_be_passed_by_merging_or_by_groups() {
    let signal = refusal::<SignalWorkflowExecutionRequest>;
    assert_eq!(
        signal(nested(&[4], Vec::new()).repeat(2)),
        "input is encoded more than once, and the limit is 1"
    );
    assert_eq!(
        signal([0xfb, 0x07].repeat(1_000)),
        "the request has a protobuf group, and the limit is 0"
    );
    let causes = [
        nested(&[failure::CAUSE], chain(99)),
        nested(&[failure::CAUSE], chain(1)),
    ]
    .concat();
    let merged = refusal::<RespondActivityTaskFailedRequest>(nested(&[2], causes));
    assert_eq!(
        merged,
        "failure.cause is encoded more than once, and the limit is 1"
    );
}

#[test]
fn strings_are_limited_in_requests_alone() {
    let query = |length| refusal::<ListWorkflowExecutionsRequest>(nested(&[4], vec![b' '; length]));
    assert_eq!(query(STRING_SIZE_MAX), "");
    assert_eq!(
        query(STRING_SIZE_MAX + 1),
        "query has 262145 bytes, and the limit is 262144"
    );
    assert_eq!(
        failed(nested(&[3], vec![b' '; 1 << 20])).stack_trace.len(),
        1 << 20
    );
    assert_eq!(
        refusal::<ListWorkflowExecutionsResponse>(
            nested(&[1], Vec::new()).repeat(REPEATED_MAX + 1)
        ),
        ""
    );
}

#[test]
fn a_malformed_request_is_left_to_the_decoder() {
    let whole = nested(&[2], chain(70));
    for end in 1..whole.len() {
        let cut = decode_request::<RespondActivityTaskFailedRequest>(Bytes::copy_from_slice(
            &whole[..end],
        ));
        assert!(matches!(cut, Err(RequestError::Malformed(_))), "{end}");
    }
}

#[test]
fn a_recursion_that_is_not_shortened_is_refused() {
    // RespondNexusTaskFailedRequest.error.failure.cause
    let request = |causes| nested(&[[4, 2].as_slice(), &vec![5; causes]].concat(), Vec::new());
    type Request = crate::temporal::workflowservice::v1::RespondNexusTaskFailedRequest;
    assert_eq!(refusal::<Request>(request(30)), "");
    assert_eq!(
        refusal::<Request>(request(5_000)),
        "error.failure.cause is nested more than 32 messages deep, which is the limit"
    );
}

/// A chain of causes that was shortened must fit wherever it can stand.
#[test]
fn causes_are_the_only_recursion_and_all_else_is_shallow() {
    fn depth(schema: &Schema, above: usize) -> usize {
        assert!(
            above < 20,
            "{} is recursive, or too deep for a chain of causes inside of it",
            schema.name
        );

        let inner = schema
            .fields
            .iter()
            .filter(|field| !(schema.name == "Failure" && field.name == "cause"));
        inner
            .filter_map(|field| field.message())
            .map(|inner| 1 + depth(inner, above + 1))
            .max()
            .unwrap_or(0)
    }
    let ours = Schema::all()
        .iter()
        .filter(|schema| !schema.package.starts_with("google."));
    for schema in ours {
        assert!(schema.fields.len() <= scan::FIELDS_MAX, "{}", schema.name);
        assert!(
            depth(schema, 0) + FAILURE_DEPTH_MAX < READABLE_DEPTH_MAX,
            "{}",
            schema.name
        );
    }
}
