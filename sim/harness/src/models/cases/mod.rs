//! Written cases for what random steps rarely reach: a state is built on purpose, and one change or guard is tried in it.
//!
//! Each case has two variants, and both are always played: an earlier and a later time, a boolean that is true and false, or a
//! request that must be accepted and its twin that must be refused. Times, nodes and all other fields are drawn.

mod activity;
mod due_times;
mod guards;
mod nexus_handler;
mod trial;

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};

use super::episode::Episode;
use crate::client::namespace::{Namespace, pick};
use crate::violation::{Invariant, ensure};
pub(crate) use due_times::DRAINAGE_GRACE;
pub(crate) use guards::check_every_boolean_has_a_case;
use trial::Trial;

/// So long after the boot or a fault the cluster counts as calm, and a case must hold.
pub(crate) const CALM_AFTER: Duration = Duration::from_secs(11);
/// A run of a topic's own scenario plays one in so many of its cases.
const SHARE_OF_A_RUN: usize = 3;
/// A tenant of `swarm` plays so many cases side by side, and then one that needs the whole namespace.
const CASES_OF_A_TENANT: usize = 6;

/// What a list of cases is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Topic {
    /// Changes that move a due time.
    DueTimes,
    /// Booleans of requests, and refusals.
    Guards,
}

/// What a case changes, and so what may run beside it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// Only its own entities and task queues.
    Entities,
    /// A setting of the namespace, its Nexus endpoint, or its one batch job.
    Namespace,
    /// What other workloads would notice, or what needs a setting of the nodes. Only its own scenario plays it.
    Cluster,
    /// The same, and it leaves the cluster unfit for further cases. A run has one of these, at its end.
    Last,
}

/// Plays one variant. `None` means that a fault has ended it.
type Play = for<'a> fn(&'a Trial<'a>, bool) -> BoxFuture<'a, Option<()>>;

#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    scope: Scope,
    play: Play,
}

/// A row of a list of cases. The function gets the trial, the variant, and any further arguments.
macro_rules! case {
    ($scope:ident, $name:literal, $play:path $(, $argument:expr)*) => {
        Case {
            name: $name,
            scope: Scope::$scope,
            play: |trial, variant| Box::pin($play(trial, variant $(, $argument)*)),
        }
    };
}
use case;

/// A case with its place in its list, which names its entities.
type Numbered = (u32, Case);

impl Topic {
    pub(super) fn namespace(self) -> &'static str {
        match self {
            Self::DueTimes => "due-times",
            Self::Guards => "guards",
        }
    }

    fn invariant(self) -> Invariant {
        match self {
            Self::DueTimes => Invariant::ChangesTakeEffect,
            Self::Guards => Invariant::GuardsAreExact,
        }
    }

    /// In the order of their list.
    fn cases(self, scope: Scope) -> Vec<Numbered> {
        let all = match self {
            Self::DueTimes => due_times::CASES.to_vec(),
            Self::Guards => [guards::BOOLEANS, guards::REFUSALS].concat(),
        };
        let numbered = (0..).zip(all);
        numbered.filter(|(_, case)| case.scope == scope).collect()
    }

    /// Plays a few cases beside other work, and maybe amid faults.
    pub(super) async fn play_some(self, connections: &[Namespace]) -> Option<()> {
        let of_entities = sample(self.cases(Scope::Entities), CASES_OF_A_TENANT);
        self.play(connections, of_entities, usize::MAX).await?;

        let of_namespace = sample(self.cases(Scope::Namespace), 1);
        self.play(connections, of_namespace, 1).await
    }

    /// Plays a share of the cases of each scope, in a cluster that does nothing else.
    pub(crate) async fn play_alone(self, addresses: Vec<SocketAddr>) {
        let namespace = Namespace::new(self.namespace(), addresses);
        namespace.register().await;
        let connections = connect(&namespace);
        let whole_run = Episode::new(&connections, 0);

        for scope in [
            Scope::Entities,
            Scope::Namespace,
            Scope::Cluster,
            Scope::Last,
        ] {
            let all = self.cases(scope);
            let count = match scope {
                Scope::Last => 1,
                _ => all.len().div_ceil(SHARE_OF_A_RUN),
            };
            let cases = sample(all, count);

            // The timers of one case wake the shard for those of another. So a case must sometimes be the only one.
            let at_once = match scope {
                Scope::Entities => pick(&[1, 8, usize::MAX, usize::MAX]),
                Scope::Namespace | Scope::Cluster | Scope::Last => 1,
            };
            if self.play(&connections, cases, at_once).await.is_none() {
                // Or a case could end before its check in every run, and nothing would show that.
                return ensure(!whole_run.is_calm(), self.invariant(), || {
                    "a case was given up in a calm cluster".into()
                });
            }
        }
    }

    /// Plays both variants of each case. Where they run one at a time, one that is given up ends all: its last call may still
    /// take effect.
    async fn play(
        self,
        connections: &[Namespace],
        cases: Vec<Numbered>,
        at_once: usize,
    ) -> Option<()> {
        let mut variants: Vec<BoxFuture<'_, Option<()>>> = Vec::new();
        for (number, case) in cases {
            for variant in [false, true] {
                variants.push(Box::pin(async move {
                    // All first calls at one instant would be a burst that the server may shed.
                    SimRuntime::sleep(Duration::from_millis(draw(0..1_000))).await;

                    // A server closes a connection after some minutes, which a long row of cases would outlast.
                    let own = (at_once == 1).then(|| connect(&connections[0]));
                    let connections = own.as_deref().unwrap_or(connections);

                    let mut episode = Episode::new(connections, 2 * number + u32::from(variant));
                    episode.invariant = self.invariant();
                    let trial = Trial::begin(episode, case.name, variant);
                    (case.play)(&trial, variant).await
                }));
            }
        }

        let mut ends = stream::iter(variants).buffer_unordered(at_once);
        let mut outcome = Some(());
        while let Some(end) = ends.next().await {
            outcome = outcome.and(end);
            if at_once == 1 {
                outcome?;
            }
        }
        outcome
    }
}

/// Three connections, each to any node.
fn connect(namespace: &Namespace) -> Vec<Namespace> {
    (0..3).map(|_| namespace.reconnected()).collect()
}

/// So many different ones, in a random order.
fn sample(mut cases: Vec<Numbered>, count: usize) -> Vec<Numbered> {
    let count = count.min(cases.len());
    (0..count)
        .map(|_| cases.swap_remove(draw(0..cases.len() as u64) as usize))
        .collect()
}
