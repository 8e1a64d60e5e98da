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

use super::{programs, say, scopes};
use crate::Failure;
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

pub async fn run(command: &KeyCommand, json_wanted: bool) -> Result<(), Failure> {
    match command {
        KeyCommand::Create(flags) => create(flags, json_wanted).await,
        KeyCommand::List(flags) => list(flags, json_wanted).await,
        KeyCommand::Rotate(flags) => rotate(flags, json_wanted).await,
        KeyCommand::Revoke(flags) => revoke(flags, json_wanted).await,
    }
}

async fn create(flags: &Create, json_wanted: bool) -> Result<(), Failure> {
    let request = CreateKeyRequest {
        name: flags.name.clone(),
        grants: grants(flags)?,
        ttl_s: lifetime(flags)?,
        calls_per_second: flags.calls_per_second,
    };
    let target = Target::new(&flags.client.connect, None)?;
    let made = target.admin().await?.create_key(request).await;
    let made = made
        .map_err(|refusal| target.explain(&refusal))?
        .into_inner();
    let record = made.record.unwrap_or_default();
    show(
        &target,
        &flags.client.connect,
        &made.key,
        &record,
        json_wanted,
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

/// What the flags give, as `SCOPE:ROLE`.
fn grants(flags: &Create) -> Result<Vec<String>, Failure> {
    let role = flags.role.as_deref().unwrap_or_default();
    let by_namespace = flags
        .namespace
        .iter()
        .map(|namespace| format!("{namespace}:{role}"));
    let all = by_namespace.chain(
        flags
            .grant
            .iter()
            .flat_map(|list| split_grants(list))
            .map(str::to_owned),
    );
    let all = all
        .map(|text| text.parse::<Grant>().map(|grant| grant.to_string()))
        .collect::<Result<Vec<_>, _>>()?;
    if all.is_empty() {
        return Err("the key needs a role: pass --role worker --namespace NAMESPACE, or --grant cluster:admin".into());
    }
    Ok(all)
}

/// Seconds, or 0 for a key that does not expire, which must be asked for explicitly.
fn lifetime(flags: &Create) -> Result<u64, Failure> {
    match (flags.ttl, flags.no_expiry) {
        (Some(seconds), _) => Ok(seconds),
        (None, true) => Ok(0),
        (None, false) => {
            Err("the key needs a lifetime: pass --ttl 90d, or --no-expiry; workers stop when their key expires".into())
        }
    }
}

async fn rotate(flags: &Rotate, json_wanted: bool) -> Result<(), Failure> {
    let target = Target::new(&flags.client.connect, None)?;
    let request = RotateKeyRequest {
        key: flags.key.clone(),
        overlap_s: flags.overlap,
    };
    let made = target.admin().await?.rotate_key(request).await;
    let made = made
        .map_err(|refusal| target.explain(&refusal))?
        .into_inner();
    show(
        &target,
        &flags.client.connect,
        &made.key,
        &made.record.unwrap_or_default(),
        json_wanted,
    )
    .await;
    Ok(())
}

/// Shows a new secret: alone on stdout, so that scripts can take it, with all that people want to know on stderr.
async fn show(
    target: &Target,
    flags: &ConnectFlags,
    key: &str,
    record: &KeyRecord,
    json_wanted: bool,
) {
    if json_wanted {
        return say(json(record, Some(key)).to_string());
    }
    say(key);
    let KeyRecord { name, grants, .. } = record;
    tell(format_args!(
        "\nThis is {name}, {}: {}. It is shown only now.",
        grants.join(" "),
        expiry(record)
    ));
    if let Some(until) = older_until(record) {
        tell(format_args!(
            "Its previous secret is valid until {}.",
            durations::shown(until)
        ));
    }
    let lines = programs::lines(target, flags, grants).await;
    tell(format_args!("\n{}", lines.trim_end()));
}

async fn revoke(flags: &Revoke, json_wanted: bool) -> Result<(), Failure> {
    let target = Target::new(&flags.client.connect, None)?;
    let revoked = target
        .admin()
        .await?
        .revoke_key(RevokeKeyRequest {
            key: flags.key.clone(),
        })
        .await;
    let record = revoked
        .map_err(|refusal| target.explain(&refusal))?
        .into_inner()
        .record
        .unwrap_or_default();
    say(match json_wanted {
        true => json(&record, None).to_string(),
        false => format!(
            "{} ({}) is revoked; all nodes refuse it within seconds",
            record.name, record.id
        ),
    });
    Ok(())
}

async fn list(flags: &ClientFlags, json_wanted: bool) -> Result<(), Failure> {
    let target = Target::new(&flags.connect, None)?;
    let answer = target.admin().await?.list_keys(ListKeysRequest {}).await;
    let mut keys = answer
        .map_err(|refusal| target.explain(&refusal))?
        .into_inner()
        .keys;
    keys.sort_by(|a, b| {
        (a.revoked_ns != 0, &a.name, &a.id).cmp(&(b.revoked_ns != 0, &b.name, &b.id))
    });
    if json_wanted {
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

/// Names the valid keys that whoever registers a namespace would let in. Earlier releases left such keys behind when they
/// deleted a namespace.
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

fn table(keys: &[KeyRecord], now: Timestamp) -> String {
    let name_width = column_width("name", keys.iter().map(|key| key.name.as_str()));
    let maker_width = column_width("created by", keys.iter().map(maker));
    let mut text = format!(
        "{:<name_width$}  {:<12}  {:<32}  {:<10}  {:<maker_width$}  roles\n",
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
            "{:<name_width$}  {:<12}  {state:<32}  {used:<10}  {:<maker_width$}  {}\n",
            key.name,
            key.id,
            maker(key),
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

/// Who created a key, such as `key:ada`. The subject of a token may hold any character.
fn maker(key: &KeyRecord) -> Cow<'_, str> {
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

/// The day, as `2026-12-20`.
fn last_used(key: &KeyRecord) -> Option<String> {
    let day = rfc3339(Timestamp::from_nanos(
        i64::from(key.last_used_day).saturating_mul(durations::DAY_NS),
    ));
    (key.last_used_day != 0).then(|| day.get(..10).unwrap_or(&day).to_owned())
}

/// When the previous secret expires, if it is still valid.
fn older_until(key: &KeyRecord) -> Option<i64> {
    let until = key.secrets.get(1).map(|secret| secret.until_ns)?;
    let until = if key.expires_ns == 0 {
        until
    } else {
        until.min(key.expires_ns)
    };
    (until > TokioRuntime::wall_clock().as_nanos()).then_some(until)
}

/// A key for programs; with its text if it was just made.
pub fn json(key: &KeyRecord, text: Option<&str>) -> Value {
    let time = |nanos: i64| (nanos != 0).then(|| rfc3339(Timestamp::from_nanos(nanos)));
    let ended_grants: Vec<Value> = key
        .ended_grants
        .iter()
        .map(|ended| json!({ "grant": ended.grant, "ended": time(ended.ended_ns) }))
        .collect();
    let mut all = json!({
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
        "older_secret_until": older_until(key).and_then(time),
    });
    // Without it, a key is listed exactly as earlier releases listed it.
    if !ended_grants.is_empty() {
        all["ended_grants"] = ended_grants.into();
    }
    if let Some(text) = text {
        all["key"] = text.into();
    }
    all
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
            grants(&both).as_deref(),
            Ok(&["b:worker", "c*:worker", "cluster:read"].map(str::to_owned)[..])
        );
        assert_eq!(
            (lifetime(&both), lifetime(&create("create a --no-expiry"))),
            (Ok(3_600), Ok(0))
        );
        assert!(lifetime(&create("create a")).is_err_and(|text| text.contains("--no-expiry")));
        assert!(grants(&create("create a")).is_err_and(|text| text.contains("--role")));
        assert!(
            grants(&create("create a --role boss -n b")).is_err_and(|text| text.contains("boss"))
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
