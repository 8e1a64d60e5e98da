//! Rules and callers in, roles out.

use serde_json::json;

use super::*;

const RULES: &str = r#"
[jwt]
key_sources = ["https://login.example/keys", "file:///etc/keys.json"]
audience = "mainstay"
refresh = "5m"

[[rule]]
when = { claim = "groups", has = "payments-oncall" }
grant = ["payments-*:write", "cluster:read"]

[[rule]]
when = { claim = "groups", has = "team/{team}" }
grant = ["{team}:write", "{team}-*:read"]

[[rule]]
when = { claim = "realm_access.roles", matches = "mainstay-*" }
grant = ["*:read"]

[[rule]]
when = { claim = "https://id.example/admin", equals = true }
grant = ["cluster:admin"]

[[rule]]
when = { certificate = "spiffe://prod/ns/{ns}/sa/worker" }
grant = ["{ns}:worker"]

[[rule]]
when = { dns_name = "{ns}.Workers.example" }
grant = ["{ns}:worker"]

[[rule]]
when = { common_name = "{who}-batch", organisation = "Payments" }
grant = ["payments:write", "{who}:read"]

[[rule]]
when = { certificate = "*" }
grant = ["public:read"]
"#;

/// The lines of the rules that apply, and what they give together.
fn told(verdicts: &[Verdict<'_>]) -> String {
    let lines: Vec<String> = verdicts
        .iter()
        .filter(|verdict| verdict.applies)
        .map(|verdict| verdict.line.to_string())
        .collect();
    let grants: Vec<String> = sum(verdicts).iter().map(ToString::to_string).collect();
    format!("{} > {}", lines.join(" "), grants.join(" "))
}

#[test]
fn claims_give_roles() {
    let rules = Rules::parse(RULES).unwrap();
    for (claims, expected) in [
        (json!({}), " > "),
        (
            json!({"groups": ["x", "payments-oncall"]}),
            "8 > payments-*:write cluster:read",
        ),
        (
            json!({"groups": "payments-oncall"}),
            "8 > payments-*:write cluster:read",
        ),
        (json!({"groups": "payments-oncall x"}), " > "),
        (json!({"groups": ["payments-oncall-2", 7, null]}), " > "),
        (json!({"groups": {"payments-oncall": true}}), " > "),
        (
            json!({"groups": ["team/a", "team/b"]}),
            "12 > a:write a-*:read b:write b-*:read",
        ),
        // A captured value is always the name of one namespace, whatever it contains.
        (
            json!({"groups": ["team/*", "team/a:admin", "team/a b", "team/"]}),
            " > ",
        ),
        (json!({"groups": ["team/cluster"]}), "12 > cluster-*:read"),
        (
            json!({"groups": ["team/temporal-system"]}),
            "12 > temporal-system-*:read",
        ),
        (
            json!({"realm_access": {"roles": ["other", "mainstay-x"]}}),
            "16 > *:read",
        ),
        (json!({"realm_access.roles": "mainstay-"}), "16 > *:read"),
        (json!({"realm_access": "mainstay-x"}), " > "),
        (
            json!({"https://id.example/admin": true}),
            "20 > cluster:admin",
        ),
        (json!({"https://id.example/admin": "true"}), " > "),
    ] {
        let Value::Object(map) = &claims else {
            panic!("{claims}")
        };
        assert_eq!(told(&rules.explain_claims(map)), expected, "{claims}");
    }
}

/// The grants and remarks of one rule.
fn outcome(when: &str, grant: &str, claims: &Value) -> String {
    let rules = Rules::parse(&format!("[[rule]]\nwhen = {when}\ngrant = [{grant:?}]")).unwrap();
    let verdict = rules.explain_claims(claims.as_object().unwrap()).remove(0);
    verdict
        .grants
        .iter()
        .map(ToString::to_string)
        .chain(verdict.remarks)
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn only_scopes_are_split_into_words() {
    for (name, has, value, expected) in [
        ("groups", "Admins", "Former Admins", ""),
        ("groups", "Payments Team", "Payments Team", "a:read"),
        ("scope", "write", "read write", "a:read"),
        ("scp", "write", "read write", "a:read"),
    ] {
        let when = format!("{{ claim = {name:?}, has = {has:?} }}");
        assert_eq!(
            outcome(&when, "a:read", &json!({name: value})),
            expected,
            "{name} {value}"
        );
    }
}

#[test]
fn an_unverified_address_gives_no_role() {
    let ignored = "the claim email is ignored because email_verified is false";
    for (verified, expected) in [
        (json!(true), "a:read"),
        (json!("true"), "a:read"),
        (json!(null), "a:read"),
        (json!(false), ignored),
        (json!("false"), ignored),
        (json!("False"), ignored),
    ] {
        let claims = json!({"email": "ada@example.com", "email_verified": verified});
        assert_eq!(
            outcome(
                r#"{ claim = "email", matches = "*@example.com" }"#,
                "a:read",
                &claims
            ),
            expected
        );
        assert_eq!(
            outcome(
                r#"{ claim = "email", equals = "eve@example.com" }"#,
                "a:read",
                &claims
            ),
            ""
        );
    }
}

#[test]
fn every_condition_of_a_list_must_hold() {
    let when = r#"[
        { claim = "tid", equals = "acme" },
        { claim = "groups", has = "team/{ns}" },
        { claim = "roles", has = "{ns}-lead" },
    ]"#;
    let given = |claims| outcome(when, "{ns}:admin, shared:read", &claims);
    let groups = ["team/a", "team/b"];
    assert_eq!(
        given(json!({"tid": "acme", "groups": groups, "roles": ["b-lead", "c-lead"]})),
        "b:admin shared:read"
    );
    assert_eq!(
        given(json!({"tid": "other", "groups": groups, "roles": ["b-lead"]})),
        ""
    );
    assert_eq!(given(json!({"tid": "acme", "groups": groups})), "");
    let overage =
        given(json!({"tid": "acme", "_claim_names": {"groups": "src1"}, "roles": ["b-lead"]}));
    assert!(
        overage.starts_with("the identity provider left the claim groups out"),
        "{overage}"
    );
}

#[test]
fn organisation_has_two_spellings() {
    let rules = Rules::parse(&RULES.replace("organisation", "organization")).unwrap();
    let holder = Certificate {
        common_name: "a-batch".into(),
        organisations: vec!["Payments".into()],
        ..Certificate::default()
    };
    assert_eq!(
        told(&rules.explain_certificate(&holder)),
        "32 36 > payments:write a:read public:read"
    );
}

#[test]
fn certificates_give_roles() {
    let rules = Rules::parse(RULES).unwrap();
    let certificate = |uri: &str, dns: &str, common_name: &str, organisation: &str| Certificate {
        uris: vec![uri.into()],
        dns_names: vec![dns.into()],
        common_name: common_name.into(),
        organisations: vec![organisation.into()],
        ..Certificate::default()
    };
    for (subject, expected) in [
        (
            certificate("spiffe://prod/ns/billing/sa/worker", "", "", ""),
            "24 36 > billing:worker public:read",
        ),
        (
            certificate("spiffe://prod/ns/a/b/sa/worker", "", "", ""),
            "36 > public:read",
        ),
        (
            certificate("spiffe://test/ns/billing/sa/worker", "", "", ""),
            "36 > public:read",
        ),
        (
            certificate("spiffe://prod/ns/cluster/sa/worker", "", "", ""),
            "24 36 > public:read",
        ),
        (
            certificate("", "Billing.workers.EXAMPLE", "", ""),
            "28 36 > billing:worker public:read",
        ),
        (
            certificate("", "a.b.workers.example", "", ""),
            "36 > public:read",
        ),
        (
            certificate("", "", "a-batch", "Payments"),
            "32 36 > payments:write a:read public:read",
        ),
        (certificate("", "", "a-batch", "Others"), "36 > public:read"),
        (
            certificate("", "", "payments-oncall", "Payments"),
            "36 > public:read",
        ),
    ] {
        assert_eq!(
            told(&rules.explain_certificate(&subject)),
            expected,
            "{subject:?}"
        );
    }
    let cluster = certificate("spiffe://prod/ns/cluster/sa/worker", "", "", "");
    let remarks: Vec<String> = rules
        .explain_certificate(&cluster)
        .into_iter()
        .flat_map(|verdict| verdict.remarks)
        .collect();
    assert_eq!(
        remarks,
        [
            "{ns}:worker would be cluster:worker, which means the whole cluster and not a namespace, so it is ignored"
        ]
    );
}

#[test]
fn a_verdict_quotes_its_condition() {
    let rules = Rules::parse(RULES).unwrap();
    let verdicts = rules.explain_claims(&Claims::new());
    assert_eq!(verdicts.len(), 8);
    assert_eq!(
        (verdicts[0].line, verdicts[0].when),
        (8, r#"claim = "groups", has = "payments-oncall""#)
    );
}

#[test]
fn jwt_settings_are_parsed() {
    let jwt = Rules::parse(RULES).unwrap().jwt;
    assert_eq!(
        jwt.key_sources,
        ["https://login.example/keys", "file:///etc/keys.json"]
    );
    assert_eq!(
        (jwt.audience.as_deref(), jwt.lines["audience"]),
        (Some("mainstay"), 4)
    );
    assert_eq!(jwt.refresh, Some(mainstay_base::Duration::from_secs(300)));
    assert!(
        Rules::parse("")
            .unwrap()
            .explain_claims(&Claims::new())
            .is_empty()
    );
}

#[test]
fn an_error_has_its_line_and_a_fix() {
    let rule = |when: &str, grant: &str| {
        format!("# A comment.\n[[rule]]\nwhen = {{ {when} }}\ngrant = [{grant}]\n")
    };
    let any = r#"certificate = "*""#;
    for (text, expected) in [
        ("[[rules]]\n".to_owned(), "line 1: unknown field `rules`, expected `jwt` or `rule`"),
        ("[jwt]\naudience = 7\n".to_owned(), "line 2: invalid type: integer `7`, expected a string"),
        (
            "[jwt]\n\nkey_sources = [\"login.example\"]".to_owned(),
            "line 3: the key source \"login.example\" must begin",
        ),
        ("[jwt]\nrefresh = \"10\"".to_owned(), "line 2: refresh \"10\" is not a duration; write it as 10m or 1h"),
        ("[[rule]]\nwhen = { certificate = \"*\" }\n".to_owned(), "line 1: missing field `grant`"),
        (rule("claims = \"groups\"", "\"a:read\""), "line 3: unknown field `claims`, expected one of `claim`"),
        (rule("", "\"a:read\""), "line 3: the rule has no condition; write when ="),
        (rule("claim = \"groups\"", "\"a:read\""), "line 3: the claim \"groups\" needs one of equals, has and matches"),
        (rule("has = \"x\"", "\"a:read\""), "line 3: equals, has and matches apply to a claim; add claim"),
        (rule("claim = \"groups\", has = \"a*\"", "\"a:read\""), "line 3: has = \"a*\" matches literally; write"),
        (rule("claim = \"groups\", equals = 1.5", "\"a:read\""), "line 3: equals compares with a string, an integer"),
        (rule("claim = \"a\", has = \"b\", certificate = \"*\"", "\"a:read\""), "line 3: a rule cannot match both"),
        (
            rule("certificate = \"billing\"", "\"a:read\""),
            "line 3: certificate = \"billing\" is not a URI; the other certificate fields",
        ),
        ("[jwt]\nissuer = []".to_owned(), "line 2: issuer is empty"),
        ("[[rule]]\nwhen = []\ngrant = [\"a:read\"]".to_owned(), "line 2: the rule has no condition"),
        (
            "[[rule]]\nwhen = [{ claim = \"a\", has = \"b\" }, { certificate = \"*\" }]\ngrant = [\"a:read\"]"
                .to_owned(),
            "line 2: a rule cannot match both",
        ),
        (rule(any, "\"a:wroker, b:read\""), "line 4: \"wroker\" is not a role"),
        (rule(any, ""), "line 4: the rule grants nothing"),
        (rule(any, "\"a:boss\""), "line 4: \"boss\" is not a role; the roles are read, worker, write and admin"),
        (rule(any, "\"a\""), "line 4: \"a\" is not NAMESPACE:ROLE, such as billing:worker"),
        (rule(any, "\"a:read\",\n\n \"{ns}:read\""), "line 6: \"{ns}:read\" has a name in braces that the condition"),
        (rule("certificate = \"x:{r}\"", "\"a:{r}\""), "line 4: the role of \"a:{r}\" must be written out"),
        ("[[rule]]\nwhen = {\n".to_owned(), "line"),
    ] {
        let error = Rules::parse(&text).expect_err(&text).to_string();
        assert!(error.starts_with(expected), "{text}\n{error}");
        assert!(!error.contains('\n'), "{error}");
    }
}
