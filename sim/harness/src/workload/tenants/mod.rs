//! Tenants: workloads in namespaces of their own, each with its own clients, workers and checks.
//!
//! They work while faults strike, so any call may fail, or take effect late and without an answer. Hence their requests
//! are idempotent, and their workflows have no time-out that a wrong clock could bring forward. A tenant ends by itself
//! and leaves no workflow running.

mod backlog;
mod invalid_operations;
mod life_cycle;
mod limits;
mod namespace;
mod overload;
mod priorities;
mod rate_limits;
mod search_attributes;
mod topology;
mod waiters;

use std::net::SocketAddr;
use std::time::Duration;

use mainstay_base::Prng;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, trace};

use crate::violation::{Invariant, hold};
use invalid_operations::InvalidOperations;
use life_cycle::LifeCycle;
use limits::Limits;
use namespace::Namespace;
use overload::Overload;
use priorities::Priorities;
use rate_limits::RateLimits;
use search_attributes::SearchAttributes;
use waiters::Waiters;

/// A run has each kind of tenant with a chance of one in so many.
const ONE_IN: u64 = 8;

/// One such workload.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Tenant {
    /// When it begins.
    pub at: Duration,
    /// What it does. A run has at most one tenant of each kind, since the kind names the namespace.
    pub kind: Kind,
}

/// What a tenant does.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Kind {
    /// Lists and counts by custom search attributes.
    SearchAttributes(SearchAttributes),
    /// Backlogs with priorities and fairness keys.
    Priorities(Priorities),
    /// A backlog behind a rate limit.
    RateLimits(RateLimits),
    /// A burst of calls.
    Overload(Overload),
    /// Many long polls through one node.
    Waiters(Waiters),
    /// Requests at the limits and beyond.
    Limits(Limits),
    /// A namespace that is deleted and registered again.
    LifeCycle(LifeCycle),
    /// An operator who tries what must be refused.
    InvalidOperations(InvalidOperations),
}

impl Kind {
    /// Also the name of its namespace.
    fn name(&self) -> &'static str {
        match self {
            Self::SearchAttributes(_) => "search-attributes",
            Self::Priorities(_) => "priorities",
            Self::RateLimits(_) => "rate-limits",
            Self::Overload(_) => "overload",
            Self::Waiters(_) => "waiters",
            Self::Limits(_) => "limits",
            Self::LifeCycle(_) => "life-cycle",
            Self::InvalidOperations(_) => "invalid-operations",
        }
    }
}

impl Tenant {
    /// The tenants of a run whose work begins within `span`.
    pub fn draw(prng: &mut Prng, span: Duration) -> Vec<Self> {
        let kinds = [
            Kind::SearchAttributes(SearchAttributes::draw(prng)),
            Kind::Priorities(Priorities::draw(prng)),
            Kind::RateLimits(RateLimits::draw(prng)),
            Kind::Overload(Overload::draw(prng)),
            Kind::Waiters(Waiters::draw(prng)),
            Kind::Limits(Limits::draw(prng)),
            Kind::LifeCycle(LifeCycle::draw(prng)),
            Kind::InvalidOperations(InvalidOperations::draw(prng)),
        ];
        let chosen = kinds.into_iter().filter_map(|kind| {
            let at = Duration::from_micros(prng.below(span.as_micros() as u64));
            (prng.below(ONE_IN) == 0).then_some(Self { at, kind })
        });
        chosen.collect()
    }

    /// Whether one of its commands is larger than the reserve that a full disk has in the simulator.
    #[must_use]
    pub fn writes_megabytes(&self) -> bool {
        matches!(&self.kind, Kind::Limits(limits) if limits.writes_megabytes())
    }

    /// Does its work and checks the results.
    pub async fn work(self, addresses: Vec<SocketAddr>) {
        SimRuntime::sleep(self.at).await;
        let name = self.kind.name();
        trace::event(format!("tenant {name} begins: {:?}", self.kind));
        let namespace = Namespace::new(name, addresses);
        namespace.register().await;
        match self.kind {
            Kind::SearchAttributes(it) => it.work(&namespace).await,
            Kind::Priorities(it) => it.work(&namespace).await,
            Kind::RateLimits(it) => it.work(&namespace).await,
            Kind::Overload(it) => it.work(&namespace).await,
            Kind::Waiters(it) => it.work(&namespace).await,
            Kind::Limits(it) => it.work(&namespace).await,
            Kind::LifeCycle(it) => it.work(&namespace).await,
            Kind::InvalidOperations(it) => it.work(&namespace).await,
        }
        let running = namespace.list("ExecutionStatus = 'Running'", 100).await;
        hold(running.is_empty(), Invariant::AcknowledgedEffects, || {
            format!("tenant {name} has ended all its workflows, and these run: {:?}", namespace::ids(&running))
        });
        trace::event(format!("tenant {name} is done"));
    }
}
