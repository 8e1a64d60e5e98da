//! Converts errors and outcomes to and from the messages in which they are stored and sent between nodes. Nothing that a client sees is lost.

use mainstay_api::log::{Outcome, Refusal, Reply, outcome, refusal::Kind};
use mainstay_api::temporal::enums::v1::ResourceExhaustedCause;
use mainstay_base::Reason;

use prost::Message;

use crate::Error;

/// The protobuf field number of `Outcome.reply`.
const REPLY_TAG: u32 = 1;

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        let refusal = |kind: Kind, message: String| Self {
            kind: kind as i32,
            message,
            ..Self::default()
        };

        match error {
            Error::NotFound(text) => refusal(Kind::NotFound, text),
            Error::InvalidArgument(text) | Error::BadCommandSequence(text) => {
                refusal(Kind::InvalidArgument, text)
            }
            Error::FailedPrecondition(text) => refusal(Kind::FailedPrecondition, text),
            Error::WorkflowNotReady(text) => refusal(Kind::WorkflowNotReady, text),
            Error::AlreadyStarted {
                message,
                start_request_id,
                run_id,
                first_execution_run_id,
            } => Self {
                start_request_id,
                run_id,
                first_execution_run_id,
                ..refusal(Kind::AlreadyStarted, message)
            },
            Error::NamespaceNotFound(name) => refusal(Kind::NamespaceNotFound, name),
            Error::NamespaceAlreadyExists(text) => refusal(Kind::NamespaceAlreadyExists, text),
            Error::AlreadyExists(text) => refusal(Kind::AlreadyExists, text),
            Error::ResourceExhausted { cause, message } => Self {
                cause: cause as i32,
                ..refusal(Kind::ResourceExhausted, message)
            },
            Error::QueryFailed { message, failure } => Self {
                failure: Some(*failure),
                ..refusal(Kind::QueryFailed, message)
            },
            Error::Aborted(text) => refusal(Kind::Aborted, text),
            Error::DeadlineExceeded(text) => refusal(Kind::DeadlineExceeded, text),
            Error::Unavailable(text) => refusal(Kind::Unavailable, text),
            // The router handles this error, so it should never get here. If it does, the client retries.
            Error::Moved => refusal(Kind::Unavailable, Error::Moved.to_string()),
            // These travel as kinds that earlier releases know, and are recognized again by their texts.
            Error::Discarded => refusal(Kind::Internal, error.to_string()),
            Error::DiscardPending => refusal(Kind::Unavailable, error.to_string()),
            Error::CompletionPagesLost => refusal(Kind::Aborted, error.to_string()),
            Error::Unimplemented(text) => refusal(Kind::Unimplemented, text),
            Error::Internal(text) => refusal(Kind::Internal, text),
        }
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        let kind = refusal.kind();
        let Refusal {
            message,
            cause,
            start_request_id,
            run_id,
            first_execution_run_id,
            failure,
            ..
        } = refusal;

        let reason = Reason::of(&message);
        match kind {
            // These four errors have no kind of their own, because earlier releases would not know it. Their texts never change.
            Kind::Internal if reason == Some(Reason::Discarded) => Self::Discarded,
            Kind::Unavailable if reason == Some(Reason::DiscardPending) => Self::DiscardPending,
            Kind::InvalidArgument if reason == Some(Reason::BadCommandSequence) => {
                Self::BadCommandSequence(message)
            }
            Kind::Aborted if reason == Some(Reason::CompletionPagesLost) => {
                Self::CompletionPagesLost
            }
            Kind::NotFound => Self::NotFound(message),
            Kind::InvalidArgument => Self::InvalidArgument(message),
            Kind::FailedPrecondition => Self::FailedPrecondition(message),
            Kind::WorkflowNotReady => Self::WorkflowNotReady(message),
            Kind::AlreadyStarted => Self::AlreadyStarted {
                message,
                start_request_id,
                run_id,
                first_execution_run_id,
            },
            Kind::NamespaceNotFound => Self::NamespaceNotFound(message),
            Kind::NamespaceAlreadyExists => Self::NamespaceAlreadyExists(message),
            Kind::AlreadyExists => Self::AlreadyExists(message),
            Kind::ResourceExhausted => {
                let cause = ResourceExhaustedCause::try_from(cause)
                    .unwrap_or(ResourceExhaustedCause::Unspecified);
                Self::ResourceExhausted { cause, message }
            }
            Kind::QueryFailed => Self::QueryFailed {
                message,
                failure: Box::new(failure.unwrap_or_default()),
            },
            Kind::Aborted => Self::Aborted(message),
            Kind::DeadlineExceeded => Self::DeadlineExceeded(message),
            Kind::Unavailable => Self::Unavailable(message),
            Kind::Unimplemented => Self::Unimplemented(message),
            Kind::Internal | Kind::Unspecified => Self::Internal(message),
        }
    }
}

/// Encodes a command's result as an [`Outcome`]. Unlike [`outcome_of`], it does not need a copy of the reply.
#[must_use]
pub fn encoded_outcome(result: &Result<Reply, Error>) -> Vec<u8> {
    let Ok(reply) = result else {
        return outcome_of(result.clone()).encode_to_vec();
    };

    // The outcome has only this field. The extra bytes are for its tag and its length.
    let mut encoded = Vec::with_capacity(reply.encoded_len() + 4);
    prost::encoding::message::encode(REPLY_TAG, reply, &mut encoded);
    debug_assert_eq!(
        encoded,
        outcome_of(result.clone()).encode_to_vec(),
        "a repeated command would be answered otherwise"
    );
    encoded
}

/// Converts a command's result into its message.
#[must_use]
pub fn outcome_of(result: Result<Reply, Error>) -> Outcome {
    let outcome = match result {
        Ok(reply) => outcome::Outcome::Reply(reply),
        Err(error) => {
            let round_trip = || Error::from(Refusal::from(error.clone()));
            debug_assert!(
                error == Error::Moved || round_trip() == error,
                "a repeated command would be refused otherwise"
            );
            outcome::Outcome::Refusal(error.into())
        }
    };
    Outcome {
        outcome: Some(outcome),
    }
}

/// Converts an outcome back into the command's result.
///
/// # Errors
/// The stored refusal, or `Internal` for an outcome of a kind that this release does not know.
pub fn result_of(outcome: Outcome) -> Result<Reply, Error> {
    match outcome.outcome {
        Some(outcome::Outcome::Reply(reply)) => Ok(reply),
        Some(outcome::Outcome::Refusal(refusal)) => Err(refusal.into()),
        None => Err(Error::Internal("an outcome of a newer version".into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mainstay_api::temporal::failure::v1::Failure;

    #[test]
    fn nothing_of_a_refusal_is_lost() {
        let text = || "t".to_string();
        let failure = Box::new(Failure {
            message: "f".into(),
            ..Failure::default()
        });
        let errors = [
            Error::NotFound(text()),
            Error::InvalidArgument(text()),
            Error::FailedPrecondition(text()),
            Error::WorkflowNotReady(text()),
            Error::AlreadyStarted {
                message: text(),
                start_request_id: "a".into(),
                run_id: "b".into(),
                first_execution_run_id: "c".into(),
            },
            Error::NamespaceNotFound(text()),
            Error::NamespaceAlreadyExists(text()),
            Error::AlreadyExists(text()),
            Error::ResourceExhausted {
                cause: ResourceExhaustedCause::BusyWorkflow,
                message: text(),
            },
            Error::QueryFailed {
                message: text(),
                failure,
            },
            Error::Aborted(text()),
            Error::DeadlineExceeded(text()),
            Error::Unavailable(text()),
            Error::Unimplemented(text()),
            Error::Internal(text()),
        ];
        for error in errors {
            assert_eq!(
                encoded_outcome(&Err(error.clone())),
                outcome_of(Err(error.clone())).encode_to_vec()
            );
            assert_eq!(result_of(outcome_of(Err(error.clone()))), Err(error));
        }
    }

    #[test]
    fn an_outcome_is_encoded_as_its_message() {
        let reply = crate::empty();
        assert_eq!(
            encoded_outcome(&Ok(reply.clone())),
            outcome_of(Ok(reply)).encode_to_vec()
        );
    }

    #[test]
    fn coded_errors_travel_as_the_kinds_that_earlier_releases_know() {
        for (error, kind) in [
            (Error::Discarded, Kind::Internal),
            (Error::DiscardPending, Kind::Unavailable),
            (
                Error::BadCommandSequence("invalid command sequence: []".into()),
                Kind::InvalidArgument,
            ),
            (Error::CompletionPagesLost, Kind::Aborted),
        ] {
            let refusal = Refusal::from(error.clone());
            assert_eq!((refusal.kind(), Error::from(refusal)), (kind, error));
        }
    }
}
