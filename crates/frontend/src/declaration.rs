//! Builds the declaration of a namespace for [`mainstay_node::Config`], and refuses what the API would refuse of a client.

use std::time::Duration;

use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::enums::v1::IndexedValueType;
use mainstay_base::features;
use mainstay_base::limits::ID_LENGTH_MAX;

use crate::status::{Refusal, status_of};
use crate::workflow_service::namespaces::{
    RETENTION_MAX, SYSTEM_NAMESPACE, check_size, parse_lost_worker_timeout,
};
use crate::{operator, validate};

/// The shortest retention that can be declared, in nanoseconds. The dynamic configuration can lower that of clients,
/// but it may change while a server runs.
const RETENTION_MIN: i64 = 3_600 * mainstay_base::time::NANOS_PER_SECOND;

/// Why a part of a declaration is invalid.
#[derive(Debug, thiserror::Error)]
pub enum DeclarationError {
    /// A name or a key is empty.
    #[error("the name is empty")]
    Empty,
    /// The name is that of Temporal's own namespace, or of an attribute that the server sets.
    #[error("the name is reserved")]
    Reserved,
    /// The retention is too short or too long.
    #[error("a retention must be between 1h and 100 years")]
    Retention,
    /// What a client would be told.
    #[error("{0}")]
    Refused(String),
}

impl From<Refusal> for DeclarationError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(status_of(&refusal).message().to_owned())
    }
}

/// What a namespace is declared to have. A method that fails leaves it as it was.
#[derive(Clone, Debug, Default)]
pub struct Declaration(NamespaceRecord);

impl Declaration {
    /// Declares a namespace, with nothing but its name.
    ///
    /// # Errors
    /// If no client could register that name.
    pub fn new(name: &str) -> Result<Self, DeclarationError> {
        if name.is_empty() {
            return Err(DeclarationError::Empty);
        }
        if name == SYSTEM_NAMESPACE {
            return Err(DeclarationError::Reserved);
        }
        validate::at_most("the name", name.len(), "bytes", ID_LENGTH_MAX)?;

        Ok(Self(NamespaceRecord {
            name: name.into(),
            ..NamespaceRecord::default()
        }))
    }

    /// The name of the namespace.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Sets the retention.
    ///
    /// # Errors
    /// If it is out of range.
    pub fn set_retention(&mut self, retention: Duration) -> Result<(), DeclarationError> {
        self.0.retention_ns = i64::try_from(retention.as_nanos())
            .ok()
            .filter(|nanos| (RETENTION_MIN..=RETENTION_MAX).contains(nanos))
            .ok_or(DeclarationError::Retention)?;
        Ok(())
    }

    /// Sets one key of the data.
    ///
    /// # Errors
    /// If the key is one that the server reads and the value is invalid for it, or the namespace becomes too large.
    pub fn set_data(&mut self, key: &str, value: &str) -> Result<(), DeclarationError> {
        if key.is_empty() {
            return Err(DeclarationError::Empty);
        }

        let mut record = self.0.clone();
        record.data.insert(key.into(), value.into());
        record.lost_worker_timeout_ns =
            parse_lost_worker_timeout(&record.data)?.unwrap_or_default();
        // The cluster's level is not known yet. The node holds a key back until the level allows it.
        validate::search_attributes::filter_rules(&record.data, features::NEWEST)?;
        // The allowlist may change while a server runs, so a URL is held to it only when a notice is sent.
        validate::close_rules::entry(key, value)?;
        validate::close_rules::one_target(&record.data)?;
        check_size(&record)?;

        self.0 = record;
        Ok(())
    }

    /// Sets the type of one custom search attribute.
    ///
    /// # Errors
    /// If no client could add the attribute.
    pub fn set_attribute(
        &mut self,
        name: &str,
        kind: IndexedValueType,
    ) -> Result<(), DeclarationError> {
        if operator::is_reserved(name) {
            return Err(DeclarationError::Reserved);
        }

        let mut record = self.0.clone();
        record.search_attributes.remove(name);
        operator::add_attribute(&mut record, name, kind)?;
        check_size(&record)?;

        self.0 = record;
        Ok(())
    }

    /// The form in which a node takes it.
    #[must_use]
    pub fn into_record(self) -> NamespaceRecord {
        self.0
    }
}
