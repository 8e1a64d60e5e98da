//! Conditions that programs act on, and that peer messages, rows and gRPC statuses carry only as text.
//!
//! Earlier releases send and expect these very words, so they never change. Text becomes a code here, and nowhere else.

/// What a refusal, a remark or a stored reason means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// A command failed in apply and was discarded.
    Discarded,
    /// A command was refused until the replicas confirm an earlier discard.
    DiscardPending,
    /// The commands of a workflow task are in an impossible order.
    BadCommandSequence,
    /// A worker must send all pages of a completion again.
    CompletionPagesLost,
    /// Peers refuse a node because it is no member any more.
    NodeRemoved,
    /// A follower has committed entries that its leader lacks.
    WritesLost,
    /// A remark: the cluster was restored and is not released yet.
    ClusterHeld,
    /// Any other remark that is about the whole cluster, and not about the node that makes it.
    AboutCluster,
    /// Releases up to 0.1.1 quarantined every replica that met a deeply nested entry, which can be applied now.
    DeepEntry,
    /// A greeting was refused, since the two nodes belong to different clusters.
    OtherCluster,
    /// A replica is quarantined because its rows differ from those of other replicas, and not because they are unreadable.
    ReplicaDiverged,
    /// The copy of a run was refused, since another run of its workflow is open here. That run must be copied again first.
    RunStillOpen,
    /// A request names a search attribute that its namespace does not have. The words are Temporal's.
    UnknownSearchAttribute,
    /// Work was refused, since its namespace is held for a migration.
    NamespaceHeld,
    /// A task was not started, since its workflow is set aside. Its row stays.
    SetAside,
}

impl Reason {
    /// The fixed words by which [`Reason::of`] recognises this reason in an error message. Most messages begin with
    /// them. That of [`Reason::DeepEntry`] ends with them, and those of [`Reason::RunStillOpen`],
    /// [`Reason::UnknownSearchAttribute`] and [`Reason::NamespaceHeld`] have them after a name.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::Discarded => {
                "the server failed to apply this command and discarded it; this is a bug, and the server's log has the reason"
            }
            Self::DiscardPending => {
                "an earlier command for this workflow failed, and the replicas have not confirmed that yet; try again"
            }
            Self::BadCommandSequence => "invalid command sequence",
            Self::CompletionPagesLost => {
                "the earlier pages of the workflow task completion were lost; send them again"
            }
            Self::NodeRemoved => {
                "this node was removed from the cluster; start it with an empty data directory to join it as a new node"
            }
            Self::WritesLost => "acknowledged writes were lost",
            Self::ClusterHeld => "this cluster was restored from a backup and is held:",
            Self::AboutCluster => "this cluster ",
            Self::DeepEntry => "recursion limit reached",
            Self::OtherCluster => "these nodes are of different clusters",
            Self::ReplicaDiverged => "its rows at entry ",
            Self::RunStillOpen => "of the workflow is still open here",
            Self::UnknownSearchAttribute => "has no mapping defined for search attribute",
            Self::NamespaceHeld => "is held:",
            Self::SetAside => "the workflow is set aside",
        }
    }

    /// Recognises the reason in an error message from a peer, from disk or from a gRPC status, by its fixed words.
    #[must_use]
    pub fn of(text: &str) -> Option<Self> {
        let refusals = [
            Self::Discarded,
            Self::DiscardPending,
            Self::BadCommandSequence,
            Self::CompletionPagesLost,
            Self::SetAside,
        ];
        let others = [
            Self::NodeRemoved,
            Self::WritesLost,
            Self::ClusterHeld,
            Self::AboutCluster,
            Self::OtherCluster,
            Self::ReplicaDiverged,
        ];

        // The first match wins, so `ClusterHeld` stands before `AboutCluster`, whose text is a prefix of its own.
        for reason in refusals.into_iter().chain(others) {
            if text.starts_with(reason.text()) {
                return Some(reason);
            }
        }

        if text.ends_with(Self::DeepEntry.text()) {
            return Some(Self::DeepEntry);
        }

        [
            Self::RunStillOpen,
            Self::UnknownSearchAttribute,
            Self::NamespaceHeld,
        ]
        .into_iter()
        .find(|reason| text.contains(reason.text()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_are_read_from_the_texts_of_released_versions() {
        let released = [
            "the server failed to apply this command and discarded it; this is a bug, and the server's log has the reason",
            "an earlier command for this workflow failed, and the replicas have not confirmed that yet; try again",
            "invalid command sequence: [CompleteWorkflowExecution, StartTimer]",
            "the earlier pages of the workflow task completion were lost; send them again",
            "this node was removed from the cluster; start it with an empty data directory to join it as a new node",
            "acknowledged writes were lost in group 1",
            "this cluster was restored from a backup and is held: the advice of another release",
            "this cluster was restored from an archive",
            "an entry: recursion limit reached",
            "these nodes are of different clusters (a and b); the advice of another release",
            "its rows at entry 7 are not those of the other replicas",
            "run 0199 of the workflow is still open here",
            "Namespace default has no mapping defined for search attribute Nope",
            "namespace default is held: the advice of another release",
            "the workflow is set aside",
        ];
        for (number, text) in released.into_iter().enumerate() {
            assert_eq!(
                Reason::of(text).map(|reason| reason as usize),
                Some(number),
                "{text}"
            );
        }
        assert_eq!(Reason::of("its disk is full"), None);
    }
}
