//! Role mapping: rules that grant roles from JWT claims and from client certificates.
//!
//! ```toml
//! [[rule]]                       # all that apply add up
//! when = { claim = "groups", has = "payments-oncall" }
//! grant = ["payments-*:write", "cluster:read"]
//!
//! [[rule]]                       # the name in braces is used below
//! when = { certificate = "spiffe://prod/ns/{ns}/sa/worker" }
//! grant = ["{ns}:worker"]
//!
//! [[rule]]                       # every condition of a list must hold
//! when = [{ claim = "tid", equals = "acme" }, { claim = "roles", has = "ops" }]
//! grant = ["cluster:admin"]
//! ```
//!
//! The table `[jwt]` configures token verification. A file with an error is rejected as a whole: a partial rule set
//! could grant more than the full one.

use std::fmt;

use mainstay_base::Certificate;
use serde_json::Value;

use crate::pattern::{Captures, Pattern, fill};
use crate::{Grant, Scope};

mod claims;
mod file;
mod jwt;

pub use claims::{Claims, VERIFIABLE_CLAIMS, claim, why_omitted, why_unverified};
pub use jwt::{DurationParser, JwtSettings, read_span};

/// The claims that hold OAuth scopes, which are one space-separated string. Any other string is one value: some
/// providers send `groups` as a string for a user with one group, and "Former Admins" must not match "Admins".
const SCOPE_CLAIMS: [&str; 2] = ["scope", "scp"];

/// A parsed rules file.
#[derive(Clone, Debug, Default)]
pub struct Rules {
    /// Settings of token verification.
    pub jwt: JwtSettings,
    rules: Vec<Rule>,
}

/// An error in a rules file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuleError {
    /// The line, from 1.
    pub line: usize,
    /// The error, and how to fix it.
    pub text: String,
}

/// The result of evaluating one rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict<'a> {
    /// The rule's line in its file.
    pub line: usize,
    /// Its condition as written.
    pub when: &'a str,
    /// Whether the condition holds.
    pub applies: bool,
    /// The roles that it grants.
    pub grants: Vec<Grant>,
    /// Grants that were skipped and claims that did not count, and why.
    pub remarks: Vec<String>,
}

#[derive(Clone, Debug)]
struct Rule {
    /// The line of its condition in the file.
    line: usize,
    /// Its condition as written, on one line.
    text: String,
    when: Condition,
    /// Templates that may use the condition's captures.
    grants: Vec<String>,
}

#[derive(Clone, Debug)]
enum Condition {
    /// Claims by their paths, which must all match.
    Claims(Vec<(String, Test)>),
    /// Certificate fields that must all match.
    Certificate(Vec<(Field, Pattern)>),
}

#[derive(Clone, Debug)]
enum Test {
    /// The claim equals this value.
    Equals(Value),
    /// The claim is this string, or has it as an element or as an OAuth scope.
    Has(Pattern),
    /// The claim matches, or is a list with a matching element.
    Matches(Pattern),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    /// Matches every certificate.
    Any,
    Uri,
    DnsName,
    CommonName,
    Organisation,
}

impl Rules {
    /// Parses a rules file.
    ///
    /// # Errors
    /// On the first error; no rule of the file applies then.
    pub fn parse(text: &str) -> Result<Self, RuleError> {
        Self::parse_with(text, read_span)
    }

    /// Parses a rules file whose durations have the caller's grammar.
    ///
    /// # Errors
    /// As [`Self::parse`].
    pub fn parse_with(text: &str, read_duration: DurationParser) -> Result<Self, RuleError> {
        file::read(text, read_duration)
    }

    /// Evaluates each rule against a token's claims.
    #[must_use]
    pub fn explain_claims(&self, claims: &Claims) -> Vec<Verdict<'_>> {
        self.explain(|when| match when {
            Condition::Claims(all) => match_claims(all, claims),
            Condition::Certificate(_) => Ok(Vec::new()),
        })
    }

    /// Evaluates each rule against a client certificate.
    #[must_use]
    pub fn explain_certificate(&self, certificate: &Certificate) -> Vec<Verdict<'_>> {
        self.explain(|when| match when {
            Condition::Claims(_) => Ok(Vec::new()),
            Condition::Certificate(all) => {
                Ok(conjunction(all.iter().map(|(field, pattern)| {
                    field.matches_in(certificate, pattern)
                })))
            }
        })
    }

    /// The grants that have no placeholder, each with the line of its rule.
    pub fn literal_grants(&self) -> impl Iterator<Item = (usize, Grant)> {
        self.rules.iter().flat_map(|rule| {
            let literal = rule
                .grants
                .iter()
                .filter(|template| !template.contains('{'));
            literal.filter_map(move |text| Some((rule.line, text.parse::<Grant>().ok()?)))
        })
    }

    /// `matches` returns the captures of each way in which a condition holds, or a remark on why it does not.
    fn explain(
        &self,
        matches: impl Fn(&Condition) -> Result<Vec<Captures>, String>,
    ) -> Vec<Verdict<'_>> {
        self.rules
            .iter()
            .map(|rule| rule.verdict(matches(&rule.when)))
            .collect()
    }
}

impl Rule {
    /// The verdict for this rule, given the captures of each way in which its condition holds, or a remark on why it does not.
    fn verdict(&self, matches: Result<Vec<Captures>, String>) -> Verdict<'_> {
        let mut verdict = Verdict {
            line: self.line,
            when: &self.text,
            applies: false,
            grants: Vec::new(),
            remarks: Vec::new(),
        };
        let matches = match matches {
            Ok(matches) => matches,
            Err(remark) => {
                verdict.remarks.push(remark);
                return verdict;
            }
        };

        verdict.applies = !matches.is_empty();
        for captures in &matches {
            for template in &self.grants {
                match expand_grant(template, captures) {
                    Ok(grant) if verdict.grants.contains(&grant) => {}
                    Ok(grant) => verdict.grants.push(grant),
                    Err(remark) => verdict.remarks.push(remark),
                }
            }
        }
        verdict
    }
}

/// The union of the grants of some verdicts.
#[must_use]
pub fn sum(verdicts: &[Verdict<'_>]) -> Vec<Grant> {
    let mut all: Vec<Grant> = Vec::new();
    for grant in verdicts.iter().flat_map(|verdict| &verdict.grants) {
        if !all.contains(grant) {
            all.push(grant.clone());
        }
    }
    all
}

/// Matches a rule's tests against a token's claims. Returns the captures of each way in which all tests hold, so
/// nothing if the rule does not apply.
///
/// The error is a remark for the user: the rule might apply, but one of its claims is marked by the identity provider
/// as unverified or as left out of the token.
fn match_claims(tests: &[(String, Test)], claims: &Claims) -> Result<Vec<Captures>, String> {
    let mut obstacle = None;
    let matches = conjunction(tests.iter().map(|(path, test)| {
        // The test of an omitted claim passes for now, to learn whether the rule's other tests hold.
        if let Some(why) = why_omitted(claims, path) {
            obstacle = Some(why);
            return vec![Captures::new()];
        }

        if obstacle.is_none() {
            obstacle = why_unverified(claims, path);
        }
        claim(claims, path)
            .map(|value| test.matches_in(path, value))
            .unwrap_or_default()
    }));

    // An obstacle is reported only if the tests hold otherwise. In neither case is a match returned.
    match obstacle {
        Some(why) if !matches.is_empty() => Err(why),
        _ => Ok(matches),
    }
}

/// Combines the matches of conditions that must all hold. A name that several capture must have one value.
fn conjunction(conditions: impl Iterator<Item = Vec<Captures>>) -> Vec<Captures> {
    let mut combinations = vec![Captures::new()];
    for mut matches in conditions {
        matches.dedup();
        combinations = combinations
            .iter()
            .flat_map(|earlier| {
                matches
                    .iter()
                    .filter_map(|captures| merge(earlier, captures))
            })
            .collect();
    }
    combinations
}

/// Fills a grant's template with captures, and parses it. A capture never expands to the cluster scope, which would let a claim
/// escalate privileges. Only a literal `cluster` does.
fn expand_grant(template: &str, captures: &Captures) -> Result<Grant, String> {
    let text = fill(template, captures);
    let grant: Grant = text.parse()?;

    if grant.scope == Scope::Cluster && text != template {
        return Err(format!(
            "{template} would be {text}, which means the whole cluster and not a namespace, so it is ignored"
        ));
    }
    Ok(grant)
}

/// Merges two sets of captures, unless they conflict.
fn merge(one: &Captures, other: &Captures) -> Option<Captures> {
    let agree = other
        .iter()
        .all(|(name, value)| one.get(name).is_none_or(|known| known == value));
    if !agree {
        return None;
    }

    let both = one.iter().chain(other);
    Some(
        both.map(|(name, value)| (name.clone(), value.clone()))
            .collect(),
    )
}

impl Test {
    /// The captures of each way in which the claim at `path`, which has this `value`, passes the test. Empty if it fails.
    fn matches_in(&self, path: &str, value: &Value) -> Vec<Captures> {
        let pattern = match self {
            Self::Equals(wanted) if wanted == value => return vec![Captures::new()],
            Self::Equals(_) => return Vec::new(),
            Self::Has(pattern) | Self::Matches(pattern) => pattern,
        };

        let texts: Vec<&str> = match (self, value) {
            (_, Value::Array(elements)) => elements.iter().filter_map(Value::as_str).collect(),
            (Self::Has(_), Value::String(words)) if SCOPE_CLAIMS.contains(&path) => {
                words.split_whitespace().collect()
            }
            (_, Value::String(text)) => vec![text],
            _ => Vec::new(),
        };
        texts
            .into_iter()
            .filter_map(|text| pattern.matches(text))
            .collect()
    }
}

impl Field {
    /// The captures for each value of this field of the certificate that matches the pattern.
    fn matches_in(self, certificate: &Certificate, pattern: &Pattern) -> Vec<Captures> {
        let texts = match self {
            Self::Any => return vec![Captures::new()],
            Self::Uri => &certificate.uris,
            Self::DnsName => &certificate.dns_names,
            Self::CommonName => std::slice::from_ref(&certificate.common_name),
            Self::Organisation => &certificate.organisations,
        };

        // DNS names are case-insensitive, and their patterns are in lower case.
        let normalized = |text: &String| match self {
            Self::DnsName => text.to_ascii_lowercase(),
            _ => text.clone(),
        };
        texts
            .iter()
            .filter(|text| !text.is_empty())
            .filter_map(|text| pattern.matches(&normalized(text)))
            .collect()
    }
}

impl fmt::Display for RuleError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.text)
    }
}

impl std::error::Error for RuleError {}

#[cfg(test)]
mod tests;
