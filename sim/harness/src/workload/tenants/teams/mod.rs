//! Two teams on one cluster, each with its own namespace, API keys and workers. Each tries to change the other's workflows, and may
//! do so only through the Nexus endpoint that it is allowed to call.

mod intrusions;
mod reused_name;
mod team;
mod workers;

use std::pin::pin;

use futures_util::future::{join, join_all, select};
use mainstay_base::Prng;

use crate::client::namespace::Namespace;
use crate::oracle;
use intrusions::Intrusion;
use team::Team;

/// The namespace of the first team.
pub(super) const NAMESPACE: &str = "team-a";
const OTHER_NAMESPACE: &str = "team-b";

/// What the teams try. A run has only some of it, so that one violation does not hide the others.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Teams {
    intrusions: Vec<Intrusion>,
    /// Whether the first team's keys are tried on a namespace that the second has registered again.
    reuses_name: bool,
}

impl Teams {
    pub(super) fn draw(prng: &mut Prng) -> Self {
        let intrusions = Intrusion::ALL
            .into_iter()
            .filter(|_| prng.below(2) == 0)
            .collect();
        Self {
            intrusions,
            reuses_name: prng.below(2) == 0,
        }
    }

    /// `operator`: the first team's namespace, with the key of a cluster admin.
    pub(super) async fn work(self, operator: &Namespace) {
        let other = operator.sibling(OTHER_NAMESPACE);
        other.register().await;
        let (a, b) = join(
            Team::set_up(operator, OTHER_NAMESPACE),
            Team::set_up(&other, NAMESPACE),
        )
        .await;

        let story = async {
            join(a.begin_work(), b.begin_work()).await;

            let intruding = self
                .intrusions
                .iter()
                .flat_map(|intrusion| [intrusion.attempt(&a, &b), intrusion.attempt(&b, &a)]);
            let reusing = async {
                if self.reuses_name {
                    reused_name::work(operator).await;
                }
            };
            join(join_all(intruding), reusing).await;

            join(a.end_work(), b.end_work()).await;
            join(
                oracle::teams::check(&a.reader, OTHER_NAMESPACE),
                oracle::teams::check(&b.reader, NAMESPACE),
            )
            .await;
        };
        select(pin!(story), pin!(join(workers::run(&a), workers::run(&b)))).await;
    }
}
