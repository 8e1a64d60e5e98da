//! API key management: create, list, rotate and revoke. The caller must be admin of every scope that the key covers.

use mainstay_access::{ApiKey, Caller, Grant, Role, Scope, split_grants};
use mainstay_api::admin::{
    CreateKeyRequest, CreateKeyResponse, ListKeysRequest, ListKeysResponse, RevokeKeyRequest,
    RevokeKeyResponse, RotateKeyRequest, RotateKeyResponse,
};
use mainstay_api::log::{PutAccess, put_access::Row};
use mainstay_api::record::{EndedGrant, KeyRecord, KeySecret};
use mainstay_base::{Duration, Timestamp};
use mainstay_engine::Error;
use mainstay_node::Service;
use mainstay_node::service::Access;
use mainstay_runtime::Runtime;

use super::Admin;
use crate::auth::{invalidity, with_current_grants};
use crate::status::{CallResult, Refusal, invalid, precondition};

const NAME_LENGTH_MAX: usize = 100;
const GRANTS_MAX: usize = 100;
/// The longest lifetime of a key, and the longest overlap of a rotation, in seconds.
const CENTURY_S: u64 = 100 * 365 * 24 * 3600;
/// Attempts of a read-modify-write that conflicts with others.
pub(super) const CHANGE_TRIES: u32 = 10;

impl<R: Runtime, S: Service> Admin<R, S> {
    /// Creates an API key. Only the hash of its secret is stored, so the response is the only place
    /// where the secret appears.
    pub(super) async fn create_key(
        &self,
        caller: &Caller,
        request: CreateKeyRequest,
    ) -> CallResult<CreateKeyResponse> {
        let CreateKeyRequest {
            name,
            grants,
            ttl_s,
            calls_per_second,
        } = request;
        check_name(&name)?;
        let grants = read_grants(&grants)?;
        may_grant(caller, &grants)?;

        let now = R::wall_clock();
        let expires_ns = if ttl_s == 0 {
            0
        } else {
            later("the key's lifetime", now, ttl_s)?.as_nanos()
        };
        let key = ApiKey::new([R::random(), R::random(), R::random()]);
        let record = KeyRecord {
            id: key.id().into(),
            name,
            secrets: vec![secret_of(&key)],
            grants: grants.iter().map(ToString::to_string).collect(),
            created_ns: now.as_nanos(),
            created_by: signature(caller),
            expires_ns,
            calls_per_second,
            ..KeyRecord::default()
        };

        let record = self.put_key(record).await?;
        self.0.audit_key(&record);

        // Check the caller's rights again, in case a namespace was deleted meanwhile. A deletion that is logged after
        // the new key ends that key's grant by itself. An earlier one has ended only the caller's grant, which this
        // node knows by now. The secret is then never shown, so the key is useless even if its revocation fails.
        let maker = with_current_grants(&self.0.service.access(), caller);
        if let Err(denial) = may_grant(&maker, &grants) {
            let revoked = KeyRecord {
                revoked_ns: now.as_nanos(),
                revoked_by: signature(caller),
                ..record
            };
            let _best_effort = self.put_key(revoked).await;
            return Err(denial);
        }

        Ok(CreateKeyResponse {
            key: key.reveal(),
            record: Some(without_hashes(record)),
        })
    }

    /// Lists the keys that the caller may manage, sorted by name, with revoked keys last.
    pub(super) async fn list_keys(
        &self,
        caller: &Caller,
        _: ListKeysRequest,
    ) -> CallResult<ListKeysResponse> {
        let access = self.0.service.newest_access().await?;
        let caller = with_current_grants(&access, caller);

        let mut keys: Vec<KeyRecord> = access
            .keys
            .values()
            .filter(|record| may_manage(&caller, record))
            .map(|record| without_hashes((**record).clone()))
            .collect();
        keys.sort_by(|a, b| {
            (a.revoked_ns != 0, &a.name, &a.id).cmp(&(b.revoked_ns != 0, &b.name, &b.id))
        });
        Ok(ListKeysResponse { keys })
    }

    /// Gives a key a new secret. Its older secrets stay valid for at most the requested overlap.
    pub(super) async fn rotate_key(
        &self,
        caller: &Caller,
        request: RotateKeyRequest,
    ) -> CallResult<RotateKeyResponse> {
        let now = R::wall_clock();
        let until = later("the overlap", now, request.overlap_s)?.as_nanos();
        // The secret is drawn once, so that every attempt stores the one that is returned.
        let random = [R::random(), R::random()];

        let rotate = |record: &mut KeyRecord| {
            if let Some(end) = invalidity(record, now) {
                return Err(precondition(format!(
                    "the API key {} {end}; create a new one",
                    record.name
                )));
            }

            // An `until_ns` of zero means no expiry. An earlier expiry is never extended.
            for secret in &mut record.secrets {
                secret.until_ns = if secret.until_ns == 0 {
                    until
                } else {
                    secret.until_ns.min(until)
                };
            }
            record
                .secrets
                .retain(|secret| secret.until_ns > now.as_nanos());

            // The newest secret comes first.
            let key = ApiKey::with_id(&record.id, random);
            record.secrets.insert(0, secret_of(&key));
            Ok(())
        };
        let record = self.change_key(caller, &request.key, rotate).await?;

        let key = ApiKey::with_id(&record.id, random);
        Ok(RotateKeyResponse {
            key: key.reveal(),
            record: Some(without_hashes(record)),
        })
    }

    /// Revokes a key. This is idempotent: a key that is already revoked is unchanged.
    pub(super) async fn revoke_key(
        &self,
        caller: &Caller,
        request: RevokeKeyRequest,
    ) -> CallResult<RevokeKeyResponse> {
        let now = R::wall_clock().as_nanos();
        let revoke = |record: &mut KeyRecord| {
            if record.revoked_ns == 0 {
                record.revoked_ns = now;
                record.revoked_by = signature(caller);
            }
            Ok(())
        };

        let record = self.change_key(caller, &request.key, revoke).await?;
        Ok(RevokeKeyResponse {
            record: Some(without_hashes(record)),
        })
    }

    /// Read-modify-write of a key, given by name or id, retried on conflict. Returns the key's record after the change.
    async fn change_key(
        &self,
        caller: &Caller,
        named: &str,
        change: impl Fn(&mut KeyRecord) -> CallResult<()>,
    ) -> CallResult<KeyRecord> {
        let mut attempts_left = CHANGE_TRIES;
        loop {
            // A linearizable read, so that a key just created at another node is found.
            let access = self.0.service.newest_access().await?;
            let mut record = find_key(&access, caller, named)?;
            self.0.audit_key(&record);

            let before = record.clone();
            change(&mut record)?;
            if record == before {
                return Ok(record);
            }

            attempts_left -= 1;
            match self.put_key(record).await {
                // `Aborted` means that another change came first.
                Err(Refusal::Error(Error::Aborted(_))) if attempts_left > 0 => {}
                answer => return answer,
            }
        }
    }

    /// Stores a key and returns the stored record.
    async fn put_key(&self, record: KeyRecord) -> CallResult<KeyRecord> {
        let id = record.id.clone();
        let access = self
            .0
            .service
            .put_access(PutAccess {
                row: Some(Row::Key(record)),
            })
            .await?;

        let stored = access.keys.get(&id).map(|record| record.as_ref().clone());
        Ok(stored.ok_or_else(|| {
            Error::Unavailable(format!("the API key {id} is not known here yet; try again"))
        })?)
    }
}

/// Finds a key that the caller may manage. Other keys are reported as missing.
fn find_key(access: &Access, caller: &Caller, named: &str) -> CallResult<KeyRecord> {
    if named.is_empty() {
        return Err(invalid("give the name or id of the API key"));
    }

    let by_name = || {
        let same = access.keys.values().filter(|record| record.name == named);
        // A name is free again when its key is revoked.
        same.max_by_key(|record| (record.revoked_ns == 0, record.created_ns))
    };
    let candidate = access.keys.get(named).or_else(by_name);

    // The node that authenticated the caller may have been behind `access`.
    let caller = with_current_grants(access, caller);
    let missing = || {
        Error::not_found(format!(
            "there is no API key {named:?} that {} may change",
            caller.name
        ))
    };
    match candidate {
        Some(record) if may_manage(&caller, record) => Ok(record.as_ref().clone()),
        // The client sees the error of a missing key, and the audit log records a denial.
        Some(_) => Err(Refusal::Concealed(Box::new(missing()))),
        None => Err(missing().into()),
    }
}

/// The principal recorded as creator or revoker, such as `local:root`.
pub(super) fn signature(caller: &Caller) -> String {
    match caller.kind {
        mainstay_access::CallerKind::Anonymous => caller.kind.name().into(),
        kind => format!("{}:{}", kind.name(), caller.name),
    }
}

/// The stored form of a key's secret: its hash, without an expiry.
fn secret_of(key: &ApiKey) -> KeySecret {
    KeySecret {
        hash: key.hash().to_vec().into(),
        until_ns: 0,
    }
}

/// The record without its secret hashes.
fn without_hashes(mut record: KeyRecord) -> KeyRecord {
    for secret in &mut record.secrets {
        secret.hash.clear();
    }
    record
}

fn check_name(name: &str) -> CallResult<()> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if (1..=NAME_LENGTH_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(invalid(format!(
        "{name:?} is not a valid API key name: use 1 to 100 letters, digits, and -_."
    )))
}

/// Parses the grants of a new key, such as `billing:worker`. There must be at least one.
fn read_grants(texts: &[String]) -> CallResult<Vec<Grant>> {
    if texts.is_empty() {
        return Err(invalid("the API key needs a role, such as billing:worker"));
    }
    if texts.len() > GRANTS_MAX {
        return Err(invalid(format!(
            "the API key has {} roles; the limit is {GRANTS_MAX}",
            texts.len()
        )));
    }
    if let Some(list) = texts.iter().find(|text| split_grants(text).len() > 1) {
        return Err(invalid(format!(
            "{list:?} is more than one grant; pass each one separately"
        )));
    }

    texts
        .iter()
        .map(|text| text.parse().map_err(|error: String| invalid(error)))
        .collect()
}

/// Whether the caller may list, rotate and revoke a key.
fn may_manage(caller: &Caller, record: &KeyRecord) -> bool {
    if !record.grants.is_empty() {
        let grants: Vec<Grant> = record.grants.iter().map(|text| stored(text)).collect();
        return caller.may_grant(&grants);
    }

    // All its namespaces are deleted. The admin of a new one with the same name has nothing to do with this key, so it
    // takes a scope that outlasts namespaces: a prefix, or the cluster.
    let outlasting = |ended: &EndedGrant| {
        let mut grant = stored(&ended.grant);
        if let Scope::Namespace(name) = grant.scope {
            grant.scope = Scope::Prefix(name);
        }
        grant
    };
    let ended: Vec<Grant> = record.ended_grants.iter().map(outlasting).collect();
    caller.may_grant(&ended)
}

/// A stored grant. One that this release cannot parse counts as cluster admin, so only such an admin can manage the key.
fn stored(grant: &str) -> Grant {
    grant.parse().unwrap_or(Grant {
        scope: Scope::Cluster,
        role: Role::Admin,
    })
}

/// Checks that the caller is admin of the whole scope of each grant. The error names the first
/// grant for which it is not.
fn may_grant(caller: &Caller, grants: &[Grant]) -> CallResult<()> {
    for grant in grants {
        if !caller.may_grant(std::slice::from_ref(grant)) {
            let text = format!(
                "{} cannot grant {grant}: that requires admin of its whole scope.",
                caller.name
            );
            return Err(Refusal::Denied(text));
        }
    }
    Ok(())
}

/// The time `seconds` after `now`. More than a century is refused, in a text that calls it `what`.
fn later(what: &str, now: Timestamp, seconds: u64) -> CallResult<Timestamp> {
    match i64::try_from(seconds) {
        Ok(span) if seconds <= CENTURY_S => Ok(now + Duration::from_secs(span)),
        _ => Err(invalid(format!(
            "{what} is {seconds} seconds, which is more than a hundred years"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use mainstay_access::CallerKind;

    use super::*;

    #[test]
    fn names_have_letters_digits_and_three_signs() {
        for name in ["billing-workers", "a", "A_1.b", &"x".repeat(100)] {
            assert_eq!(check_name(name), Ok(()), "{name}");
        }
        for name in ["", "two words", "é", "a/b", &"x".repeat(101)] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn only_a_cluster_admin_grants_an_unknown_role() {
        let record = KeyRecord {
            grants: vec!["a:read".into(), "a:emperor".into()],
            ..KeyRecord::default()
        };
        let admin = |grant: &str| Caller {
            grants: vec![grant.parse().unwrap()],
            ..Caller::admin(CallerKind::Key, "somebody")
        };
        assert!(!may_manage(&admin("a:admin"), &record));
        assert!(may_manage(&admin("cluster:admin"), &record));
    }
}
