//! The three limits of search attributes: their number, the size of one value, and the size of all.
//!
//! A run can be above a limit: an earlier release did not check it, an operator has lowered it, or the server has added
//! attributes of its own. Such a run must keep working. So each check takes what the run *holds*, and allows as much as that.

use std::fmt;

use mainstay_api::temporal::common::v1::SearchAttributes;
use mainstay_base::Limits;
use prost::Message;

use crate::state::search_attributes::is_set_by_server;

/// More than the encoding and the types that SDKs and the server put into the metadata of a value.
const ORDINARY_METADATA_BYTES: usize = 256;

/// The limit that search attributes exceed. It is displayed in Temporal's words.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Excess {
    /// There are too many.
    Count {
        /// How many.
        count: usize,
        /// The limit.
        max: usize,
    },
    /// One value is too large.
    ValueSize {
        /// Its attribute.
        name: String,
        /// Its bytes.
        size: usize,
        /// The limit.
        max: usize,
    },
    /// All of them together are too large.
    TotalSize {
        /// Their bytes, with names and metadata.
        size: usize,
        /// The limit.
        max: usize,
    },
}

impl Excess {
    /// The key of the setting that raises the limit.
    pub(crate) fn setting(&self) -> &'static str {
        match self {
            Self::Count { .. } => "frontend.searchAttributesNumberOfKeysLimit",
            Self::ValueSize { .. } => "frontend.searchAttributesSizeOfValueLimit",
            Self::TotalSize { .. } => "frontend.searchAttributesTotalSizeLimit",
        }
    }
}

impl fmt::Display for Excess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Count { count, max } => {
                write!(f, "number of search attributes {count} exceeds limit {max}")
            }
            Self::ValueSize { name, size, max } => write!(
                f,
                "search attribute {name} value size {size} exceeds size limit {max}"
            ),
            Self::TotalSize { size, max } => write!(
                f,
                "total size of search attributes {size} exceeds size limit {max}"
            ),
        }
    }
}

impl std::error::Error for Excess {}

/// Checks the number of attributes in one request, command or event.
///
/// # Errors
/// If there are more than the limit, and more than are `held`.
pub fn check_count(
    given: &SearchAttributes,
    held: Option<&SearchAttributes>,
    limits: &Limits,
) -> Result<(), Excess> {
    let count = given.indexed_fields.len();
    let max = limits.attribute_count as usize;
    let held_count = held.map_or(0, |held| held.indexed_fields.len());

    if count > max.max(held_count) {
        return Err(Excess::Count { count, max });
    }
    Ok(())
}

/// Checks the sizes of all the attributes that a run is to have.
///
/// # Errors
/// If a value or the total is larger than its limit, and larger than in what is `held`. A run that is above the total by
/// its own attributes is held only to the limit of each value.
pub fn check_sizes(
    attributes: &SearchAttributes,
    held: Option<&SearchAttributes>,
    limits: &Limits,
) -> Result<(), Excess> {
    let max = limits.attribute_size as usize;
    for (name, value) in &attributes.indexed_fields {
        let size = value.data.len();
        let held_value = held.and_then(|held| held.indexed_fields.get(name));
        if size > max.max(held_value.map_or(0, |held| held.data.len())) {
            let name = name.clone();
            return Err(Excess::ValueSize { name, size, max });
        }
    }

    let max = limits.attributes_size as usize;
    let size = attributes.encoded_len();
    if size <= max.max(held.map_or(0, Message::encoded_len)) {
        return Ok(());
    }

    // A run above the total would otherwise be stuck at its next `patched`, or when a counter gains a digit. It stays
    // bounded, since a namespace has only so many attributes.
    let is_excused = held.is_some_and(|held| {
        let [of_user, _] = by_origin(held);
        of_user.encoded_len() > max && has_ordinary_metadata(attributes, held)
    });
    if is_excused {
        Ok(())
    } else {
        Err(Excess::TotalSize { size, max })
    }
}

/// Checks the sizes of the attributes that an imported run has at the end of its history.
pub(crate) fn check_imported(attributes: &SearchAttributes, limits: &Limits) -> Result<(), Excess> {
    // What a server has added came on top of the total, so each part is checked by itself.
    by_origin(attributes)
        .iter()
        .try_for_each(|part| check_sizes(part, None, limits))
}

/// How many of the attributes of an event a client or the workflow has set.
pub(crate) fn count_of_user(attributes: Option<&SearchAttributes>) -> usize {
    let names = attributes.iter().flat_map(|all| all.indexed_fields.keys());
    names.filter(|name| !is_set_by_server(name)).count()
}

/// Splits attributes into those that a client or the workflow has set, and those of the server.
fn by_origin(attributes: &SearchAttributes) -> [SearchAttributes; 2] {
    let fields = attributes.indexed_fields.clone().into_iter();
    let (of_server, of_user) = fields.partition(|(name, _)| is_set_by_server(name));
    [of_user, of_server].map(|indexed_fields| SearchAttributes { indexed_fields })
}

/// Whether no value has unusually large metadata, except as it is `held`. Only the total bounds metadata.
fn has_ordinary_metadata(attributes: &SearchAttributes, held: &SearchAttributes) -> bool {
    attributes.indexed_fields.iter().all(|(name, value)| {
        let metadata_size = value.encoded_len() - value.data.len();
        metadata_size <= ORDINARY_METADATA_BYTES || held.indexed_fields.get(name) == Some(value)
    })
}
