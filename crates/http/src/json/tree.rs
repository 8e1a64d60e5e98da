//! Parses the JSON of a message into its canonical tree, led by the message's descriptor. Limits hold while it parses, and what a payload
//! holds never becomes a tree, so memory stays in proportion to the text.

use std::cell::{Cell, RefCell};
use std::fmt;

use mainstay_api::wire::repeated_max;
use mainstay_base::limits::JSON_ELEMENTS_MAX;
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use serde::de::{Deserialize, DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};

use super::{causes, shorthand, spelling};
use crate::PayloadReading;

const FAILURE: &str = "temporal.api.failure.v1.Failure";
/// How many elements of the tree an expanded payload counts as: two objects and an entry.
const ELEMENTS_OF_PAYLOAD: usize = 3;

/// The canonical JSON of a message.
pub(super) fn read(
    message: &MessageDescriptor,
    text: &[u8],
    reading: PayloadReading,
) -> Result<Value, String> {
    parse(
        message,
        text,
        &ParseState {
            reading,
            ..ParseState::default()
        },
    )
}

/// Like [`read`], for a message from a file, whose payloads may have fields that this release does not know.
pub(super) fn read_recorded(message: &MessageDescriptor, text: &[u8]) -> Result<Value, String> {
    parse(
        message,
        text,
        &ParseState {
            is_recorded: true,
            ..ParseState::default()
        },
    )
}

fn parse(message: &MessageDescriptor, text: &[u8], state: &ParseState) -> Result<Value, String> {
    let mut parser = serde_json::Deserializer::from_slice(text);
    let root = Node {
        state,
        shape: Shape::Message(message.clone()),
        field: "the request",
        is_map_value: false,
    };

    let parsed = root
        .deserialize(&mut parser)
        .and_then(|value| parser.end().map(|()| value));
    parsed.map_err(|error| {
        state
            .exceeded
            .take()
            .unwrap_or_else(|| format!("invalid JSON: {error}"))
    })
}

/// The first elements of an array, unparsed: one more than `max` if it has more. None if it is no array.
pub(crate) fn elements(array: &RawValue, max: usize) -> Option<Vec<&RawValue>> {
    struct First(usize);
    impl<'de> Visitor<'de> for First {
        type Value = Vec<&'de RawValue>;

        fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            formatter.write_str("an array")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Self::Value, A::Error> {
            let mut first = Vec::new();
            while let Some(element) = elements.next_element()? {
                if first.len() <= self.0 {
                    first.push(element);
                }
            }
            Ok(first)
        }
    }

    serde_json::Deserializer::from_str(array.get())
        .deserialize_seq(First(max))
        .ok()
}

/// What all nodes of one tree share.
#[derive(Default)]
struct ParseState {
    reading: PayloadReading,
    /// Whether the text is from a file, and not from a request.
    is_recorded: bool,
    /// How many elements the tree has so far.
    elements: Cell<usize>,
    /// The limit that ended the parse. It is kept here, since the parser would add a position to it.
    exceeded: RefCell<Option<String>>,
}

/// What the descriptor says about a value, as far as the parse depends on it.
#[derive(Clone)]
enum Shape {
    /// A value that is taken as it is.
    Plain,
    /// A scalar or a well-known type, which may have several spellings.
    Scalar(Kind),
    Message(MessageDescriptor),
    /// A failure whose chain of causes has been shortened already.
    Fields(MessageDescriptor),
    List(Box<Shape>),
    Map(Box<Shape>),
}

impl Shape {
    fn of_kind(kind: Kind) -> Self {
        match kind {
            Kind::Message(message) if !message.full_name().starts_with("google.protobuf.") => {
                Self::Message(message)
            }
            kind => Self::Scalar(kind),
        }
    }

    fn of_field(field: &FieldDescriptor) -> Self {
        match field.kind() {
            Kind::Message(entry) if field.is_map() => {
                Self::Map(Self::of_kind(entry.map_entry_value_field().kind()).into())
            }
            kind if field.is_list() => Self::List(Self::of_kind(kind).into()),
            // The chain was shortened as a whole at the outermost failure.
            Kind::Message(cause)
                if cause.full_name() == FAILURE && cause == *field.parent_message() =>
            {
                Self::Fields(cause)
            }
            kind => Self::of_kind(kind),
        }
    }
}

/// One value that is about to be parsed.
#[derive(Clone)]
struct Node<'a> {
    state: &'a ParseState,
    shape: Shape,
    /// The name of the field that the value is, or is inside of, for limits and errors.
    field: &'a str,
    /// Whether the value is one of a map, such as a header or a field of a memo.
    is_map_value: bool,
}

impl Node<'_> {
    fn with(&self, shape: Shape) -> Self {
        Self { shape, ..*self }
    }

    /// Records that the value exceeds a limit, and returns the error that ends the parse.
    fn exceeds<E: Error>(&self, problem: &str) -> E {
        self.state
            .exceeded
            .replace(Some(format!("{} {problem}", self.field)));
        E::custom(problem)
    }

    /// Counts `more` elements against the limit of the whole tree.
    fn count<E: Error>(&self, more: usize) -> Result<(), E> {
        self.state.elements.update(|elements| elements + more);
        if self.state.elements.get() > JSON_ELEMENTS_MAX {
            return Err(self.exceeds(&format!(
                "exceeds the limit of {JSON_ELEMENTS_MAX} elements in the JSON of a request"
            )));
        }
        Ok(())
    }

    /// Counts the element with which an array or map reaches `length`. An object has counted itself in `visit_map`.
    fn count_element<E: Error>(&self, length: usize, element: &Value) -> Result<(), E> {
        let max = repeated_max(self.field);
        if length > max {
            return Err(self.exceeds(&format!("has more than {max} elements, which is the limit")));
        }
        self.count(usize::from(!element.is_object()))
    }

    /// Parses this node from a text of its own.
    fn parse<E: Error>(self, text: &str) -> Result<Value, E> {
        self.deserialize(&mut serde_json::Deserializer::from_str(text))
            .map_err(E::custom)
    }
}

impl<'de> DeserializeSeed<'de> for Node<'_> {
    type Value = Value;

    /// Parses one value into canonical JSON. A payload in shorthand, the JSON that it holds, is expanded to metadata
    /// and data. A failure's chain of causes is shortened before it is parsed.
    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Value, D::Error> {
        match &self.shape {
            Shape::Message(message)
                if shorthand::Kind::of(message) == Some(shorthand::Kind::Payload) =>
            {
                let raw = <&RawValue>::deserialize(parser)?;
                // In a history file, an object whose metadata name an encoding is a payload, whatever else it has.
                if self.state.is_recorded && shorthand::has_encoding(raw) {
                    return self.with(Shape::Plain).parse(raw.get());
                }
                let expanded = shorthand::expanded(raw, self.state.reading, self.is_map_value);
                match expanded.map_err(D::Error::custom)? {
                    Some(payload) => self.count(ELEMENTS_OF_PAYLOAD).map(|()| payload),
                    None => self.with(Shape::Plain).parse(raw.get()),
                }
            }
            Shape::Message(message) if message.full_name() == FAILURE => {
                let raw = <&RawValue>::deserialize(parser)?;
                // `Shape::Fields` is a failure that has been shortened, so this arm does not take it again.
                self.with(Shape::Fields(message.clone()))
                    .parse(&causes::shortened(raw.get()))
            }
            _ => parser.deserialize_any(self),
        }
    }
}

/// The value of a field, where null means that the field is not set. In a list or map, null is a payload instead.
struct Nullable<'a>(Node<'a>);

impl<'de> DeserializeSeed<'de> for Nullable<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Value, D::Error> {
        parser.deserialize_option(self)
    }
}

impl<'de> Visitor<'de> for Nullable<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("JSON")
    }

    fn visit_none<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, parser: D) -> Result<Value, D::Error> {
        self.0.deserialize(parser)
    }
}

impl<'de> Visitor<'de> for Node<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("JSON")
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        // The number of an enum value may be written as `2.0`.
        let whole_number = match self.shape {
            Shape::Scalar(Kind::Enum(_)) => spelling::whole_number(value),
            _ => None,
        };
        Ok(whole_number.unwrap_or_else(|| value.into()))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Value, E> {
        Ok(match &self.shape {
            Shape::Scalar(kind) => spelling::canonical(kind, value),
            _ => value.into(),
        })
    }

    /// Parses an array, with the shape that the descriptor gives its elements, and counts them against the limits.
    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Value, A::Error> {
        let shape = match &self.shape {
            Shape::List(shape) => Shape::clone(shape),
            // An array in the place of `Payloads` is shorthand for its one field.
            Shape::Message(message)
                if shorthand::Kind::of(message) == Some(shorthand::Kind::Payloads) =>
            {
                let list = message
                    .get_field_by_name("payloads")
                    .map_or(Shape::Plain, |field| Shape::of_field(&field));
                let mut payloads = json!({});
                payloads["payloads"] = self.with(list).visit_seq(elements)?;
                return Ok(payloads);
            }
            _ => Shape::Plain,
        };

        let mut list = Vec::new();
        while let Some(element) = elements.next_element_seed(self.with(shape.clone()))? {
            self.count_element(list.len() + 1, &element)?;
            list.push(element);
        }
        Ok(list.into())
    }

    /// Parses an object, which is a message, a map or plain JSON, and counts it against the limits. Each value is
    /// parsed with the shape of its field; unknown keys are kept.
    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        self.count(1)?;

        let mut object = Map::new();
        while let Some(key) = entries.next_key::<String>()? {
            let field = match &self.shape {
                Shape::Message(message) | Shape::Fields(message) => message
                    .get_field_by_json_name(&key)
                    .or_else(|| message.get_field_by_name(&key)),
                _ => None,
            };

            let value = match (&field, &self.shape) {
                (Some(field), _) => {
                    let node = Node {
                        state: self.state,
                        shape: Shape::of_field(field),
                        field: field.name(),
                        is_map_value: false,
                    };
                    entries.next_value_seed(Nullable(node))?
                }
                (None, Shape::Map(shape)) => {
                    let node = Node {
                        is_map_value: true,
                        ..self.with(Shape::clone(shape))
                    };
                    entries.next_value_seed(node)?
                }
                (None, _) => entries.next_value_seed(self.with(Shape::Plain))?,
            };

            // Known fields are bounded by the descriptor; entries of maps and unknown keys are not.
            if field.is_none() {
                self.count_element(object.len() + 1, &value)?;
            }
            object.insert(key, value);
        }
        Ok(object.into())
    }
}
