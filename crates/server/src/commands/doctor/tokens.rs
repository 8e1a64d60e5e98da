//! Checks which JWTs a server accepts, and whether its access rules name namespaces that exist.

use super::findings::Findings;
use crate::client::Target;
use crate::commands::auth::scopes;
use crate::serve::auth::AuthFlags;

const TOKENS: &str = "tokens";
const RULES: &str = "access rules";

/// Checks the flags for authentication. `server` is the running server, if it answers; it is asked for its namespaces.
pub async fn check(flags: &AuthFlags, server: Option<&Target>, findings: &mut Findings) {
    match flags.check() {
        Ok(warnings) => {
            for warning in warnings {
                findings.remark(TOKENS, warning);
            }
        }
        Err(error) => return findings.remark(RULES, error),
    }
    let Ok((rules, jwt)) = flags.rules() else {
        return;
    };

    if !jwt.key_sources.is_empty() {
        let issuers = if jwt.issuers.is_empty() {
            "any issuer".to_owned()
        } else {
            jwt.issuers.join(" or ")
        };
        findings.fact(
            TOKENS,
            format!(
                "from {issuers}, for {}",
                jwt.audience.as_deref().unwrap_or("any audience")
            ),
        );
    }

    let grants: Vec<_> = rules.literal_grants().collect();
    let Some(server) = server.filter(|_| !grants.is_empty()) else {
        return;
    };
    let Some(namespaces) = scopes::namespaces(server).await else {
        return;
    };
    for (line, grant) in grants {
        if let Some(warning) = scopes::warning(&grant, &namespaces) {
            findings.remark(RULES, format!("the access rule in line {line}: {warning}"));
        }
    }
}
