//! Task tokens as workers see them: the encoded [`TaskToken`] under the seal of the cluster.
//!
//! A token that Temporal or another cluster gave out is known by its first fields. Unless its namespace was migrated, what it stands for is not
//! here, which is another answer than that to garbage. Activities that are completed from outside may hold one for days after their team changed servers.

use bytes::Bytes;
use mainstay_api::log::TaskToken;
use mainstay_api::log::task_token::Kind;
use mainstay_api::record::NamespaceRecord;
use mainstay_base::RunId;
use mainstay_base::seal::SealKey;
use prost::Message;

use crate::status::{CallResult, invalid, not_found};

/// Seals and opens the tokens that this cluster gives to clients.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seal(SealKey);

impl Seal {
    /// The seal of a cluster.
    pub(crate) fn new(cluster_id: &str) -> Self {
        Self(SealKey::new(cluster_id))
    }

    /// Encodes a message as a token: a version, a checksum, and the body.
    pub(crate) fn close(self, message: &impl Message) -> Vec<u8> {
        self.0.close(&message.encode_to_vec())
    }

    /// Decodes a token. `None` if it does not have this seal, or does not decode.
    pub(crate) fn open<M: Message + Default>(self, sealed: &[u8]) -> Option<M> {
        M::decode(self.0.open(sealed)?).ok()
    }

    /// A task's token for its worker.
    pub(crate) fn task(self, token: &TaskToken) -> Bytes {
        self.close(token).into()
    }

    /// An activity's token. Its last 16 bytes are the fencing token.
    pub(crate) fn activity(self, token: &TaskToken, released_ns: i64, started_ns: i64) -> Bytes {
        let body =
            mainstay_node::with_fencing_token(token.encode_to_vec(), released_ns, started_ns);
        self.0.close(&body).into()
    }

    /// The id of the namespace that a task's token names, if the token is ours. The seal keeps no secret, so this proves nothing.
    pub(crate) fn namespace_of_task(self, sealed: &[u8]) -> Option<String> {
        self.open::<TaskToken>(sealed)
            .map(|token| token.namespace_id)
    }

    /// Opens the token of a task of this kind.
    ///
    /// # Errors
    /// If the token is empty, of another kind, or not ours. For a token of another server the error says that its
    /// workflow is not found.
    pub(crate) fn open_task(self, sealed: &[u8], kind: Kind) -> CallResult<TaskToken> {
        if sealed.is_empty() {
            return Err(invalid("Task token not set on request."));
        }

        let token = self
            .open::<TaskToken>(sealed)
            .filter(|token| token.kind() == kind);
        token.ok_or_else(|| match of_other_server(sealed, kind) {
            Some(TaskToken { workflow_id, run_id, .. }) => not_found(format!(
                "workflow execution not found for workflow ID \"{workflow_id}\" and run ID \"{run_id}\""
            )),
            None => invalid("Error deserializing task token."),
        })
    }
}

/// How a token of Temporal's own server begins.
#[derive(Clone, PartialEq, prost::Message)]
struct TemporalTaskToken {
    #[prost(string, tag = "1")]
    namespace_id: String,
    #[prost(string, tag = "2")]
    workflow_id: String,
    #[prost(string, tag = "3")]
    run_id: String,
    #[prost(int64, tag = "4")]
    scheduled_event_id: i64,
    #[prost(int32, tag = "5")]
    attempt: i32,
}

/// Reads a task token that another Mainstay cluster or Temporal gave out. `None` if the bytes look like neither.
fn of_other_server(sealed: &[u8], kind: Kind) -> Option<TaskToken> {
    let of_temporal = || {
        let TemporalTaskToken {
            namespace_id,
            workflow_id,
            run_id,
            scheduled_event_id,
            attempt,
        } = Message::decode(sealed).ok()?;
        Some(TaskToken {
            kind: kind as i32,
            namespace_id,
            workflow_id,
            run_id,
            scheduled_event_id,
            attempt,
            ..<_>::default()
        })
    };
    // The checksum of the seal is keyed by the other cluster, so the body is read without checking it.
    let of_mainstay = SealKey::peek(sealed)
        .and_then(|body| TaskToken::decode(body).ok())
        .filter(|token| token.kind() == kind);

    // Garbage may decode as a message too, so the fields must be plausible.
    let is_id = |text: &str| text.parse::<RunId>().is_ok();
    of_mainstay.or_else(of_temporal).filter(|token| {
        is_id(&token.namespace_id) && is_id(&token.run_id) && !token.workflow_id.is_empty()
    })
}

/// An activity's token that the source of a namespace's migration gave out. It has no seal, and allows no more than a completion by id.
pub(crate) fn of_source(
    sealed: &[u8],
    kind: Kind,
    namespace: &NamespaceRecord,
) -> Option<TaskToken> {
    if kind != Kind::ActivityTask {
        return None;
    }

    let migration = namespace.migration.as_ref()?;
    let token = of_other_server(sealed, kind)
        .filter(|token| token.namespace_id == migration.source_namespace_id)?;
    Some(TaskToken {
        namespace_id: namespace.id.clone(),
        workflow_task_queue: String::new(),
        ..token
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> TaskToken {
        TaskToken {
            kind: Kind::WorkflowTask as i32,
            run_id: "r".into(),
            attempt: 3,
            ..TaskToken::default()
        }
    }

    #[test]
    fn a_token_opens_only_under_its_cluster_and_kind() {
        let seal = Seal::new("a");
        let sealed = seal.task(&token());
        assert_eq!(
            seal.open_task(&sealed, Kind::WorkflowTask).unwrap(),
            token()
        );
        assert!(seal.open_task(&sealed, Kind::ActivityTask).is_err());
        assert!(
            Seal::new("b")
                .open_task(&sealed, Kind::WorkflowTask)
                .is_err()
        );
    }

    #[test]
    fn a_token_of_temporals_own_server_is_for_what_is_not_here() {
        let id = RunId::from_random(7).to_string();
        let foreign = TemporalTaskToken {
            namespace_id: id.clone(),
            workflow_id: "wf".into(),
            run_id: id.clone(),
            ..<_>::default()
        };
        let mut bytes = foreign.encode_to_vec();
        bytes.extend([0x20, 5]); // further fields
        let refused = Seal::new("a")
            .open_task(&bytes, Kind::ActivityTask)
            .unwrap_err();
        let text =
            format!("workflow execution not found for workflow ID \"wf\" and run ID \"{id}\"");
        assert_eq!(refused, not_found(text));
        let other = TemporalTaskToken {
            namespace_id: "ns".into(),
            ..foreign
        }
        .encode_to_vec();
        assert_eq!(
            Seal::new("a")
                .open_task(&other, Kind::ActivityTask)
                .unwrap_err(),
            invalid("Error deserializing task token.")
        );
    }

    #[test]
    fn an_activity_s_token_ends_with_its_fencing_token() {
        let seal = Seal::new("a");
        let token = TaskToken {
            kind: Kind::ActivityTask as i32,
            workflow_task_sticky: true,
            ..token()
        };
        let sealed = seal.activity(&token, 1, 2);
        assert_eq!(
            sealed.last_chunk().map(|bytes| u128::from_be_bytes(*bytes)),
            Some((1 << 64) + 2)
        );
        assert_eq!(seal.open_task(&sealed, Kind::ActivityTask).unwrap(), token);
    }

    #[test]
    fn damaged_tokens_are_refused() {
        let seal = Seal::new("a");
        let sealed = seal.task(&token()).to_vec();
        for at in 0..sealed.len() {
            let mut bad = sealed.clone();
            bad[at] ^= 1;
            assert!(
                seal.open_task(&bad, Kind::WorkflowTask).is_err(),
                "byte {at}"
            );
            assert!(
                seal.open_task(&sealed[..at], Kind::WorkflowTask).is_err(),
                "cut at {at}"
            );
        }
    }
}
