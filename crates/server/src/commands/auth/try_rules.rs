//! `auth try`: evaluates access rules against a JWT or a certificate, offline.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use clap::Args;
use mainstay_access::rules::{Rules, Verdict, sum};
use mainstay_access::{AuthError, Grant};
use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339;
use mainstay_login::tokens::{Permissions, Token, subject};
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;

use super::AuthCommandError;
use crate::output::print;
use crate::serve::auth::parse_rules;

/// Only so much is read of a file of rules or a token. Real ones are much smaller.
const INPUT_MAX_BYTES: u64 = 1 << 20;

/// Flags of `auth try`.
#[derive(Debug, Args)]
pub struct TryRules {
    /// The file of rules, as for --access-rules.
    #[arg(long, value_name = "FILE")]
    pub rules: PathBuf,
    /// A file with a JWT; - reads it from stdin. Its signature is not verified.
    #[arg(
        long,
        value_name = "FILE",
        required_unless_present = "cert",
        conflicts_with = "cert"
    )]
    pub token: Option<PathBuf>,
    /// A file with a client certificate.
    #[arg(long, value_name = "FILE")]
    pub cert: Option<PathBuf>,
}

/// Prints which rules apply to the token or the certificate, and the resulting roles.
pub fn run(flags: &TryRules) -> Result<(), AuthCommandError> {
    let text = read(&flags.rules)?;
    let rules = parse_rules(&text).map_err(|source| AuthCommandError::InvalidRules {
        path: flags.rules.clone(),
        source,
    })?;

    let explanation = match (&flags.token, &flags.cert) {
        (Some(path), _) => token(&rules, &read(path)?, TokioRuntime::wall_clock())?,
        (None, Some(path)) => certificate(&rules, path, TokioRuntime::wall_clock())?,
        (None, None) => return Err(AuthCommandError::NoCredential),
    };
    print(explanation);
    Ok(())
}

/// Reads a file, or stdin if the path is `-`.
fn read(path: &Path) -> Result<String, AuthCommandError> {
    let mut text = String::new();
    let result = match path.to_str() {
        Some("-") => io::stdin()
            .lock()
            .take(INPUT_MAX_BYTES)
            .read_to_string(&mut text),
        _ => std::fs::File::open(path)
            .and_then(|file| file.take(INPUT_MAX_BYTES).read_to_string(&mut text)),
    };
    result.map_err(|source| AuthCommandError::ReadFile {
        path: path.to_owned(),
        source,
    })?;
    Ok(text)
}

fn reason_of(error: AuthError) -> String {
    match error {
        AuthError::Rejected(reason) | AuthError::Unavailable(reason) => reason,
    }
}

/// Explains the roles that a JWT gets at the time `now`. Its signature is not verified.
fn token(rules: &Rules, text: &str, now: Timestamp) -> Result<String, AuthCommandError> {
    let malformed = |error| AuthCommandError::MalformedToken {
        reason: reason_of(error),
    };
    let text = text.trim();
    let token =
        Token::read(text.strip_prefix("Bearer ").unwrap_or(text).trim()).map_err(malformed)?;
    let name = subject(&token.claims).map_err(malformed)?;

    let jwt = &rules.jwt;
    let permissions = Permissions::new(
        jwt.permissions_claim.as_deref(),
        jwt.permissions_regex.as_deref(),
    )
    .map_err(|reason| AuthCommandError::InvalidPermissionsRegex { reason })?;

    let validity = token
        .check_claims(jwt.audience.as_deref(), now)
        .and_then(|until| token.check_issuer(&jwt.issuers).map(|()| until));
    let mut explanation = match validity {
        Ok(until) => format!(
            "The token of {name} is valid until {}, if its signature is.\n",
            rfc3339(until)
        ),
        Err(error) => format!(
            "The token of {name} would be refused now: {}. If it were valid:\n",
            reason_of(error)
        ),
    };

    // A token's roles come from its claim of permissions, and from the rules.
    let (mut grants, remarks) = permissions.read(&token.claims);
    if !grants.is_empty() {
        explanation += &format!("its permissions: {}\n", listed(&grants));
    }
    for remark in remarks {
        explanation += &format!("{remark}\n");
    }

    let verdicts = rules.explain_claims(&token.claims);
    explain(&mut explanation, &verdicts);
    grants.extend(sum(&verdicts));
    conclude(&mut explanation, name, &grants);
    Ok(explanation)
}

/// Explains the roles that the first certificate of a file gets at the time `now`. Its issuer is not verified.
fn certificate(rules: &Rules, path: &Path, now: Timestamp) -> Result<String, AuthCommandError> {
    let chain = mainstay_tls::read_certificates(path)
        .map_err(|reason| AuthCommandError::UnusableCertificate { reason })?;
    let Some(holder) = chain.first().map(|leaf| &leaf.subject) else {
        return Err(AuthCommandError::NoCertificate {
            path: path.to_owned(),
        });
    };

    let name = mainstay_login::authenticator::name_of(holder);
    let until = rfc3339(holder.not_after);
    let mut explanation = if holder.not_after > now {
        format!("The certificate of {name} is valid until {until}, if the server trusts its CA.\n")
    } else {
        format!("The certificate of {name} expired at {until}. If it were valid:\n")
    };

    let verdicts = rules.explain_certificate(holder);
    explain(&mut explanation, &verdicts);
    conclude(&mut explanation, &name, &sum(&verdicts));
    Ok(explanation)
}

/// Appends a line for each rule, in the order of the file.
fn explain(explanation: &mut String, verdicts: &[Verdict<'_>]) {
    for Verdict {
        line,
        when,
        applies,
        grants,
        remarks,
    } in verdicts
    {
        let gives = match (applies, grants.is_empty()) {
            (false, _) => "does not apply".to_owned(),
            (true, true) => "applies, and gives nothing".to_owned(),
            (true, false) => format!("gives {}", listed(grants)),
        };
        *explanation += &format!("line {line}, {when}: {gives}\n");
        for remark in remarks {
            *explanation += &format!("    {remark}\n");
        }
    }
}

/// Appends the line with all roles of the caller.
fn conclude(explanation: &mut String, name: &str, grants: &[Grant]) {
    if grants.is_empty() {
        *explanation += &format!("{name} may do nothing\n");
    } else {
        *explanation += &format!("{name} has {}\n", listed(grants));
    }
}

/// Joins grants with commas, without duplicates.
fn listed(grants: &[Grant]) -> String {
    let mut distinct: Vec<String> = Vec::new();
    for grant in grants.iter().map(ToString::to_string) {
        if !distinct.contains(&grant) {
            distinct.push(grant);
        }
    }
    distinct.join(", ")
}

#[cfg(test)]
mod tests;
