//! `auth whoami`: the caller's authenticated identity and roles.

use mainstay_api::admin::{WhoAmIRequest, WhoAmIResponse};
use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339;
use serde_json::{Value, json};

use super::{AuthCommandError, say};
use crate::client::{ClientError, ClientFlags, Target};
use crate::durations;

pub async fn run(flags: &ClientFlags, is_json: bool) -> Result<(), AuthCommandError> {
    let identity = fetch(&Target::new(&flags.connect, None)?).await?;
    say(if is_json {
        json(&identity).to_string()
    } else {
        describe(&identity)
    });
    Ok(())
}

/// Asks the server how it authenticates the caller, and which roles the caller has.
pub async fn fetch(target: &Target) -> Result<WhoAmIResponse, ClientError> {
    let response = target.admin().await?.who_am_i(WhoAmIRequest {}).await;
    let response = response.map_err(|status| target.call_error(&status))?;
    Ok(response.into_inner())
}

/// The text of `auth whoami`: the caller's name, how and until when it is authenticated, and its roles.
fn describe(identity: &WhoAmIResponse) -> String {
    let credential = match identity.kind.as_str() {
        "anybody" => {
            return "you are anonymous: authentication is not required here, and every caller may do everything".into();
        }
        "key" => "by an API key",
        "jwt" => "by a JWT",
        "certificate" => "by a client certificate",
        "local" => "as a user of the server's machine",
        other => other,
    };

    let until = if identity.until_ns == 0 {
        String::new()
    } else {
        format!(", until {}", durations::shown(identity.until_ns))
    };
    let roles = if identity.grants.is_empty() {
        "no role".to_owned()
    } else {
        identity.grants.join(" ")
    };
    // `asked_for_credentials` says whether this port refuses callers without credentials.
    let open_port_note = if identity.asked_for_credentials {
        ""
    } else {
        "\nothers need no credentials here; see `mainstay auth enforce`"
    };

    format!(
        "you are {}, authenticated {credential}{until}\nroles: {roles}{open_port_note}",
        identity.name
    )
}

/// What `-o json` prints.
pub fn json(identity: &WhoAmIResponse) -> Value {
    json!({
        "kind": identity.kind,
        "name": identity.name,
        "grants": identity.grants,
        "until": (identity.until_ns != 0).then(|| rfc3339(Timestamp::from_nanos(identity.until_ns))),
        "asked_for_credentials": identity.asked_for_credentials,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn people_read_who_they_are() {
        let who = WhoAmIResponse {
            kind: "key".into(),
            name: "billing-workers".into(),
            grants: vec!["billing:worker".into()],
            until_ns: 60_000_000_000,
            asked_for_credentials: true,
        };
        assert_eq!(
            describe(&who),
            "you are billing-workers, authenticated by an API key, until 1970-01-01 00:01 UTC\nroles: billing:worker"
        );
    }
}
