//! The claims of a token: how one is found, and which of them do not count.

use serde_json::{Map, Value};

/// The claims of a token.
pub type Claims = Map<String, Value>;

/// Claims that users can often set themselves, each with the claim that says whether the provider has verified it.
pub const VERIFIABLE_CLAIMS: [(&str, &str); 2] = [
    ("email", "email_verified"),
    ("phone_number", "phone_number_verified"),
];

/// A claim by its name, or by a path with dots: `realm_access.roles`. Names may have dots themselves, as
/// `https://example.com/roles`.
#[must_use]
pub fn claim<'a>(claims: &'a Claims, path: &str) -> Option<&'a Value> {
    claims.get(path).or_else(|| {
        // Any dot may be the one that ends the outer claim's name.
        path.match_indices('.').find_map(|(at, _)| {
            let outer = claims.get(&path[..at])?.as_object()?;
            claim(outer, &path[at + 1..])
        })
    })
}

/// Why a claim does not count, if the provider says that it has not verified it.
#[must_use]
pub fn why_unverified(claims: &Claims, name: &str) -> Option<String> {
    let (_, flag) = VERIFIABLE_CLAIMS
        .iter()
        .find(|(verifiable, _)| *verifiable == name)?;
    let is_false = match claims.get(*flag)? {
        Value::Bool(truth) => !truth,
        // Amazon Cognito and Apple send strings.
        Value::String(text) => text.eq_ignore_ascii_case("false"),
        _ => false,
    };

    if !is_false {
        return None;
    }
    Some(format!(
        "the claim {name} is ignored because {flag} is false"
    ))
}

/// Why a claim is missing, if the provider says that it has left it out: a distributed claim of OpenID Connect.
#[must_use]
pub fn why_omitted(claims: &Claims, name: &str) -> Option<String> {
    let is_distributed = claims
        .get("_claim_names")
        .is_some_and(|names| names.get(name).is_some());
    let is_group_overage = name == "groups" && claims.get("hasgroups") == Some(&Value::Bool(true));
    let is_omitted = (is_distributed || is_group_overage) && claim(claims, name).is_none();
    if !is_omitted {
        return None;
    }

    Some(format!(
        "the identity provider left the claim {name} out of the token, as Microsoft Entra ID does for a user in too \
         many groups (group overage); have it send only the groups assigned to the application, or use app roles"
    ))
}
