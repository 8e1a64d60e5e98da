//! The workflows that each team of the tenant `teams` runs, by which its oracle knows what to expect.

use std::time::Duration;

use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};

/// The workflow that has nothing to do with Nexus.
pub(crate) const PRIVATE: &str = "private";

/// A workflow that calls one Nexus operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// Calls its own team's endpoint, and awaits the result.
    Internal,
    /// Calls the other team's endpoint, and awaits the result.
    Awaiting,
    /// Calls the other team's endpoint, and cancels the operation. That is the change that a team may cause in the other one.
    Canceling,
    /// Calls the other team's endpoint. A forged copy of its history may replace it.
    Replaceable,
}

impl Caller {
    pub(crate) const ALL: [Self; 4] = [
        Self::Internal,
        Self::Awaiting,
        Self::Canceling,
        Self::Replaceable,
    ];

    pub(crate) fn workflow_id(self) -> String {
        format!("{self:?}")
    }

    /// The id of the workflow that the handler starts for this caller of a team. It is also the operation's token and its result.
    pub(crate) fn handler_id(self, team: &str) -> String {
        handler_id(team, &self.workflow_id())
    }
}

pub(crate) fn handler_id(team: &str, caller_id: &str) -> String {
    format!("handler/{team}/{caller_id}")
}

/// Sleeps for a random time between two steps of a team, or two polls of its oracle.
pub(crate) async fn pause() {
    SimRuntime::sleep(Duration::from_millis(draw(100..1_500))).await;
}
