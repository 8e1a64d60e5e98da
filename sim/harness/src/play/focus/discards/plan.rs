//! What is drawn for one engine bug: whose engines have it, which replica is away, and when the fix comes.

use std::time::Duration;

use mainstay_sim_runtime::{Crash, draw};

use crate::client::namespace::pick;
use crate::fault::Kind;

/// A removal gives up a silent voter after about this time.
const REMOVAL_WAITS: Duration = Duration::from_secs(300);

#[derive(Clone, Debug)]
pub(super) struct Plan {
    /// The nodes whose engines panic for the victim.
    pub(super) failing: Vec<usize>,
    pub(super) absence: Option<Absence>,
    pub(super) fix: Fix,
    /// Whether the victim has timers, messages and tasks, which the server proposes by itself.
    pub(super) has_background_work: bool,
    /// Whether the first call terminates the victim. The signals behind it then depend on what became of that entry.
    pub(super) begins_with_termination: bool,
}

/// A replica of the victim's shard that cannot be asked for its opinion.
#[derive(Clone, Copy, Debug)]
pub(super) struct Absence {
    pub(super) node: usize,
    pub(super) begins: Moment,
    pub(super) cause: Kind,
    pub(super) lasts: Duration,
    pub(super) meanwhile: Option<Intervention>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Moment {
    /// The node misses the failed entry.
    BeforeTheBug,
    /// The entry is committed, and has no verdict yet.
    FirstDiscard,
    /// A leader with a sound engine has acknowledged the entry. Its followers may not have applied it yet.
    FirstAnswer,
}

/// What an operator does while the node is away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Intervention {
    Backup,
    /// Its replica is moved to a spare node.
    Move,
    /// It is removed from the cluster.
    Removal,
    /// It comes back with an empty disk.
    NewDisk,
    /// It comes back with its replica in quarantine.
    Rebuild,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fix {
    /// The failure passes so long after the first discard, as one of damaged memory may.
    Passes(Duration),
    /// All nodes restart with a fix so long after the first discard, and replay what they have not flushed.
    Restart(Duration),
    /// The bug stays until all calls have ended and all nodes are back.
    Last,
}

/// The nodes that have a part in the victim's shard.
pub(super) struct Roles {
    pub(super) leader: usize,
    pub(super) followers: Vec<usize>,
    /// Those without a replica.
    pub(super) spares: Vec<usize>,
}

fn millis(range: std::ops::Range<u64>) -> Duration {
    Duration::from_millis(draw(range))
}

impl Plan {
    /// `may_disrupt`: whether nodes may restart and members may change. `has_former_leader`: whether a follower has
    /// discarded an entry when it led.
    pub(super) fn draw(roles: &Roles, may_disrupt: bool, has_former_leader: bool) -> Self {
        let others = [&roles.followers[..], &roles.spares].concat();
        let everywhere = [&[roles.leader], &others[..]].concat();
        let some = Vec::from_iter(everywhere.iter().copied().filter(|_| draw(0..2) == 0));

        let mut all_but_a_follower = everywhere.clone();
        all_but_a_follower.retain(|node| Some(node) != roles.followers.first());

        // A spare node is there for the change of voters that must wait for a sound leader.
        let is_departure = may_disrupt && !roles.spares.is_empty();
        let failing = match draw(0..8) {
            _ if others.is_empty() => everywhere,
            _ if (is_departure || has_former_leader) && draw(0..4) != 0 => others,
            0..3 => everywhere,
            3..5 => others,
            5 => vec![roles.leader],
            6 => all_but_a_follower,
            _ if some.is_empty() => everywhere,
            _ => some,
        };

        let is_leader_sound = !failing.contains(&roles.leader);
        let has_absence = !roles.followers.is_empty() && (is_leader_sound || draw(0..3) != 0);
        let absence = has_absence.then(|| Absence::draw(roles, is_leader_sound, may_disrupt));

        let delay = pick(&[millis(0..10), millis(10..400), millis(400..3_000)]);
        let fix = match draw(0..6) {
            0 | 1 => Fix::Passes(delay),
            // Only then can a workflow that waits for its verdict tell whether it is isolated.
            3 if is_leader_sound => Fix::Passes(delay),
            2 if may_disrupt => Fix::Restart(delay),
            _ => Fix::Last,
        };

        let has_background_work = draw(0..2) == 0;
        Self {
            failing,
            absence,
            fix,
            has_background_work,
            begins_with_termination: !has_background_work && draw(0..2) == 0,
        }
    }

    /// The leader alone applies an entry, and is then away for so long, while its replica is moved or it is removed.
    pub(super) fn of_long_absence(roles: &Roles, lasts: Duration, meanwhile: Intervention) -> Self {
        Self {
            failing: [&roles.followers[..], &roles.spares].concat(),
            absence: Some(Absence {
                node: roles.leader,
                begins: Moment::FirstAnswer,
                cause: Kind::Crash(Crash::Process),
                lasts,
                meanwhile: Some(meanwhile),
            }),
            fix: Fix::Last,
            has_background_work: false,
            begins_with_termination: false,
        }
    }

    /// Whether the node that has acknowledged an entry may be given up with it. The manual says so.
    pub(super) fn may_lose_acknowledged(&self) -> bool {
        self.absence.is_some_and(|absence| {
            let loses_rows = matches!(
                absence.meanwhile,
                Some(Intervention::NewDisk | Intervention::Rebuild)
            );
            absence.is_for_good() || loses_rows
        })
    }
}

impl Absence {
    fn draw(roles: &Roles, is_leader_sound: bool, may_disrupt: bool) -> Self {
        let (node, begins) = match draw(0..6) {
            0..5 if is_leader_sound => (roles.leader, Moment::FirstAnswer),
            0..3 => (roles.leader, Moment::FirstDiscard),
            _ => (pick(&roles.followers), Moment::BeforeTheBug),
        };

        let cut_off = Kind::cutting_off(node);
        if !may_disrupt {
            return Self {
                node,
                begins,
                cause: cut_off,
                lasts: millis(3_000..8_000),
                meanwhile: None,
            };
        }

        let meanwhile = if roles.spares.is_empty() {
            pick(&[
                None,
                None,
                None,
                None,
                Some(Intervention::Backup),
                Some(Intervention::Rebuild),
            ])
        } else {
            Some(pick(&[
                Intervention::Move,
                Intervention::Move,
                Intervention::Removal,
                Intervention::Removal,
                Intervention::NewDisk,
            ]))
        };
        let is_departure = matches!(meanwhile, Some(Intervention::Move | Intervention::Removal));
        let lasts = match draw(0..4) {
            _ if is_departure => millis(8_000..16_000),
            0 | 1 => millis(12_000..14_000),
            _ => millis(2_500..6_000),
        };
        // A node with a hung disk tells its opinion and takes no entries. The others quarantine themselves before it catches up.
        let cause = if meanwhile.is_none() && is_leader_sound && draw(0..3) == 0 {
            Kind::HungDisk
        } else {
            pick(&[
                Kind::Crash(Crash::Process),
                Kind::Crash(Crash::Power),
                cut_off,
            ])
        };
        Self {
            node,
            begins,
            cause,
            lasts,
            meanwhile,
        }
    }

    /// Whether the node is removed and given up before it would return.
    pub(super) fn is_for_good(self) -> bool {
        self.meanwhile == Some(Intervention::Removal) && self.lasts > REMOVAL_WAITS
    }
}
