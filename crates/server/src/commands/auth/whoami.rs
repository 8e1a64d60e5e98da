//! `auth whoami`: the caller's authenticated identity and roles.

use mainstay_api::admin::{WhoAmIRequest, WhoAmIResponse};
use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339;
use serde_json::{Value, json};

use super::say;
use crate::Failure;
use crate::client::{ClientFlags, Target};
use crate::durations;

pub async fn run(flags: &ClientFlags, json_wanted: bool) -> Result<(), Failure> {
    let answer = ask(&Target::new(&flags.connect, None)?).await?;
    say(if json_wanted {
        json(&answer).to_string()
    } else {
        describe(&answer)
    });
    Ok(())
}

/// Asks a server.
pub async fn ask(target: &Target) -> Result<WhoAmIResponse, Failure> {
    let answer = target.admin().await?.who_am_i(WhoAmIRequest {}).await;
    Ok(answer
        .map_err(|refusal| target.explain(&refusal))?
        .into_inner())
}

fn describe(who: &WhoAmIResponse) -> String {
    let known_by = match who.kind.as_str() {
        "anybody" => {
            return "you are anonymous: authentication is not required here, and every caller may do everything".into();
        }
        "key" => "by an API key",
        "jwt" => "by a JWT",
        "certificate" => "by a client certificate",
        "local" => "as a user of the server's machine",
        other => other,
    };
    let until = if who.until_ns == 0 {
        String::new()
    } else {
        format!(", until {}", durations::shown(who.until_ns))
    };
    let roles = if who.grants.is_empty() {
        "no role".to_owned()
    } else {
        who.grants.join(" ")
    };
    let open = if who.asked_for_credentials {
        ""
    } else {
        "\nothers need no credentials here; see `mainstay auth enforce`"
    };
    format!(
        "you are {}, authenticated {known_by}{until}\nroles: {roles}{open}",
        who.name
    )
}

pub fn json(who: &WhoAmIResponse) -> Value {
    json!({
        "kind": who.kind,
        "name": who.name,
        "grants": who.grants,
        "until": (who.until_ns != 0).then(|| rfc3339(Timestamp::from_nanos(who.until_ns))),
        "asked_for_credentials": who.asked_for_credentials,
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
