use std::fs;

use clap::Parser;
use rcgen::{CertificateParams, DnType, KeyPair};

use super::*;

const NOW: Timestamp = Timestamp::from_nanos(1_800_000_000_000_000_000);
/// `{"alg":"ES256"}`
const HEADER: &str = "eyJhbGciOiJFUzI1NiJ9";
/// `{"sub":"ada","exp":1800003600,"groups":["ops","cluster"],"permissions":["billing:read","cluster:read"]}`
const CLAIMS: &str = "eyJzdWIiOiJhZGEiLCJleHAiOjE4MDAwMDM2MDAsImdyb3VwcyI6WyJvcHMiLCJjbHVzdGVyIl0sInBlcm1pc3Npb25zIjpbImJpbGxpbmc6cmVhZCIsImNsdXN0ZXI6cmVhZCJdfQ";

const RULES: &str = r#"
[[rule]]
when = { claim = "groups", has = "{ns}" }
grant = ["{ns}:write", "billing:read"]

[[rule]]
when = { common_name = "{ns}-worker" }
grant = ["{ns}:worker"]
"#;

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    flags: TryRules,
}

#[test]
fn a_token_or_a_certificate_is_given() {
    let read = |line: &str| Line::try_parse_from(line.split(' ')).map(|line| line.flags.rules);
    for right in ["try --rules a --token b", "try --rules a --cert b"] {
        assert_eq!(read(right).expect(right), Path::new("a"));
    }
    for wrong in [
        "try --rules a",
        "try --token b",
        "try --rules a --token b --cert c",
    ] {
        assert!(read(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn a_token_is_explained() {
    let rules = Rules::parse(RULES).expect("reads");
    let told = token(&rules, &format!("Bearer {HEADER}.{CLAIMS}.x\n"), NOW).expect("reads");
    assert_eq!(
        told,
        r#"The token of ada is valid until 2027-01-15T09:01:00Z, if its signature is.
its permissions: billing:read
the permission "cluster:read" is ignored: write temporal-system for the cluster
line 3, claim = "groups", has = "{ns}": gives ops:write, billing:read
    {ns}:write would be cluster:write, which means the whole cluster and not a namespace, so it is ignored
line 7, common_name = "{ns}-worker": does not apply
ada has billing:read, ops:write
"#
    );
    let late = token(
        &rules,
        &format!("{HEADER}.{CLAIMS}.x"),
        Timestamp::from_parts(1_900_000_000, 0),
    )
    .expect("reads");
    assert!(
        late.starts_with("The token of ada would be refused now: the token has expired. If it"),
        "{late}"
    );
    assert!(token(&rules, "mainstay", NOW).is_err());
}

#[test]
fn a_certificate_is_explained() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("a.crt");
    let mut params = CertificateParams::new(Vec::new()).expect("has no names");
    params
        .distinguished_name
        .push(DnType::CommonName, "billing-worker");
    let key = KeyPair::generate().expect("a key");
    fs::write(&path, params.self_signed(&key).expect("signs").pem()).expect("writes");
    let told = certificate(&Rules::parse(RULES).expect("reads"), &path, NOW).expect("reads");
    let expected = "\nline 7, common_name = \"{ns}-worker\": gives billing:worker\nbilling-worker has billing:worker\n";
    assert!(told.ends_with(expected), "{told}");
}
