//! JWT and OIDC against an identity provider that the tests run on 127.0.0.1.

#![allow(clippy::unwrap_used)]

mod key_server;
mod open_id;
mod signer;
mod sources;
mod tokens;

use mainstay_access::Authenticator;
use mainstay_access::rules::{JwtSettings, Rules};
use mainstay_base::{Duration, Timestamp};
use mainstay_login::authenticator::Login;

const NOW: Timestamp = Timestamp::from_nanos(1_800_000_000_000_000_000);

fn after(seconds: i64) -> Timestamp {
    NOW + Duration::from_secs(seconds)
}

/// An authenticator for these JWKS sources and the audience `mainstay`.
fn login(sources: &[&str]) -> Login {
    let key_sources = sources.iter().map(|source| (*source).to_owned()).collect();
    let jwt = JwtSettings {
        key_sources,
        audience: Some("mainstay".into()),
        ..JwtSettings::default()
    };
    Login::new(Rules::default(), &jwt).unwrap()
}

/// The token's caller, or the authentication error.
async fn asked(login: &Login, token: &str, now: Timestamp) -> String {
    match login.token(token, now).await {
        Ok(caller) => {
            let grants: Vec<String> = caller.grants.iter().map(ToString::to_string).collect();
            format!("{}: {}", caller.name, grants.join(" "))
        }
        Err(unproven) => format!("{unproven:?}"),
    }
}
