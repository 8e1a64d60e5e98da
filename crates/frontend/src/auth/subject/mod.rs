//! What an audit event says about a request besides its namespace and workflow. Every method of the kind `Change`
//! needs a subject in one of these modules. What only its handler knows is added later; see `changes`.

mod access;
mod cluster;
mod namespaces;
mod nexus;
mod routing;
mod work;

use std::any::Any;
use std::fmt::Display;
use std::sync::{Arc, Mutex};

pub(super) use mainstay_access::audit::duration_text;
use mainstay_access::audit::{AuditDetails, AuditValues};

/// The subject of a call that is running. Its handler may complete it.
pub(crate) type SharedSubject = Arc<Mutex<Subject>>;

/// The target of a change, and the change. It never holds payloads or secrets.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subject {
    pub(crate) name: String,
    pub(crate) change: String,
    /// The name of the namespace, for a request that gives only its id.
    pub(crate) namespace: String,
    /// The run, for a request that has it outside a `WorkflowExecution`.
    pub(crate) run_id: String,
    /// Whether this request stops work although most of its method do not. It is then audited as a `Change`.
    pub(crate) stops_work: bool,
    pub(crate) details: AuditDetails,
}

impl Subject {
    /// The subject of a request, or `None` if its namespace and workflow say everything. Each module's
    /// `subject_of` recognises its own types of request, and returns `None` for all others.
    pub(crate) fn of(request: &dyn Any) -> Option<Self> {
        work::subject_of(request)
            .or_else(|| namespaces::subject_of(request))
            .or_else(|| routing::subject_of(request))
            .or_else(|| nexus::subject_of(request))
            .or_else(|| access::subject_of(request))
            .or_else(|| cluster::subject_of(request))
    }

    fn new(name: impl Into<String>, change: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            change: change.into(),
            ..Self::default()
        }
    }

    /// A subject whose method says what is done to it.
    fn named(name: &str) -> Self {
        Self::new(name, "")
    }

    fn with_fact(mut self, name: &'static str, value: impl Display) -> Self {
        self.fact(name, value);
        self
    }

    /// Adds an option of the request, if it is set.
    fn with_flag(self, name: &'static str, is_set: bool) -> Self {
        if is_set {
            self.with_fact(name, true)
        } else {
            self
        }
    }

    /// Adds the reason that the caller gave. The line's own `reason` is that of a failure.
    fn with_reason(self, reason: &str) -> Self {
        self.with_fact("given_reason", reason)
    }

    fn with_run(mut self, run_id: &str) -> Self {
        run_id.clone_into(&mut self.run_id);
        self
    }

    fn with_dry_run(mut self, is_dry_run: bool) -> Self {
        self.details.is_dry_run = is_dry_run;
        self
    }

    /// Adds an argument or a result of the call, unless it is empty.
    pub(crate) fn fact(&mut self, name: &'static str, value: impl Display) {
        let value = value.to_string();
        if !value.is_empty() {
            self.details.facts.insert(name, value);
        }
    }

    /// Adds the settings that differ between two states. Call it once the change is committed. An empty value counts as
    /// no value.
    pub(crate) fn changed(&mut self, before: &AuditValues, after: &AuditValues) {
        let differences = |values: &AuditValues, others: &AuditValues| -> AuditValues {
            let mut values = values.clone();
            values.retain(|name, value| !value.is_empty() && others.get(name) != Some(&*value));
            values
        };

        self.details.before.extend(differences(before, after));
        self.details.after.extend(differences(after, before));
    }
}

/// The value of an enum of the API without the prefix that all its values have, such as `deprecated`.
pub(super) fn enum_text(name: &str, prefix: &str) -> String {
    match name.strip_prefix(prefix).unwrap_or(name) {
        "UNSPECIFIED" => String::new(),
        value => value.to_ascii_lowercase(),
    }
}

/// Names in one text, separated by spaces.
pub(super) fn list_text(names: impl IntoIterator<Item = impl Display>) -> String {
    let names: Vec<String> = names.into_iter().map(|name| name.to_string()).collect();
    names.join(" ")
}
