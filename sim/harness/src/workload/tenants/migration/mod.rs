//! A namespace with workflows and a schedule moves to another namespace, or the move is aborted. Either way all its work is done once.
//!
//! ```text
//! way_in    what the operator and the clients do, step by step
//! way_back  the same for a move to Temporal
//! work      the workflows and the schedule
//! workers   their workers, which know each step that was finished
//! settings  what else the namespace has
//! versions  runs on an old version of their workers
//! checks    the oracles
//! ```

mod checks;
mod settings;
mod versions;
mod way_back;
mod way_in;
mod work;
mod workers;

use mainstay_base::{Prng, features};

use crate::client::faulty_source::SourceFaults;
use crate::client::namespace::Namespace;
use way_back::WayBack;

/// The parameters of this tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct Migration {
    /// The operator aborts instead of opening the target.
    pub aborts: bool,
    /// An activity that reaches the source too late has the id of one that has closed at the target.
    pub reuses_activity_id: bool,
    /// The source has worker deployments. They block a migration below their feature level.
    pub has_deployments: bool,
    /// What is wrong with the source.
    pub source: SourceFaults,
    /// The namespace moves to a simulated Temporal instead. Then the other fields mean nothing.
    pub way_back: Option<WayBack>,
}

impl Migration {
    /// Draws it for a cluster that begins at this feature level.
    pub(super) fn draw(prng: &mut Prng, level: u32) -> Self {
        if level >= features::DEPARTURES && prng.below(3) == 0 {
            return Self {
                way_back: Some(WayBack::draw(prng)),
                ..Self::default()
            };
        }

        let mut source = SourceFaults::default();
        if prng.below(3) > 0 {
            source = SourceFaults::draw(prng);
        }
        // An older target cannot take a run after it was opened.
        source.hides_run &= level >= features::MISSED_RUNS;

        Self {
            aborts: prng.below(5) == 0,
            reuses_activity_id: prng.below(2) == 0,
            has_deployments: level >= features::COMPLETE_COPIES,
            source,
            way_back: None,
        }
    }

    pub(super) async fn work(&self, source: &Namespace) {
        match &self.way_back {
            Some(way_back) => Box::pin(way_back.work(source)).await,
            None => Box::pin(way_in::play(self, source)).await,
        }
    }
}
