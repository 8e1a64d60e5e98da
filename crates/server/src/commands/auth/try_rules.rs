//! `auth try`: evaluates access rules against a JWT or a certificate, offline.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use clap::Args;
use mainstay_access::Grant;
use mainstay_access::rules::{Rules, Verdict, sum};
use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339;
use mainstay_login::tokens::{Permissions, Token, subject};
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;

use crate::Failure;
use crate::output::print;
use crate::serve::auth::parse_rules;

/// Nobody's token or certificate is larger.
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

/// Prints which rules apply and what comes out.
pub fn run(flags: &TryRules) -> Result<(), Failure> {
    let text = read(&flags.rules)?;
    let rules =
        parse_rules(&text).map_err(|wrong| format!("{}, {wrong}", flags.rules.display()))?;
    let told = match (&flags.token, &flags.cert) {
        (Some(path), _) => token(&rules, &read(path)?, TokioRuntime::wall_clock())?,
        (None, Some(path)) => certificate(&rules, path, TokioRuntime::wall_clock())?,
        (None, None) => return Err("give --token FILE or --cert FILE".into()),
    };
    print(told);
    Ok(())
}

fn read(path: &Path) -> Result<String, Failure> {
    let mut text = String::new();
    let read = match path.to_str() {
        Some("-") => io::stdin()
            .lock()
            .take(INPUT_MAX_BYTES)
            .read_to_string(&mut text),
        _ => std::fs::File::open(path)
            .and_then(|file| file.take(INPUT_MAX_BYTES).read_to_string(&mut text)),
    };
    read.map_err(|error| format!("{} cannot be read: {error}", path.display()))?;
    Ok(text)
}

fn token(rules: &Rules, text: &str, now: Timestamp) -> Result<String, Failure> {
    let refused = |why| match why {
        mainstay_access::AuthError::Rejected(why)
        | mainstay_access::AuthError::Unavailable(why) => why,
    };
    let text = text.trim();
    let token =
        Token::read(text.strip_prefix("Bearer ").unwrap_or(text).trim()).map_err(refused)?;
    let name = subject(&token.claims).map_err(refused)?;
    let jwt = &rules.jwt;
    let permissions = Permissions::new(
        jwt.permissions_claim.as_deref(),
        jwt.permissions_regex.as_deref(),
    )?;
    let checked = token.check_claims(jwt.audience.as_deref(), now);
    let mut told = match checked.and_then(|until| token.check_issuer(&jwt.issuers).map(|()| until))
    {
        Ok(until) => format!(
            "The token of {name} is valid until {}, if its signature is.\n",
            rfc3339(until)
        ),
        Err(why) => format!(
            "The token of {name} would be refused now: {}. If it were valid:\n",
            refused(why)
        ),
    };
    let (mut grants, remarks) = permissions.read(&token.claims);
    if !grants.is_empty() {
        told += &format!("its permissions: {}\n", listed(&grants));
    }
    remarks
        .iter()
        .for_each(|remark| told += &format!("{remark}\n"));
    let verdicts = rules.explain_claims(&token.claims);
    explain(&mut told, &verdicts);
    grants.extend(sum(&verdicts));
    conclude(&mut told, name, &grants);
    Ok(told)
}

fn certificate(rules: &Rules, path: &Path, now: Timestamp) -> Result<String, Failure> {
    let chain = mainstay_tls::read_certificates(path)?;
    let Some(holder) = chain.first().map(|dated| &dated.subject) else {
        return Err(format!("{} holds no certificate", path.display()));
    };
    let name = mainstay_login::authenticator::name_of(holder);
    let until = rfc3339(holder.not_after);
    let mut told = match holder.not_after > now {
        true => format!(
            "The certificate of {name} is valid until {until}, if the server trusts its CA.\n"
        ),
        false => format!("The certificate of {name} expired at {until}. If it were valid:\n"),
    };
    let verdicts = rules.explain_certificate(holder);
    explain(&mut told, &verdicts);
    conclude(&mut told, &name, &sum(&verdicts));
    Ok(told)
}

/// A line for each rule, in the order of the file.
fn explain(told: &mut String, verdicts: &[Verdict<'_>]) {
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
        *told += &format!("line {line}, {when}: {gives}\n");
        remarks
            .iter()
            .for_each(|remark| *told += &format!("    {remark}\n"));
    }
}

fn conclude(told: &mut String, name: &str, grants: &[Grant]) {
    *told += &match grants.is_empty() {
        true => format!("{name} may do nothing\n"),
        false => format!("{name} has {}\n", listed(grants)),
    };
}

fn listed(grants: &[Grant]) -> String {
    let mut all: Vec<String> = Vec::new();
    for grant in grants.iter().map(ToString::to_string) {
        if !all.contains(&grant) {
            all.push(grant);
        }
    }
    all.join(", ")
}

#[cfg(test)]
mod tests;
