//! The messages and fields of all descriptors as a static table, which `build/schema.rs` generates.

use std::sync::LazyLock;

use prost::Name;

use crate::temporal::history::v1::HistoryEvent;

/// A message type.
#[derive(Debug)]
pub(super) struct Schema {
    pub(super) package: &'static str,
    /// Within the package; a nested type has the names of those around it.
    pub(super) name: &'static str,
    /// Whether an RPC takes it.
    pub(super) is_request: bool,
    /// Whether it can contain a `Failure` at any depth.
    pub(super) holds_failure: bool,
    /// Whether it can contain, at any depth, a field that is above the first feature level.
    pub(super) holds_later_field: bool,
    /// Sorted by number.
    pub(super) fields: &'static [Field],
}

/// A field of a message type.
#[derive(Debug)]
pub(super) struct Field {
    pub(super) number: u32,
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    /// Maps are repeated, too.
    pub(super) is_repeated: bool,
    /// For a stored field of Temporal's API, the first feature level that knows it. It is 1 for all others.
    pub(super) level: u32,
}

/// The type of a field.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Number,
    String,
    Bytes,
    /// By its place in the table.
    Message(u16),
}

include!(concat!(env!("OUT_DIR"), "/schema.rs"));

impl Schema {
    /// The schema of a top-level message type.
    pub(super) fn of<M: Name>() -> Option<&'static Self> {
        Self::named(M::PACKAGE, M::NAME)
    }

    /// That of `HistoryEvent`, without a search: it is needed for every event that is written.
    pub(super) fn event() -> Option<&'static Self> {
        static EVENT: LazyLock<Option<&Schema>> = LazyLock::new(Schema::of::<HistoryEvent>);
        *EVENT
    }

    /// The schema of the message type with this package and name.
    pub(super) fn named(package: &str, name: &str) -> Option<&'static Self> {
        let at = MESSAGES
            .binary_search_by(|schema| (schema.package, schema.name).cmp(&(package, name)))
            .ok()?;
        MESSAGES.get(at)
    }

    pub(super) fn is(&self, package: &str, name: &str) -> bool {
        self.name == name && self.package == package
    }

    /// The field with this number, and its place among the fields.
    pub(super) fn field(&self, number: u32) -> Option<(usize, &'static Field)> {
        let at = self
            .fields
            .binary_search_by_key(&number, |field| field.number)
            .ok()?;
        Some((at, self.fields.get(at)?))
    }

    #[cfg(test)]
    pub(super) fn all() -> &'static [Self] {
        &MESSAGES
    }
}

impl Field {
    /// Its type, if that is a message.
    pub(super) fn message(&self) -> Option<&'static Schema> {
        match self.kind {
            Kind::Message(at) => MESSAGES.get(usize::from(at)),
            Kind::Number | Kind::String | Kind::Bytes => None,
        }
    }
}
