//! Parser of the rules file. Each error has its line and a suggested fix.

use std::fmt;
use std::marker::PhantomData;
use std::path::PathBuf;

use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer, StrDeserializer};
use serde::de::{self, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use toml::Spanned;

use super::{Condition, DurationParser, Field, JwtSettings, Rule, RuleError, Rules, Test};
use crate::pattern::{Captures, Pattern, fill};
use crate::{Grant, split_grants};

/// The rules file as TOML has it, before it is validated.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    jwt: Jwt,
    #[serde(default)]
    rule: Vec<RawRule>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Jwt {
    key_sources: Vec<Spanned<String>>,
    audience: Option<Spanned<String>>,
    issuer: Option<Spanned<OneOrMany<String>>>,
    permissions_claim: Option<Spanned<String>>,
    permissions_regex: Option<Spanned<String>>,
    refresh: Option<Spanned<String>>,
    ca: Option<Spanned<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawRule {
    when: Spanned<OneOrMany<When>>,
    grant: Spanned<Vec<Spanned<String>>>,
}

/// One condition as written. [`read_when`] checks which fields may stand together.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct When {
    claim: Option<String>,
    equals: Option<toml::Value>,
    has: Option<String>,
    matches: Option<String>,
    certificate: Option<String>,
    dns_name: Option<String>,
    common_name: Option<String>,
    #[serde(alias = "organization")]
    organisation: Option<String>,
}

/// A value or a list of values. An untagged enum would hide which field of a value is wrong.
struct OneOrMany<T>(Vec<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for OneOrMany<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer
            .deserialize_any(OneOrManyVisitor(PhantomData))
            .map(Self)
    }
}

struct OneOrManyVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for OneOrManyVisitor<T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string, a table or a list")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Vec<T>, E> {
        T::deserialize(StrDeserializer::<E>::new(text)).map(|one| vec![one])
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Vec<T>, A::Error> {
        T::deserialize(MapAccessDeserializer::new(map)).map(|one| vec![one])
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Vec<T>, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(list))
    }
}

/// Parses and validates a rules file, and stops at its first error.
pub(super) fn read(text: &str, read_duration: DurationParser) -> Result<Rules, RuleError> {
    let line = |at: usize| 1 + text.bytes().take(at).filter(|byte| *byte == b'\n').count();
    let file: File = toml::from_str(text).map_err(|error| RuleError {
        line: line(error.span().map_or(text.len(), |span| span.start)),
        text: error.message().lines().collect::<Vec<_>>().join("; "),
    })?;

    let jwt = read_jwt(file.jwt, &line, read_duration)?;
    let rules = file
        .rule
        .into_iter()
        .map(|rule| read_rule(rule, text, &line))
        .collect::<Result<_, _>>()?;
    Ok(Rules { jwt, rules })
}

/// Maps a byte offset in the file to its line number.
type Line<'a> = &'a dyn Fn(usize) -> usize;

/// Validates the table `[jwt]`, and records the line of each setting but `issuer` for later error messages. `line`
/// converts an offset in the file to its line number.
fn read_jwt(
    raw: Jwt,
    line: Line<'_>,
    read_duration: DurationParser,
) -> Result<JwtSettings, RuleError> {
    let mut settings = JwtSettings::default();
    let mut record_line = |name, text: Option<Spanned<String>>| {
        let text = text?;
        settings.lines.insert(name, line(text.span().start));
        Some(text.into_inner())
    };
    let audience = record_line("audience", raw.audience);
    let permissions_claim = record_line("permissions_claim", raw.permissions_claim);
    let permissions_regex = record_line("permissions_regex", raw.permissions_regex);
    let refresh = record_line("refresh", raw.refresh);
    let ca = record_line("ca", raw.ca).map(PathBuf::from);

    let refresh = refresh.map(|text| {
        let wrong = format!("refresh {text:?} is not a duration; write it as 10m or 1h");
        read_duration(&text).ok_or(RuleError {
            line: settings.lines["refresh"],
            text: wrong,
        })
    });

    if let Some(issuer) = raw.issuer {
        let line = line(issuer.span().start);
        settings.issuers = issuer.into_inner().0;
        if settings.issuers.is_empty() || settings.issuers.iter().any(String::is_empty) {
            return Err(RuleError {
                line,
                text: "issuer is empty; write the iss claim of your tokens".into(),
            });
        }
    }

    for source in raw.key_sources {
        let line = line(source.span().start);
        settings.lines.entry("key_sources").or_insert(line);
        let source = source.into_inner();

        let has_known_scheme = ["https:", "http:", "file:"]
            .iter()
            .any(|scheme| source.starts_with(scheme));
        if !has_known_scheme {
            let text = format!("the key source {source:?} must begin with https:, http: or file:");
            return Err(RuleError { line, text });
        }
        settings.key_sources.push(source);
    }

    Ok(JwtSettings {
        audience,
        permissions_claim,
        permissions_regex,
        refresh: refresh.transpose()?,
        ca,
        ..settings
    })
}

/// Validates one rule. `file` is the text of the whole file, from which the condition is quoted.
fn read_rule(raw: RawRule, file: &str, line: Line<'_>) -> Result<Rule, RuleError> {
    let at = raw.when.span();
    let when_line = line(at.start);
    let text = file
        .get(at)
        .unwrap_or_default()
        .trim_matches(['{', '}', ' ']);
    let text = text.lines().map(str::trim).collect::<Vec<_>>().join(" ");

    let error_at = |line| move |text| RuleError { line, text };
    let when = read_conditions(raw.when.into_inner().0).map_err(error_at(when_line))?;

    let grant_line = line(raw.grant.span().start);
    let mut grants = Vec::new();
    for list in raw.grant.into_inner() {
        for grant in split_grants(list.get_ref()) {
            check_grant(grant, &when).map_err(error_at(line(list.span().start)))?;
            grants.push(grant.to_owned());
        }
    }
    if grants.is_empty() {
        return Err(error_at(grant_line)(
            "the rule grants nothing; write grant = [\"NAMESPACE:ROLE\"]".to_owned(),
        ));
    }

    Ok(Rule {
        line: when_line,
        text,
        when,
        grants,
    })
}

const NO_CONDITION: &str = "the rule has no condition; write when = { claim = \"groups\", has = \"NAME\" }, \
                            or when = { certificate = \"URI\" }; any certificate is { certificate = \"*\" }";
const MIXED_CONDITIONS: &str =
    "a rule cannot match both a claim and a certificate; write two rules";

/// Joins conditions that must all hold.
fn read_conditions(list: Vec<When>) -> Result<Condition, String> {
    let mut claims = Vec::new();
    let mut fields = Vec::new();
    for when in list {
        match read_when(when)? {
            Condition::Claims(more) => claims.extend(more),
            Condition::Certificate(more) => fields.extend(more),
        }
    }

    match (claims.is_empty(), fields.is_empty()) {
        (false, true) => Ok(Condition::Claims(claims)),
        (true, false) => Ok(Condition::Certificate(fields)),
        (true, true) => Err(NO_CONDITION.into()),
        (false, false) => Err(MIXED_CONDITIONS.into()),
    }
}

/// Validates one condition, which tests either one claim or some fields of a certificate.
fn read_when(when: When) -> Result<Condition, String> {
    let fields = read_fields(&when)?;
    let Some(path) = when.claim else {
        if when.equals.is_some() || when.has.is_some() || when.matches.is_some() {
            return Err("equals, has and matches apply to a claim; add claim = \"NAME\"".into());
        }
        if fields.is_empty() {
            return Err(NO_CONDITION.into());
        }
        return Ok(Condition::Certificate(fields));
    };
    if !fields.is_empty() {
        return Err(MIXED_CONDITIONS.into());
    }

    let test = match (when.equals, when.has, when.matches) {
        (Some(value), None, None) => Test::Equals(read_value(value)?),
        (None, Some(text), None) => {
            let pattern = Pattern::parse(&text)?;
            if pattern.has_star() {
                return Err(format!(
                    "has = {text:?} matches literally; write matches = {text:?} for a pattern"
                ));
            }
            Test::Has(pattern)
        }
        (None, None, Some(text)) => Test::Matches(Pattern::parse(&text)?),
        _ => {
            return Err(format!(
                "the claim {path:?} needs one of equals, has and matches"
            ));
        }
    };
    Ok(Condition::Claims(vec![(path, test)]))
}

/// Converts the value of `equals` to JSON, in which claims are compared.
fn read_value(value: toml::Value) -> Result<Value, String> {
    match value {
        toml::Value::String(text) => Ok(Value::String(text)),
        toml::Value::Integer(number) => Ok(Value::from(number)),
        toml::Value::Boolean(truth) => Ok(Value::Bool(truth)),
        other => Err(format!(
            "equals compares with a string, an integer, true or false, not with {other}"
        )),
    }
}

/// The certificate fields that a condition tests, each with its pattern.
fn read_fields(when: &When) -> Result<Vec<(Field, Pattern)>, String> {
    let mut fields = Vec::new();
    if let Some(text) = &when.certificate {
        let pattern = Pattern::parse(text)?;
        let field = match text.as_str() {
            "*" => Field::Any,
            text if text.contains(':') => Field::Uri,
            text => {
                return Err(format!(
                    "certificate = {text:?} is not a URI; the other certificate fields are common_name, dns_name and \
                     organisation"
                ));
            }
        };
        fields.push((field, pattern));
    }

    if let Some(text) = &when.dns_name {
        // DNS names are case-insensitive. A capture matches one label, because the owner of b.example can also get a
        // certificate for a.b.example.
        fields.push((
            Field::DnsName,
            Pattern::parse(text)?.in_lower_case().separated_by('.'),
        ));
    }

    for (field, text) in [
        (Field::CommonName, &when.common_name),
        (Field::Organisation, &when.organisation),
    ] {
        if let Some(text) = text {
            fields.push((field, Pattern::parse(text)?));
        }
    }
    Ok(fields)
}

/// Checks that a grant parses whatever its captures match.
fn check_grant(grant: &str, when: &Condition) -> Result<(), String> {
    let capture_names: Vec<&str> = match when {
        Condition::Claims(all) => {
            let patterns = all.iter().filter_map(|(_, test)| match test {
                Test::Equals(_) => None,
                Test::Has(pattern) | Test::Matches(pattern) => Some(pattern),
            });
            patterns.flat_map(Pattern::names).collect()
        }
        Condition::Certificate(all) => all
            .iter()
            .flat_map(|(_, pattern)| pattern.names())
            .collect(),
    };

    let role_has_capture = grant
        .rsplit(':')
        .next()
        .is_some_and(|role| role.contains('{'));
    if role_has_capture {
        return Err(format!(
            "the role of {grant:?} must be written out: read, worker, write or admin"
        ));
    }

    // Captures are never empty and never contain `*` or `:`, so one sample value stands for all.
    let example: Captures = capture_names
        .iter()
        .map(|name| ((*name).to_owned(), "a".to_owned()))
        .collect();
    let example = fill(grant, &example);
    if example.contains(['{', '}']) {
        return Err(format!(
            "{grant:?} has a name in braces that the condition above does not have"
        ));
    }
    example.parse::<Grant>().map(drop)
}
