//! Who calls, and whether they may.
//!
//! A way into the server that knows its caller already (the local socket, a web session) puts an `Arc<Caller>` into the request's extensions;
//! one whose client showed a certificate puts an `Arc<Certificate>` there. One that is no connection of ours adds the client's `SocketAddr`. Nobody
//! outside can set extensions.
//!
//! Every call passes two checks. `meet`, before the request is decoded, finds out who calls and sends strangers away. `admit`, when it is
//! decoded, compares the caller's roles with what the method needs. While credentials are not asked for, a request without any has no caller,
//! and whoever has no caller may do everything.

mod admit;
#[cfg(test)]
mod cost;
mod credentials;
mod lost;
mod meet;
mod memory;
mod places;
mod rates;
mod rule;
mod shown;
mod strangers;

use std::fmt;
use std::sync::Arc;

use http::Extensions;
use mainstay_access::{Caller, CallerKind, Identify};
use mainstay_base::Timestamp;

pub(crate) use admit::By;
pub(crate) use credentials::end_of;
pub(crate) use meet::{Gate, named_namespace};
pub(crate) use memory::Last;
pub(crate) use rule::Rule;
pub(crate) use shown::good_for;

/// How the callers of a node are recognised, and who hears what they did.
#[derive(Clone, Default)]
pub struct Callers {
    /// Whether callers must prove who they are, whatever the cluster says.
    pub are_asked: bool,
    /// Knows tokens and certificates; none if there is no login system and no rule.
    pub identify: Option<Arc<dyn Identify>>,
    /// Writes the audit log, if there is one.
    pub audit: Option<Arc<dyn Audit>>,
}

impl fmt::Debug for Callers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Callers").field("are_asked", &self.are_asked).finish_non_exhaustive()
    }
}

/// What kind of thing a method does, for whoever chooses what is worth a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DeedKind {
    /// It only looks.
    Read,
    /// A worker takes or answers a task, or says that it lives.
    Work,
    /// It changes what is in a namespace, as starts and signals do.
    Write,
    /// It ends, deletes or resets something, runs a batch, or changes namespaces, keys, sessions or the cluster.
    Change,
}

/// What somebody did, or tried.
#[derive(Clone, Copy, Debug)]
pub struct Deed<'a> {
    /// When.
    pub at: Timestamp,
    /// Who; none if that was not found out.
    pub caller: Option<&'a Caller>,
    /// From where, if that is known.
    pub address: Option<std::net::SocketAddr>,
    /// The method, such as `StartWorkflowExecution`.
    pub method: &'a str,
    /// What kind of method it is.
    pub kind: DeedKind,
    /// The namespace that it was about, or empty.
    pub namespace: &'a str,
    /// What it was about beside that: an API key, a member of the cluster, a person; or empty.
    pub subject: &'a str,
    /// The workflow, or empty.
    pub workflow_id: &'a str,
    /// The run, or empty.
    pub run_id: &'a str,
    /// Why it was refused, if the caller may not do it or proved nothing.
    pub refusal: Option<&'a str>,
    /// What else went wrong, as the caller was told.
    pub failure: Option<&'a str>,
}

/// Keeps what was done. It hears of every call, and chooses.
pub trait Audit: Send + Sync + 'static {
    /// Takes a deed. Never waits.
    fn record(&self, deed: &Deed<'_>);

    /// Why nothing can be kept now, if so. Then what belongs to administrators is left as it is, and workflows go on.
    fn trouble(&self) -> Option<String> {
        None
    }
}

/// Who makes a call that was let in. Whoever has no caller may do everything.
pub(crate) fn caller_of(extensions: &Extensions) -> Arc<Caller> {
    let known = extensions.get::<Arc<Caller>>().cloned();
    known.unwrap_or_else(|| Arc::new(Caller::admin(CallerKind::Anybody, "anybody")))
}
