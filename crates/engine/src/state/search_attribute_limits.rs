//! The three limits of search attributes: their number, the size of one value, and the size of all.
//!
//! A run can be above a limit: an earlier release did not check it, an operator has lowered it, or the server has added
//! attributes of its own. Such a run must keep working. So each check takes what the run *holds*, and allows as much as that.

use std::fmt;

use mainstay_api::temporal::common::v1::SearchAttributes;
use mainstay_base::Limits;
use prost::Message;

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
/// If a value or the total is larger than its limit, and larger than in what is `held`.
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
    if size > max.max(held.map_or(0, Message::encoded_len)) {
        return Err(Excess::TotalSize { size, max });
    }
    Ok(())
}
