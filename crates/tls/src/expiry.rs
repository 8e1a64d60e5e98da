//! When a certificate chain expires, and how urgent its renewal is.

use mainstay_base::Timestamp;

use crate::CertificateInfo;

const HOUR_S: i64 = 3_600;
const DAY_S: i64 = 24 * HOUR_S;

/// How urgently a certificate must be renewed.
///
/// The periods are shares of its lifetime, so that automatic renewal of short-lived certificates comes first:
/// cert-manager renews when a third is left, and Vault Agent at about a tenth.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// It is in the last fifth of its lifetime, and has less than 30 days left.
    Warning,
    /// It is in the last twentieth of its lifetime, and has less than 7 days left.
    Problem,
    /// It has expired.
    Expired,
}

/// A certificate and the intermediates that are presented with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chain {
    /// The holder's own certificate.
    pub leaf: CertificateInfo,
    /// The certificates that follow it.
    pub issuers: Vec<CertificateInfo>,
}

impl CertificateInfo {
    /// Seconds until it expires; negative afterwards.
    #[must_use]
    pub fn seconds_left(&self, now: Timestamp) -> i64 {
        self.subject
            .not_after
            .as_nanos()
            .saturating_sub(now.as_nanos())
            .div_euclid(1_000_000_000)
    }

    /// The length of its validity period, in seconds.
    #[must_use]
    pub fn lifetime_seconds(&self) -> i64 {
        self.subject.not_after.to_parts().0 - self.not_before.to_parts().0
    }

    /// The time until it expires, as text. It changes at most once an hour, since each change of a warning is logged.
    #[must_use]
    pub fn time_left(&self, now: Timestamp) -> String {
        match self.seconds_left(now) {
            left if (0..2 * HOUR_S).contains(&left) => "less than 2 hours".into(),
            left if (0..2 * DAY_S).contains(&left) => format!("{} hours", left / HOUR_S),
            left => format!("{} days", left.div_euclid(DAY_S)),
        }
    }
}

impl Chain {
    /// Builds a chain from certificates in the order of a file or a handshake, leaf first; `None` if there are none.
    #[must_use]
    pub fn new(certificates: Vec<CertificateInfo>) -> Option<Self> {
        let mut certificates = certificates.into_iter();
        Some(Self {
            leaf: certificates.next()?,
            issuers: certificates.collect(),
        })
    }

    /// The certificate that ends the chain's validity.
    #[must_use]
    pub fn first_to_expire(&self) -> &CertificateInfo {
        self.needed()
            .min_by_key(|certificate| certificate.subject.not_after)
            .unwrap_or(&self.leaf)
    }

    /// The certificate that most urgently needs renewal, if any does.
    #[must_use]
    pub fn most_urgent(&self, now: Timestamp) -> Option<(Urgency, &CertificateInfo)> {
        let urgent = self
            .needed()
            .filter_map(|certificate| Some((self.urgency(certificate, now)?, certificate)));
        urgent.min_by_key(|(urgency, certificate)| {
            (std::cmp::Reverse(*urgency), certificate.subject.not_after)
        })
    }

    /// How urgently one certificate of this chain needs renewal; `None` if it does not yet.
    fn urgency(&self, certificate: &CertificateInfo, now: Timestamp) -> Option<Urgency> {
        // The file is renewed on the leaf's schedule, however short an intermediate's life is.
        let lifetime = certificate
            .lifetime_seconds()
            .max(self.leaf.lifetime_seconds());
        match certificate.seconds_left(now) {
            ..=0 => Some(Urgency::Expired),
            left if left < (lifetime / 20).min(7 * DAY_S) => Some(Urgency::Problem),
            left if left < (lifetime / 5).min(30 * DAY_S) => Some(Urgency::Warning),
            _ => None,
        }
    }

    /// The certificates that limit the chain's validity. An intermediate does not if the chain has another with the
    /// same key and a later expiry, as after its renewal or with cross-signing.
    fn needed(&self) -> impl Iterator<Item = &CertificateInfo> {
        let is_needed = move |certificate: &&CertificateInfo| {
            let mut with_same_key = self
                .issuers
                .iter()
                .filter(|other| other.subject.fingerprint == certificate.subject.fingerprint);
            with_same_key.all(|other| other.subject.not_after <= certificate.subject.not_after)
        };
        std::iter::once(&self.leaf).chain(self.issuers.iter().filter(is_needed))
    }
}

#[cfg(test)]
mod tests {
    use mainstay_base::Certificate;

    use super::*;

    fn at(hours: i64) -> Timestamp {
        Timestamp::from_nanos(hours * HOUR_S * 1_000_000_000)
    }

    fn valid(key: u8, from: i64, until: i64) -> CertificateInfo {
        let subject = Certificate {
            not_after: at(until),
            fingerprint: [key; 32],
            ..Certificate::default()
        };
        CertificateInfo {
            subject,
            not_before: at(from),
            issuer: String::new(),
            is_ca: key > 0,
        }
    }

    fn urgencies<const N: usize>(chain: &Chain, hours: [i64; N]) -> [Option<Urgency>; N] {
        hours.map(|hours| chain.most_urgent(at(hours)).map(|(urgency, _)| urgency))
    }

    #[test]
    fn urgency_is_a_share_of_the_lifetime_up_to_a_limit() {
        let expected = [
            None,
            Some(Urgency::Warning),
            Some(Urgency::Problem),
            Some(Urgency::Expired),
        ];
        let day = Chain::new(vec![valid(0, 0, 24)]).unwrap();
        assert_eq!(urgencies(&day, [19, 22, 23, 24]), expected);
        let year = Chain::new(vec![valid(0, 0, 365 * 24)]).unwrap();
        assert_eq!(
            urgencies(&year, [335, 358, 359, 365].map(|days| days * 24)),
            expected
        );
    }

    #[test]
    fn an_intermediate_counts_unless_it_was_renewed() {
        let (leaf, short) = (valid(0, 0, 365 * 24), valid(1, 0, 24));
        let chain = Chain::new(vec![leaf.clone(), short.clone()]).unwrap();
        assert_eq!(chain.first_to_expire(), &short);
        assert_eq!(chain.most_urgent(at(0)), Some((Urgency::Problem, &short)));
        let renewed = Chain::new(vec![leaf.clone(), short, valid(1, 0, 999 * 24)]).unwrap();
        assert_eq!(
            (renewed.first_to_expire(), renewed.most_urgent(at(48))),
            (&leaf, None)
        );
    }

    #[test]
    fn an_old_intermediate_is_reported_though_short_lived_leaves_end_before_it() {
        let (leaf, old) = (valid(0, 0, 24), valid(1, -999 * 24, 20 * 24));
        let chain = Chain::new(vec![leaf.clone(), old.clone()]).unwrap();
        assert_eq!(
            (chain.first_to_expire(), chain.most_urgent(at(0))),
            (&leaf, Some((Urgency::Warning, &old)))
        );
    }

    #[test]
    fn the_time_left_has_a_unit_that_fits() {
        let left = [0, 60, 99, 124].map(|hours| valid(0, 0, 100).time_left(at(hours)));
        assert_eq!(left, ["4 days", "40 hours", "less than 2 hours", "-1 days"]);
    }
}
