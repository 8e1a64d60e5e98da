//! Why the dynamic configuration cannot be used.

use std::path::PathBuf;

use mainstay_base::limits::BLOB_SIZE_CEILING;
use thiserror::Error;

use crate::serve::settings_file::{Mistake, SettingsFileError};

/// The example in the error about the allowed addresses of callbacks.
const ADDRESS_RULES_EXAMPLE: &str =
    r#"[{"Pattern": "*.example.com:7243", "AllowInsecure": false}]"#;

/// Why the dynamic configuration file, or the values that are combined with it, cannot be used.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum DynamicConfigError {
    #[error(transparent)]
    Unreadable(#[from] SettingsFileError),
    #[error("{path}{}", first_mistake(mistakes))]
    InvalidFile {
        path: PathBuf,
        mistakes: Vec<Mistake>,
    },
    #[error(transparent)]
    Value(#[from] ValueError),
}

fn first_mistake(mistakes: &[Mistake]) -> String {
    match mistakes.first() {
        Some(first) => format!(", line {}: {}", first.line, first.what),
        None => String::new(),
    }
}

/// Why a single value is invalid.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum ValueError {
    #[error("--dynamic-config-value {pair} is not KEY=JSON")]
    NotAPair { pair: String },
    #[error("{key} must be {expected}, not {value}")]
    WrongType {
        key: String,
        value: String,
        expected: &'static str,
    },
    #[error("{key} needs a single value")]
    NeedsScalar { key: &'static str },
    #[error("{key} needs a list of at most {items_max} plain items")]
    NeedsList { key: &'static str, items_max: usize },
    #[error("{key} is {value}, and must be at least 1")]
    BelowOne { key: String, value: String },
    #[error("{key} must be at most 1h, got {value}")]
    AboveOneHour { key: String, value: String },
    #[error("{key} is {size}, and must be 1 to {BLOB_SIZE_CEILING}")]
    BlobSizeTooSmall { key: String, size: i64 },
    #[error(
        "{key} is {size}, and must be 1 to {BLOB_SIZE_CEILING}: payloads over {} MiB are not supported. Lower the value, and keep \
         larger data outside of workflows",
        BLOB_SIZE_CEILING >> 20
    )]
    BlobSizeTooLarge { key: String, size: i64 },
    #[error("{key} is {value}, but {reason}")]
    InvalidTemplate {
        key: String,
        value: String,
        reason: &'static str,
    },
    /// `reason` is the JSON parser's error as text, since that error cannot be compared.
    #[error("{key} must be a list such as {ADDRESS_RULES_EXAMPLE}: {reason}")]
    InvalidAddressRules { key: String, reason: String },
}
