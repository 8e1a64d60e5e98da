//! Authorization: every node allows what the roles of a valid key permit, and nothing once the key has expired.
//!
//! The evidence is the answer to each probe, and the true times at which changes of its key were requested and
//! acknowledged. Either answer is excused while a change is in flight, and for a grace period after a key's end, since
//! nodes cache keys.

use std::time::Duration;

use crate::violation::Invariant;

/// How long a node may accept a key whose end was acknowledged, including the drift of clocks meanwhile.
const GRACE: Duration = Duration::from_millis(10_100);

/// When a secret is valid, by true time. Between these bounds a node may accept or deny it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Validity {
    /// It must be accepted from here on: its creation was acknowledged.
    pub from: Duration,
    /// It may be denied from here on: its revocation or rotation was requested.
    pub ends: Option<Duration>,
    /// It must be denied from here on: its revocation or rotation was acknowledged.
    pub ended: Option<Duration>,
}

impl Validity {
    /// Records a request that makes the secret expire at this time.
    pub fn ends_from(&mut self, at: Duration) {
        self.ends = Some(self.ends.map_or(at, |before| before.min(at)));
    }

    /// Records the acknowledgement that the secret expires at this time.
    pub fn ended_at(&mut self, at: Duration) {
        self.ended = Some(self.ended.map_or(at, |before| before.min(at)));
    }
}

/// The outcome of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The call was carried out, or refused for another reason than authorization.
    Allowed,
    /// The caller may not make it.
    Denied,
    /// The call failed in a way that says nothing about authorization.
    Unknown,
}

/// One call with a secret.
#[derive(Clone, Copy, Debug)]
pub struct Probe {
    /// When the call was sent, by true time.
    pub began: Duration,
    /// When the answer came.
    pub ended: Duration,
    /// Whether the key's roles allow it.
    pub may: bool,
    /// How the node answered.
    pub answer: Outcome,
}

/// Judges whether a node was right to allow or deny a probe, which is one call with an API key. `validity` must include
/// every change of the key that was requested before the answer came.
///
/// # Errors
/// The violated invariant, and a description.
pub fn judge(probe: &Probe, validity: Validity) -> Result<(), (Invariant, String)> {
    // `may` says that the key's roles allow the call. `ends` is when the key's revocation or rotation was requested,
    // and `ended` when that was acknowledged.
    let must_be_allowed = probe.may
        && probe.began >= validity.from
        && validity.ends.is_none_or(|ends| probe.ended < ends);
    let overdue = validity
        .ended
        .map(|ended| probe.began.saturating_sub(ended))
        .filter(|overdue| *overdue > GRACE);

    match probe.answer {
        Outcome::Allowed if !probe.may => {
            Err((Invariant::RolesHold, "its roles do not allow that".into()))
        }
        Outcome::Allowed => match overdue {
            Some(overdue) => Err((
                Invariant::EndedKeysClose,
                format!("it was accepted {overdue:?} after its end"),
            )),
            None => Ok(()),
        },
        Outcome::Denied if must_be_allowed => Err((
            Invariant::GoodKeysOpen,
            format!("it was denied and is valid: {validity:?}"),
        )),
        Outcome::Denied | Outcome::Unknown => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALIDITY: Validity = Validity {
        from: Duration::from_secs(10),
        ends: Some(Duration::from_secs(20)),
        ended: Some(Duration::from_secs(21)),
    };

    fn told(began: u64, may: bool, answer: Outcome) -> Result<(), Invariant> {
        let (began, ended) = (Duration::from_secs(began), Duration::from_secs(began + 1));
        judge(
            &Probe {
                began,
                ended,
                may,
                answer,
            },
            VALIDITY,
        )
        .map_err(|(invariant, _)| invariant)
    }

    #[test]
    fn a_valid_key_is_accepted() {
        assert_eq!(
            told(11, true, Outcome::Denied),
            Err(Invariant::GoodKeysOpen)
        );
        assert_eq!(told(11, true, Outcome::Unknown), Ok(()));
        assert_eq!(told(11, false, Outcome::Denied), Ok(()));
        assert_eq!(
            told(9, true, Outcome::Denied),
            Ok(()),
            "nobody was told of it yet"
        );
        assert_eq!(
            told(19, true, Outcome::Denied),
            Ok(()),
            "its end was under way when the answer came"
        );
    }

    #[test]
    fn a_revoked_key_is_denied_in_time() {
        assert_eq!(told(31, true, Outcome::Allowed), Ok(()));
        assert_eq!(
            told(32, true, Outcome::Allowed),
            Err(Invariant::EndedKeysClose)
        );
        assert_eq!(told(32, true, Outcome::Denied), Ok(()));
    }

    #[test]
    fn roles_hold_at_any_time() {
        for began in [1, 11, 25, 50] {
            assert_eq!(
                told(began, false, Outcome::Allowed),
                Err(Invariant::RolesHold)
            );
        }
    }
}
