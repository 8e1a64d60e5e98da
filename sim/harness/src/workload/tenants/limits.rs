//! Requests at the limits: one that is exactly at a limit is stored whole, and one that is a byte or an element beyond
//! it is refused with INVALID_ARGUMENT and leaves nothing.

use mainstay_api::temporal::common::v1::{
    Memo, Payload, Payloads, Priority, SearchAttributes, WorkflowType,
};
use mainstay_api::temporal::enums::v1::IndexedValueType;
use mainstay_api::temporal::history::v1::history_event::Attributes;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::Prng;
use prost::Message;
use tonic::{Code, Status};

use crate::client::namespace::{Namespace, json, named_queue, retry, sorted_ids, succeed};
use crate::coverage;
use crate::violation::{Invariant, ensure, violated};

const ATTRIBUTE: &str = "Note";
/// The blob size limit of the namespace in a run that raises it: more than a message holds by default.
const RAISED_BLOB_SIZE: usize = (4 << 20) + (64 << 10);

/// The parameters of this tenant.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Limits {
    /// The limits that are tried.
    pub tried: Vec<Limit>,
}

/// What is limited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Limit {
    /// Bytes of a workflow id.
    WorkflowId,
    /// Bytes of the name of a workflow type.
    WorkflowType,
    /// Bytes of the name of a task queue.
    TaskQueue,
    /// Bytes of a caller's identity.
    Identity,
    /// Bytes of a fairness key.
    FairnessKey,
    /// Bytes of the value of a search attribute.
    SearchAttribute,
    /// Payloads of an input.
    Payloads,
    /// Bytes of the name of a signal.
    SignalName,
    /// Bytes of an input.
    Input,
    /// Bytes of a memo.
    Memo,
    /// Bytes of an input, in a namespace whose limit is raised.
    RaisedInput,
}

impl Limit {
    const SMALL: [Self; 8] = [
        Self::WorkflowId,
        Self::WorkflowType,
        Self::TaskQueue,
        Self::Identity,
        Self::FairnessKey,
        Self::SearchAttribute,
        Self::Payloads,
        Self::SignalName,
    ];
    const LARGE: [Self; 3] = [Self::Input, Self::Memo, Self::RaisedInput];

    /// As docs/using/limits.md has it. The product's constants would follow a mistake in them.
    fn value(self) -> usize {
        match self {
            Self::WorkflowId
            | Self::WorkflowType
            | Self::TaskQueue
            | Self::Identity
            | Self::SignalName => 1_000,
            Self::FairnessKey => 64,
            Self::SearchAttribute => 2 << 10,
            Self::Payloads => 10_000,
            Self::Input | Self::Memo => 2 << 20,
            Self::RaisedInput => RAISED_BLOB_SIZE,
        }
    }

    /// A start in which what is limited has this size.
    fn start(self, namespace: &Namespace, size: usize) -> api::StartWorkflowExecutionRequest {
        let mut request = namespace.start_request(&format!("{self:?}-{size}"));
        match self {
            Self::WorkflowId => request.workflow_id = text(size),
            Self::WorkflowType => request.workflow_type = Some(WorkflowType { name: text(size) }),
            Self::TaskQueue => request.task_queue = named_queue(&text(size)),
            Self::Identity => request.identity = text(size),
            Self::FairnessKey => {
                request.priority = Some(Priority {
                    fairness_key: text(size),
                    ..Priority::default()
                })
            }
            Self::SearchAttribute => {
                let indexed_fields = [(
                    ATTRIBUTE.to_string(),
                    json(format!("\"{}\"", text(size - 2))),
                )]
                .into();
                request.search_attributes = Some(SearchAttributes { indexed_fields });
            }
            Self::Payloads => {
                request.input = Some(Payloads {
                    payloads: vec![Payload::default(); size],
                })
            }
            Self::SignalName => {}
            Self::Input | Self::RaisedInput => {
                request.input = Some(encoded_in(size, |payload| Payloads {
                    payloads: vec![payload],
                }))
            }
            Self::Memo => {
                request.memo = Some(encoded_in(size, |payload| Memo {
                    fields: [("m".into(), payload)].into(),
                }))
            }
        }
        request
    }

    fn must_refuse<T>(self, answer: Result<T, Status>) {
        let refusal = answer.err();
        ensure(
            refusal
                .as_ref()
                .is_some_and(|it| it.code() == Code::InvalidArgument),
            Invariant::LimitsAreExact,
            || {
                format!(
                    "{self:?} of {} was refused with {refusal:?}",
                    self.value() + 1
                )
            },
        );
    }
}

/// So many bytes. The first letter takes two, since limits count bytes and not characters.
fn text(bytes: usize) -> String {
    let mut text = format!("é{}", "abcdefghijklmnopqrstuvw".repeat(bytes / 23 + 1));
    text.truncate(bytes);
    text
}

/// A message around one payload, whose encoding has exactly this size.
fn encoded_in<M: Message>(size: usize, around: impl Fn(Payload) -> M) -> M {
    let with = |bytes: usize| {
        around(Payload {
            data: text(bytes).into(),
            ..Payload::default()
        })
    };
    // A length prefix grows by a byte at some sizes, so the overhead is measured near the size that is wanted.
    let near = size - 100;
    let message = with(size - (with(near).encoded_len() - near));
    assert_eq!(
        message.encoded_len(),
        size,
        "no length prefix grows within the last bytes"
    );
    message
}

impl Limits {
    pub(super) fn draw(prng: &mut Prng) -> Self {
        let mut tried: Vec<Limit> = Limit::SMALL
            .into_iter()
            .filter(|_| prng.below(2) == 0)
            .collect();
        tried.extend(Limit::LARGE.get(prng.below(16) as usize));
        Self { tried }
    }

    pub(super) fn writes_megabytes(&self) -> bool {
        self.tried.iter().any(|limit| Limit::LARGE.contains(limit))
    }

    /// The limit that the nodes must have for the namespace, if it is not the default.
    pub(super) fn blob_size(&self) -> Option<u64> {
        self.tried
            .contains(&Limit::RaisedInput)
            .then_some(RAISED_BLOB_SIZE as u64)
    }

    pub(super) async fn work(&self, namespace: &Namespace) {
        let namespace = &mut namespace.clone();
        if self.blob_size().is_some() {
            // As users must do it.
            namespace.client.stub = namespace
                .client
                .stub
                .clone()
                .max_decoding_message_size(2 * RAISED_BLOB_SIZE);
        }
        namespace
            .add_search_attributes(&[(ATTRIBUTE, IndexedValueType::Keyword)])
            .await;
        let mut accepted = Vec::new();
        for limit in &self.tried {
            coverage::met("request-at-limit");
            accepted.push(try_limit(namespace, *limit).await);
        }
        accepted.sort();
        let listed = sorted_ids(&namespace.list("", 3).await);
        ensure(listed == accepted, Invariant::RefusalsHaveNoEffect, || {
            format!(
                "of the starts at the limits {:?}, lists show {listed:?}",
                self.tried
            )
        });
    }
}

/// Answers the id of the one workflow that it starts.
async fn try_limit(namespace: &Namespace, limit: Limit) -> String {
    let sent = limit.start(namespace, limit.value());
    let run = namespace.start(sent.clone()).await;
    let mut signals = Vec::new();
    if limit == Limit::SignalName {
        let mut signal = namespace.signal_request(&run, "signal");
        signal.signal_name = text(limit.value() + 1);
        limit.must_refuse(retry!(
            namespace,
            stub.signal_workflow_execution,
            signal.clone()
        ));
        signal.signal_name = text(limit.value());
        signals.push(signal.signal_name.clone());
        succeed!(namespace, stub.signal_workflow_execution, signal);
    } else {
        limit.must_refuse(retry!(
            namespace,
            stub.start_workflow_execution,
            limit.start(namespace, limit.value() + 1)
        ));
    }
    let mut events = namespace
        .history(&run)
        .await
        .into_iter()
        .filter_map(|event| event.attributes);
    let Some(Attributes::WorkflowExecutionStartedEventAttributes(stored)) = events.next() else {
        violated(
            Invariant::EventGrammar,
            format!("the history at the limit {limit:?} does not begin with its start"),
        )
    };
    let signaled = events.filter_map(|event| match event {
        Attributes::WorkflowExecutionSignaledEventAttributes(signal) => Some(signal.signal_name),
        _ => None,
    });
    // The server adds the type to a search attribute's metadata, and the kind to a task queue.
    let note = |all: &Option<SearchAttributes>| {
        Some(all.as_ref()?.indexed_fields.get(ATTRIBUTE)?.data.clone())
    };
    let is_whole = stored.workflow_id == sent.workflow_id
        && stored.workflow_type == sent.workflow_type
        && stored.task_queue.as_ref().map(|queue| &queue.name)
            == sent.task_queue.as_ref().map(|queue| &queue.name)
        && stored.identity == sent.identity
        && stored.priority == sent.priority
        && note(&stored.search_attributes) == note(&sent.search_attributes)
        && stored.input == sent.input
        && stored.memo == sent.memo
        && signaled.eq(signals);
    ensure(is_whole, Invariant::LimitsAreExact, || {
        format!(
            "{limit:?} of {} is not read back as it was sent",
            limit.value()
        )
    });
    namespace.terminate(&run).await;
    run.workflow_id
}
