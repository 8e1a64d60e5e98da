//! One-time login links: they start a web session for the caller who requested them.

use std::cmp::Reverse;
use std::fmt::Write;

use mainstay_access::Caller;
use mainstay_api::admin::{CreateLoginLinkRequest, CreateLoginLinkResponse};
use mainstay_api::record::{AccessRecord, KeyRecord, LoginLink};
use mainstay_base::{Duration, Timestamp};
use mainstay_node::Service;
use mainstay_runtime::Runtime;

use super::Admin;
use crate::status::{CallResult, precondition};

/// Lifetime of a link.
const GOOD_FOR_S: u64 = 300;
/// Bound on unused links. Each node keeps all of them in memory.
const UNUSED_MAX: usize = 100;

impl<R: Runtime, S: Service> Admin<R, S> {
    /// Creates a link that logs in to this node's web interface as the caller. If the node requires
    /// no authentication, only the address is returned.
    pub(super) async fn create_login_link(
        &self,
        caller: &Caller,
        _: CreateLoginLinkRequest,
    ) -> CallResult<CreateLoginLinkResponse> {
        let address = self.0.config.ui_address.clone();
        if address.is_empty() {
            return Err(precondition(
                "this node has no web interface; start it with --ui-port, or connect to a node that has one",
            ));
        }
        if !self.0.requires_auth() {
            return Ok(CreateLoginLinkResponse {
                address,
                ..CreateLoginLinkResponse::default()
            });
        }

        // The secret is 256 random bits in hexadecimal.
        let random: [u128; 2] = [R::random(), R::random()];
        let mut secret = String::new();
        for part in random {
            let _ = write!(secret, "{part:032x}");
        }

        let now = R::wall_clock();
        let expiry = now + Duration::from_secs(GOOD_FOR_S.cast_signed());
        let mut link = link_of(caller, &secret, expiry);
        // A link that is requested with an API key gives no more rights than that key, and ends with it.
        if let Some(key) = self.0.service.access().keys.get(&caller.key_id) {
            bind_to_key(&mut link, key);
        }
        self.change_settings(|settings| add(settings, &link, now))
            .await?;

        // `add` leaves the link out if there is no room for it.
        let is_stored = self
            .0
            .service
            .access()
            .settings
            .login_links
            .iter()
            .any(|stored| stored.hash == link.hash);
        if !is_stored {
            return Err(precondition(format!(
                "{UNUSED_MAX} login links are still unused; use one, or wait {GOOD_FOR_S} seconds"
            )));
        }

        Ok(CreateLoginLinkResponse {
            address,
            secret,
            ttl_s: GOOD_FOR_S,
        })
    }
}

/// The stored form of a link that logs in as `caller` and expires at `until`. It holds only the
/// hash of the secret.
fn link_of(caller: &Caller, secret: &str, until: Timestamp) -> LoginLink {
    LoginLink {
        hash: mainstay_access::hash_of_secret(secret).to_vec().into(),
        until_ns: until.as_nanos(),
        kind: caller.kind.name().into(),
        name: caller.name.clone(),
        grants: caller.grants.iter().map(ToString::to_string).collect(),
        key_id: caller.key_id.clone(),
        session_until_ns: caller.until.map_or(0, Timestamp::as_nanos),
        ..LoginLink::default()
    }
}

/// Lets a link give no more than its key does, and for no longer.
fn bind_to_key(link: &mut LoginLink, key: &KeyRecord) {
    // The session reads its roles from the key's record. A copy would count if that record were dropped before the link is used.
    link.grants.clear();

    // If the caller has used an older secret, the link has that one's expiry. A rotation that ends the newest ends all.
    if let Some(newest) = key.secrets.first() {
        link.key_secret_hash = newest.hash.clone();
    }
}

/// Drops expired links, and adds this one if there is room.
fn add(settings: &mut AccessRecord, link: &LoginLink, now: Timestamp) {
    settings
        .login_links
        .retain(|other| now < Timestamp::from_nanos(other.until_ns));

    if settings.login_links.len() >= UNUSED_MAX {
        make_room(&mut settings.login_links, link);
    }
    if settings.login_links.len() < UNUSED_MAX {
        settings.login_links.push(link.clone());
    }
}

/// Drops the oldest link of the caller that has the most, if that one has more than the new link's caller. Otherwise one
/// team could take every place, and lock the others out.
fn make_room(links: &mut Vec<LoginLink>, new: &LoginLink) {
    let count_of_same_caller = |link: &LoginLink| {
        let is_same_caller =
            |other: &&LoginLink| other.kind == link.kind && other.name == link.name;
        links.iter().filter(is_same_caller).count()
    };

    // The links are in the order of their age, and the first of several equal ones is found.
    let counts = links.iter().map(count_of_same_caller).enumerate();
    let busiest = counts.min_by_key(|(_, count)| Reverse(*count));
    if let Some((oldest, count)) = busiest
        && count > count_of_same_caller(new)
    {
        links.remove(oldest);
    }
}

#[cfg(test)]
mod tests {
    use mainstay_access::CallerKind;

    use super::*;

    #[test]
    fn one_caller_cannot_take_every_place() {
        let now = Timestamp::from_parts(1_000_000, 0);
        let link = |name: &str, secret: usize| {
            let until = now + Duration::from_secs(1);
            link_of(
                &Caller::admin(CallerKind::Key, name),
                &secret.to_string(),
                until,
            )
        };
        let mut settings = AccessRecord::default();
        for secret in 0..UNUSED_MAX {
            add(&mut settings, &link("greedy", secret), now);
        }

        let of_other = link("other", UNUSED_MAX);
        add(&mut settings, &of_other, now);
        add(&mut settings, &link("greedy", UNUSED_MAX + 1), now);

        assert_eq!(settings.login_links.len(), UNUSED_MAX);
        assert_eq!(settings.login_links.first(), Some(&link("greedy", 1)));
        assert_eq!(settings.login_links.last(), Some(&of_other));
    }

    #[test]
    fn links_make_room_when_they_are_too_old() {
        let root = Caller::admin(CallerKind::Local, "local:root");
        let at = |seconds: i64| Timestamp::from_parts(1_000_000 + seconds, 0);
        let mut settings = AccessRecord::default();
        for number in 0..150 {
            add(
                &mut settings,
                &link_of(&root, &number.to_string(), at(10 + number)),
                at(0),
            );
        }
        assert_eq!(settings.login_links.len(), UNUSED_MAX);
        add(&mut settings, &link_of(&root, "new", at(400)), at(59));
        assert_eq!(settings.login_links.len(), 51);
        let last = settings.login_links.last().unwrap();
        assert_eq!(
            (last.name.as_str(), last.grants.as_slice()),
            ("local:root", &["cluster:admin".to_owned()][..])
        );
        assert!(
            !format!("{settings:?}").contains("\"new\""),
            "the secret is stored nowhere"
        );
    }
}
