//! One pass over an encoded message by its schema: counts what a decoder would allocate, and rewrites chains of causes that are too long.
//!
//! `Failure.cause` is walked in a loop. The schema's other cycles, such as the failures of Nexus, are refused beyond [`NESTING_MAX`].

use mainstay_base::limits::{
    FAILURE_DEPTH_MAX, HISTORY_COUNT_CEILING, LONG_REPEATED_MAX, NESTING_MAX, REPEATED_MAX,
    REQUEST_ELEMENTS_MAX, STRING_SIZE_MAX,
};
use prost::encoding::WireType;

use super::failure::{CAUSE, Chain};
use super::fields::{RawField, fields, put_head};
use super::schema::{Field, Kind, Schema};

/// Fields of one message type. A test holds the schema to it.
pub(super) const FIELDS_MAX: usize = 128;

/// Repeated fields that users fill with more than [`REPEATED_MAX`] elements.
const LONG_REPEATED: [&str; 3] = ["commands", "executions", "target_executions"];
/// Strings that the blob size limit applies to. A worker that is refused one would only send it again, so they are cut or fail its task.
const BLOB_STRINGS: [&str; 4] = ["control", "error_message", "message", "stack_trace"];

/// The messages in an `Any` that the server decodes: a worker's answers to updates.
const UPDATE_PACKAGE: &str = "temporal.api.update.v1";
const UPDATE_ANSWERS: [&str; 3] = ["Acceptance", "Rejection", "Response"];
/// Field numbers of `Any`.
const TYPE_URL: u32 = 1;
const VALUE: u32 = 2;

/// How many elements the repeated field of this name may have.
#[must_use]
pub fn repeated_max(field: &str) -> usize {
    if field == "events" {
        // The namespace's own limit is checked when the history is imported.
        HISTORY_COUNT_CEILING as usize
    } else if LONG_REPEATED.contains(&field) {
        LONG_REPEATED_MAX
    } else {
        REPEATED_MAX
    }
}

/// A limit that a request exceeds.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} {problem}", if path.is_empty() { "the request".into() } else { path.join(".") })]
pub struct Violation {
    /// Field names from the request down.
    path: Vec<&'static str>,
    problem: Problem,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Problem {
    #[error("has more than {0} elements, which is the limit")]
    Repeated(usize),
    #[error(
        "exceeds the limit of {REQUEST_ELEMENTS_MAX} elements in all repeated fields and maps of a request"
    )]
    Elements,
    #[error("has {0} bytes, and the limit is {STRING_SIZE_MAX}")]
    String(usize),
    #[error("is nested more than {NESTING_MAX} messages deep, which is the limit")]
    Nesting,
    /// A decoder would merge them, and each would be within the limits by itself.
    #[error("is encoded more than once, and the limit is 1")]
    Duplicate,
    /// No message of the API has one, and they nest without a length.
    #[error("has a protobuf group, and the limit is 0")]
    Group,
}

impl From<Problem> for Violation {
    fn from(problem: Problem) -> Self {
        Self {
            path: Vec::new(),
            problem,
        }
    }
}

/// A message with its chains shortened. None if it stays as it is.
type Rewritten = Result<Option<Vec<u8>>, Violation>;

/// The state of one pass.
pub(super) struct Scan {
    /// Chains of more failures than this are shortened.
    depth_max: usize,
    /// Whether any limits on fields are enforced.
    checks_counts: bool,
    /// Whether the length of strings is among them.
    checks_strings: bool,
    /// The elements of repeated fields and maps that were seen so far.
    elements: usize,
    /// Messages around the one that is read.
    nesting: usize,
}

impl Scan {
    /// A pass that enforces all limits of a request.
    pub(super) fn of_request() -> Self {
        Self {
            depth_max: FAILURE_DEPTH_MAX,
            checks_counts: true,
            checks_strings: true,
            elements: 0,
            nesting: 0,
        }
    }

    /// Enforces no limit: what is stored stays readable.
    pub(super) fn of_stored(depth_max: usize) -> Self {
        Self {
            depth_max,
            checks_counts: false,
            checks_strings: false,
            elements: 0,
            nesting: 0,
        }
    }

    /// Checks an encoded message of this type against the limits, and shortens its chains of causes. Returns the
    /// rewritten message, or `None` if it stays as it is.
    pub(super) fn message(&mut self, schema: &Schema, bytes: &[u8]) -> Rewritten {
        // A type that cannot contain a failure has nothing to shorten, and is entered only to enforce the limits.
        if !schema.holds_failure {
            return if self.checks_counts {
                self.fields(schema, bytes, |_, field| field.message())
            } else {
                Ok(None)
            };
        }

        if schema.is("temporal.api.failure.v1", "Failure") {
            self.failure(schema, bytes)
        } else if schema.is("google.protobuf", "Any") {
            // The content of an `Any` is entered only if it is of a type that the server decodes.
            let packed = packed_in(bytes);
            self.fields(schema, bytes, |number, _| {
                packed.filter(|_| number == VALUE)
            })
        } else if schema.is("temporal.api.history.v1", "HistoryEvent") {
            // Imported events were stored once, and are decoded one at a time. So their strings may have any length,
            // and each event's elements are counted separately.
            let mut event_scan = Self {
                elements: 0,
                checks_strings: false,
                ..*self
            };
            event_scan.fields(schema, bytes, |_, field| field.message())
        } else {
            self.fields(schema, bytes, |_, field| field.message())
        }
    }

    /// Checks the failures of a chain that are kept, one after the other, and shortens the chain if it is too long.
    fn failure(&mut self, schema: &Schema, bytes: &[u8]) -> Rewritten {
        let chain = Chain::of(bytes, self.depth_max);
        for link in &chain.kept {
            self.fields(schema, link.encoded, |number, field| {
                field.message().filter(|_| number != CAUSE)
            })?;
        }
        Ok(chain.shortened())
    }

    /// Checks each field of a message, and enters those for which `inner` returns a type. Returns a copy if one of them was rewritten.
    fn fields(
        &mut self,
        schema: &Schema,
        bytes: &[u8],
        inner: impl Fn(u32, &Field) -> Option<&'static Schema>,
    ) -> Rewritten {
        let mut counts = [0_u32; FIELDS_MAX];
        // The copy is begun at the first rewritten field. It has the input up to the offset `copied`.
        let mut out: Option<Vec<u8>> = None;
        let mut copied = 0;

        for raw in fields(bytes) {
            if matches!(raw.wire_type, WireType::StartGroup | WireType::EndGroup) {
                return Err(Problem::Group.into());
            }
            // A decoder skips unknown fields.
            let Some((at, field)) = schema.field(raw.number) else {
                continue;
            };

            // Adds this field to a violation's path. A field that is nested in itself too deeply is named once.
            let within = |mut violation: Violation| {
                let is_repetition = violation.problem == Problem::Nesting
                    && violation.path.first() == Some(&field.name);
                if !is_repetition {
                    violation.path.insert(0, field.name);
                }
                violation
            };
            if self.checks_counts
                && let Some(count) = counts.get_mut(at)
            {
                self.check(field, &raw, count)
                    .map_err(|problem| within(problem.into()))?;
            }

            let Some(inner) = inner(raw.number, field) else {
                continue;
            };
            if self.nesting == NESTING_MAX {
                return Err(within(Problem::Nesting.into()));
            }
            self.nesting += 1;
            let rewritten = self.message(inner, raw.content).map_err(within)?;
            self.nesting -= 1;

            if let Some(content) = rewritten {
                let out = out.get_or_insert_default();
                out.extend_from_slice(&bytes[copied..raw.span.start]);
                put_head(out, raw.number, content.len());
                out.extend_from_slice(&content);
                copied = raw.span.end;
            }
        }

        if let Some(out) = &mut out {
            out.extend_from_slice(&bytes[copied..]);
        }
        Ok(out)
    }

    /// Checks one occurrence of a field against the limits. `count` has the field's elements so far, and is updated.
    fn check(&mut self, field: &Field, raw: &RawField<'_>, count: &mut u32) -> Result<(), Problem> {
        const { assert!(REPEATED_MAX < LONG_REPEATED_MAX) };

        let is_long = raw.content.len() > STRING_SIZE_MAX && matches!(field.kind, Kind::String);
        if is_long && self.checks_strings && !BLOB_STRINGS.contains(&field.name) {
            return Err(Problem::String(raw.content.len()));
        }

        let elements = match (field.kind, raw.wire_type) {
            // Packed: each varint ends with a byte below 128.
            (Kind::Number, WireType::LengthDelimited) => {
                raw.content.iter().filter(|byte| **byte < 0x80).count()
            }
            _ => 1,
        };
        let total = *count as usize + elements;
        *count = u32::try_from(total).unwrap_or(u32::MAX);

        // A singular field may occur several times on the wire. That is refused only for messages.
        if !field.is_repeated {
            return if total > 1 && matches!(field.kind, Kind::Message(_)) {
                Err(Problem::Duplicate)
            } else {
                Ok(())
            };
        }

        // The first comparison spares most fields the lookup by name.
        if total > REPEATED_MAX && total > repeated_max(field.name) {
            return Err(Problem::Repeated(repeated_max(field.name)));
        }
        self.elements += elements;
        if self.elements > REQUEST_ELEMENTS_MAX {
            Err(Problem::Elements)
        } else {
            Ok(())
        }
    }
}

/// The type of what an `Any` holds, if the server decodes that.
fn packed_in(any: &[u8]) -> Option<&'static Schema> {
    // As in a decoder, the last occurrence of a field counts.
    let url_field = fields(any)
        .filter(|field| field.number == TYPE_URL)
        .last()?;
    let url = str::from_utf8(url_field.content).ok()?;
    let name = url
        .rsplit('/')
        .next()?
        .strip_prefix(UPDATE_PACKAGE)?
        .strip_prefix('.')?;

    if !UPDATE_ANSWERS.contains(&name) {
        return None;
    }
    Schema::named(UPDATE_PACKAGE, name)
}
