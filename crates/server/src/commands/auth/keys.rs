//! `auth key create|list|rotate|revoke`.

use std::borrow::Cow;

use clap::{Args, Subcommand};
use mainstay_access::{Grant, split_grants};
use mainstay_api::admin::{CreateKeyRequest, ListKeysRequest, RevokeKeyRequest, RotateKeyRequest};
use mainstay_api::record::KeyRecord;
use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339;
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use serde_json::{Value, json};

use super::{AuthCommandError, programs, say, scopes};
use crate::client::{ClientFlags, ConnectFlags, Target};
use crate::durations;
use crate::output::{printable, tell};

#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Creates an API key, and shows it once.
    Create(Create),
    /// Lists the API keys whose roles you could grant, without their secrets.
    List(ClientFlags),
    /// Rotates an API key: creates a new secret and shows it once. Name and roles stay.
    Rotate(Rotate),
    /// Revokes an API key, and ends the long polls that use it.
    Revoke(Revoke),
}

/// Flags of `auth key create`.
#[derive(Debug, Args)]
pub struct Create {
    /// The key's name, such as billing-workers. Histories and the audit log show it.
    pub name: String,
    /// The role in the namespaces of --namespace: read, worker, write or admin.
    #[arg(long, value_name = "ROLE", requires = "namespace")]
    pub role: Option<String>,
    /// A namespace, or a prefix such as 'billing-*'. Repeatable.
    #[arg(long, short = 'n', value_name = "NAMESPACE", requires = "role")]
    pub namespace: Vec<String>,
    /// A role in a scope, such as billing:worker or cluster:read. Repeatable, or separated by commas.
    #[arg(long, value_name = "SCOPE:ROLE")]
    pub grant: Vec<String>,
    /// How long the key is valid, such as 90d or 12h.
    #[arg(long, value_name = "TIME", value_parser = durations::some_seconds, conflicts_with = "no_expiry")]
    pub ttl: Option<u64>,
    /// The key is valid until it is revoked.
    #[arg(long)]
    pub no_expiry: bool,
    /// The key's rate limit, in calls per second. Default: no limit.
    #[arg(
        long,
        value_name = "CALLS",
        default_value_t = 0,
        hide_default_value = true
    )]
    pub calls_per_second: u32,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Flags of `auth key rotate`.
#[derive(Debug, Args)]
pub struct Rotate {
    /// The key's name or id.
    pub key: String,
    /// How long the old secret stays valid. Use 0s after a leak, to invalidate it at once.
    #[arg(long, value_name = "TIME", value_parser = durations::seconds, default_value = "7d")]
    pub overlap: u64,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Flags of `auth key revoke`.
#[derive(Debug, Args)]
pub struct Revoke {
    /// The key's name or id.
    pub key: String,
    #[command(flatten)]
    pub client: ClientFlags,
}

pub async fn run(command: &KeyCommand, is_json: bool) -> Result<(), AuthCommandError> {
    match command {
        KeyCommand::Create(flags) => create(flags, is_json).await,
        KeyCommand::List(flags) => list(flags, is_json).await,
        KeyCommand::Rotate(flags) => rotate(flags, is_json).await,
        KeyCommand::Revoke(flags) => revoke(flags, is_json).await,
    }
}

/// `auth key create`: has the server create a key, prints its secret, and warns of grants that match no namespace.
async fn create(flags: &Create, is_json: bool) -> Result<(), AuthCommandError> {
    let request = CreateKeyRequest {
        name: flags.name.clone(),
        grants: grants(flags)?,
        ttl_s: lifetime(flags)?,
        calls_per_second: flags.calls_per_second,
    };

    let target = Target::new(&flags.client.connect, None)?;
    let response = target.admin().await?.create_key(request).await;
    let created = response
        .map_err(|status| target.call_error(&status))?
        .into_inner();

    let record = created.record.unwrap_or_default();
    show_secret(
        &target,
        &flags.client.connect,
        &created.key,
        &record,
        is_json,
    )
    .await;

    if let Some(namespaces) = scopes::namespaces(&target).await {
        for warning in unused_scopes(&record, &namespaces) {
            tell(format_args!("warning: {warning}"));
        }
    }
    Ok(())
}

/// A warning for each grant of a key that applies to none of these namespaces.
fn unused_scopes(key: &KeyRecord, namespaces: &[String]) -> Vec<String> {
    key.grants
        .iter()
        .filter_map(|grant| grant.parse::<Grant>().ok())
        .filter_map(|grant| scopes::warning(&grant, namespaces))
        .collect()
}

/// The grants of `--role` with `--namespace`, and of `--grant`, each as `SCOPE:ROLE`. Fails if there is none.
fn grants(flags: &Create) -> Result<Vec<String>, AuthCommandError> {
    let role = flags.role.as_deref().unwrap_or_default();
    let by_namespace = flags
        .namespace
        .iter()
        .map(|namespace| format!("{namespace}:{role}"));
    let explicit = flags
        .grant
        .iter()
        .flat_map(|list| split_grants(list))
        .map(str::to_owned);

    let grants = by_namespace
        .chain(explicit)
        .map(|text| text.parse::<Grant>().map(|grant| grant.to_string()))
        .collect::<Result<Vec<_>, _>>()
        .map_err(|reason| AuthCommandError::InvalidGrant { reason })?;
    if grants.is_empty() {
        return Err(AuthCommandError::KeyWithoutRole);
    }
    Ok(grants)
}

/// The key's lifetime in seconds, or 0 if it does not expire. There is no default: the operator must choose.
fn lifetime(flags: &Create) -> Result<u64, AuthCommandError> {
    match (flags.ttl, flags.no_expiry) {
        (Some(seconds), _) => Ok(seconds),
        (None, true) => Ok(0),
        (None, false) => Err(AuthCommandError::KeyWithoutLifetime),
    }
}

/// `auth key rotate`: gives a key a new secret, and prints it. The previous secret stays valid for the time of
/// `--overlap`.
async fn rotate(flags: &Rotate, is_json: bool) -> Result<(), AuthCommandError> {
    let target = Target::new(&flags.client.connect, None)?;
    let request = RotateKeyRequest {
        key: flags.key.clone(),
        overlap_s: flags.overlap,
    };
    let response = target.admin().await?.rotate_key(request).await;
    let rotated = response
        .map_err(|status| target.call_error(&status))?
        .into_inner();

    let record = rotated.record.unwrap_or_default();
    show_secret(
        &target,
        &flags.client.connect,
        &rotated.key,
        &record,
        is_json,
    )
    .await;

    Ok(())
}

/// Prints a new secret. In text output it is alone on stdout, so that scripts can capture it, and the explanations go
/// to stderr.
async fn show_secret(
    target: &Target,
    flags: &ConnectFlags,
    key: &str,
    record: &KeyRecord,
    is_json: bool,
) {
    if is_json {
        return say(json(record, Some(key)).to_string());
    }

    say(key);
    let KeyRecord { name, grants, .. } = record;
    tell(format_args!(
        "\nThis is {name}, {}: {}. It is shown only now.",
        grants.join(" "),
        expiry(record)
    ));
    if let Some(until) = previous_secret_expiry(record) {
        tell(format_args!(
            "Its previous secret is valid until {}.",
            durations::shown(until)
        ));
    }

    let snippets = programs::snippets(target, flags, grants).await;
    tell(format_args!("\n{}", snippets.trim_end()));
}

/// `auth key revoke`: revokes a key, and prints which one it was.
async fn revoke(flags: &Revoke, is_json: bool) -> Result<(), AuthCommandError> {
    let target = Target::new(&flags.client.connect, None)?;
    let request = RevokeKeyRequest {
        key: flags.key.clone(),
    };
    let response = target.admin().await?.revoke_key(request).await;
    let revoked = response
        .map_err(|status| target.call_error(&status))?
        .into_inner();

    let record = revoked.record.unwrap_or_default();
    if is_json {
        say(json(&record, None).to_string());
    } else {
        say(format_args!(
            "{} ({}) is revoked; all nodes refuse it within seconds",
            record.name, record.id
        ));
    }
    Ok(())
}

/// `auth key list`: prints the keys whose roles the caller could grant. Text output also warns of grants for namespaces
/// that do not exist.
async fn list(flags: &ClientFlags, is_json: bool) -> Result<(), AuthCommandError> {
    let target = Target::new(&flags.connect, None)?;
    let response = target.admin().await?.list_keys(ListKeysRequest {}).await;
    let mut keys = response
        .map_err(|status| target.call_error(&status))?
        .into_inner()
        .keys;

    // Revoked keys come last.
    keys.sort_by(|a, b| {
        (a.revoked_ns != 0, &a.name, &a.id).cmp(&(b.revoked_ns != 0, &b.name, &b.id))
    });

    if is_json {
        let keys: Vec<Value> = keys.iter().map(|key| json(key, None)).collect();
        say(json!({ "keys": keys }).to_string());
    } else if keys.is_empty() {
        say("there are no keys whose roles you could grant; create one: mainstay auth key create");
    } else {
        let now = TokioRuntime::wall_clock();
        say(table(&keys, now).trim_end());
        warn_of_waiting_grants(&target, &keys, now).await;
    }
    Ok(())
}

/// Warns of valid keys with a grant for a namespace that does not exist: they would gain access as soon as a namespace of
/// that name is registered. Earlier releases left such grants behind when they deleted a namespace.
async fn warn_of_waiting_grants(target: &Target, keys: &[KeyRecord], now: Timestamp) {
    let Some(namespaces) = scopes::namespaces(target).await else {
        return;
    };

    for key in keys {
        if key.revoked_ns != 0 || has_expired(key, now) {
            continue;
        }
        for warning in unused_scopes(key, &namespaces) {
            tell(format_args!("warning: {}: {warning}", key.name));
        }
    }
}

/// The keys as a text table, one line each. `now` decides which have expired.
fn table(keys: &[KeyRecord], now: Timestamp) -> String {
    let name_width = column_width("name", keys.iter().map(|key| key.name.as_str()));
    let creator_width = column_width("created by", keys.iter().map(creator));
    let mut text = format!(
        "{:<name_width$}  {:<12}  {:<32}  {:<10}  {:<creator_width$}  roles\n",
        "name", "id", "state", "last used", "created by"
    );

    for key in keys {
        let state = if key.revoked_ns != 0 {
            format!("revoked {}", durations::shown(key.revoked_ns))
        } else if has_expired(key, now) {
            format!("expired {}", durations::shown(key.expires_ns))
        } else {
            expiry(key)
        };
        let used = last_used(key).unwrap_or_else(|| "never".into());
        text += &format!(
            "{:<name_width$}  {:<12}  {state:<32}  {used:<10}  {:<creator_width$}  {}\n",
            key.name,
            key.id,
            creator(key),
            roles(key)
        );
    }

    text
}

fn column_width(heading: &str, cells: impl Iterator<Item = impl AsRef<str>>) -> usize {
    cells
        .map(|cell| cell.as_ref().chars().count())
        .fold(heading.len(), usize::max)
}

fn has_expired(key: &KeyRecord, now: Timestamp) -> bool {
    key.expires_ns != 0 && key.expires_ns <= now.as_nanos()
}

/// The caller that created a key, such as `key:ada`. It is escaped, since the subject of a token may hold any character.
fn creator(key: &KeyRecord) -> Cow<'_, str> {
    if key.created_by.is_empty() {
        "unknown".into()
    } else {
        printable(&key.created_by)
    }
}

/// The grants of a key, followed by those that have ended.
fn roles(key: &KeyRecord) -> String {
    let mut roles = key.grants.clone();
    for ended in &key.ended_grants {
        roles.push(format!(
            "({} ended {}: namespace deleted)",
            ended.grant,
            durations::shown(ended.ended_ns)
        ));
    }
    printable(&roles.join(" ")).into_owned()
}

fn expiry(key: &KeyRecord) -> String {
    match key.expires_ns {
        0 => "does not expire".into(),
        expires => format!("valid until {}", durations::shown(expires)),
    }
}

/// The day on which a key was last used, as `2026-12-20`. `None` if it was never used.
fn last_used(key: &KeyRecord) -> Option<String> {
    if key.last_used_day == 0 {
        return None;
    }

    let day_ns = i64::from(key.last_used_day).saturating_mul(durations::DAY_NS);
    let time = rfc3339(Timestamp::from_nanos(day_ns));
    Some(time.get(..10).unwrap_or(&time).to_owned())
}

/// When the previous secret expires, if it is still valid.
fn previous_secret_expiry(key: &KeyRecord) -> Option<i64> {
    let until = key.secrets.get(1).map(|secret| secret.until_ns)?;
    let until = if key.expires_ns == 0 {
        until
    } else {
        until.min(key.expires_ns)
    };

    (until > TokioRuntime::wall_clock().as_nanos()).then_some(until)
}

/// A key as `-o json` prints it. `secret` is given only when it has just been created.
pub fn json(key: &KeyRecord, secret: Option<&str>) -> Value {
    let time = |nanos: i64| (nanos != 0).then(|| rfc3339(Timestamp::from_nanos(nanos)));

    let ended_grants: Vec<Value> = key
        .ended_grants
        .iter()
        .map(|ended| json!({ "grant": ended.grant, "ended": time(ended.ended_ns) }))
        .collect();

    let mut object = json!({
        "id": key.id,
        "name": key.name,
        "grants": key.grants,
        "created": time(key.created_ns),
        "created_by": key.created_by,
        "expires": time(key.expires_ns),
        "revoked": time(key.revoked_ns),
        "revoked_by": key.revoked_by,
        "last_used": last_used(key),
        "calls_per_second": key.calls_per_second,
        "older_secret_until": previous_secret_expiry(key).and_then(time),
    });

    // The field is left out if it is empty, so that such a key is listed exactly as earlier releases listed it.
    if !ended_grants.is_empty() {
        object["ended_grants"] = ended_grants.into();
    }
    if let Some(secret) = secret {
        object["key"] = secret.into();
    }
    object
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct One {
        #[command(flatten)]
        create: Create,
    }

    fn create(flags: &str) -> Create {
        One::try_parse_from(flags.split(' '))
            .unwrap_or_else(|error| panic!("{error}"))
            .create
    }

    #[test]
    fn a_key_needs_roles_and_an_end() {
        let both = create("create a --role worker -n b -n c* --grant cluster:read --ttl 1h");
        assert_eq!(
            grants(&both).ok().as_deref(),
            Some(&["b:worker", "c*:worker", "cluster:read"].map(str::to_owned)[..])
        );
        assert_eq!(
            (
                lifetime(&both).ok(),
                lifetime(&create("create a --no-expiry")).ok()
            ),
            (Some(3_600), Some(0))
        );
        assert!(
            lifetime(&create("create a"))
                .is_err_and(|error| error.to_string().contains("--no-expiry"))
        );
        assert!(
            grants(&create("create a")).is_err_and(|error| error.to_string().contains("--role"))
        );
        assert!(
            grants(&create("create a --role boss -n b"))
                .is_err_and(|error| error.to_string().contains("boss"))
        );
        assert!(One::try_parse_from(["create", "a", "--role", "read"]).is_err());
    }

    #[test]
    fn the_list_says_what_each_key_is_good_for() {
        let key = |name: &str, expires_ns, revoked_ns| KeyRecord {
            name: name.into(),
            id: "0123456789ab".into(),
            grants: vec!["a:read".into(), "b:worker".into()],
            last_used_day: 1,
            expires_ns,
            revoked_ns,
            ..KeyRecord::default()
        };
        let all = [
            key("one", 0, 0),
            key("another", 60_000_000_000, 0),
            key("gone", 0, 120_000_000_000),
        ];
        let text = table(&all, Timestamp::from_nanos(90_000_000_000));
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(
            lines[1],
            "one      0123456789ab  does not expire                   1970-01-02  unknown     a:read b:worker"
        );
        assert!(
            lines[2].contains("  expired 1970-01-01 00:01 UTC"),
            "{text}"
        );
        assert!(
            lines[3].contains("  revoked 1970-01-01 00:02 UTC"),
            "{text}"
        );
    }
}
