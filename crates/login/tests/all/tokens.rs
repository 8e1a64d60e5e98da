//! JWT validation and role mapping.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use mainstay_access::rules::{JwtSettings, Rules};
use mainstay_access::{Authenticator, CallerKind};
use mainstay_login::admin_keys::AdminKeys;
use mainstay_login::authenticator::Login;
use serde_json::{Value, json};

use super::key_server::{Answer, KeyServer};
use super::signer::{Signer, claims_with, set};
use super::{NOW, after, asked, login};

#[tokio::test]
async fn the_key_type_decides_the_algorithms() {
    let signers = [
        Algorithm::RS256,
        Algorithm::ES256,
        Algorithm::ES384,
        Algorithm::EdDSA,
    ]
    .map(|algorithm| Signer::new(&format!("{algorithm:?}"), algorithm));
    let [rsa, p256, ..] = &signers;
    let mut keys: Vec<Value> = signers.iter().map(Signer::published).collect();
    // An RSA key without `alg` allows every RSA algorithm.
    keys[0].as_object_mut().unwrap().remove("alg");
    keys.push(json!({"kty": "oct", "kid": "secret", "k": "c2VjcmV0"}));
    keys.push(json!({"kty": "EC", "crv": "secp256k1", "kid": "odd", "x": "", "y": ""}));
    let server = KeyServer::start(Answer::Keys(json!({"keys": keys}).to_string())).await;
    let login = login(&[&server.url]);
    for signer in &signers {
        assert_eq!(
            asked(&login, &signer.sign(&json!({})), NOW).await,
            "ada: billing:read"
        );
    }
    for algorithm in [Algorithm::RS384, Algorithm::RS512, Algorithm::PS256] {
        let token = rsa.sign_as(Some("RS256"), algorithm, &json!({}));
        assert_eq!(
            asked(&login, &token, NOW).await,
            "ada: billing:read",
            "{algorithm:?}"
        );
    }
    // Without a key id, all keys are tried.
    assert_eq!(
        asked(
            &login,
            &p256.sign_as(None, Algorithm::ES256, &json!({})),
            NOW
        )
        .await,
        "ada: billing:read"
    );

    // Algorithm confusion: a public key must not work as an HMAC secret.
    let public = rsa.published()["n"].as_str().unwrap().to_owned();
    for (secret, key) in [(public.as_bytes(), "RS256"), (b"secret", "secret")] {
        let header = Header {
            kid: Some(key.into()),
            ..Header::new(Algorithm::HS256)
        };
        let forged = encode(
            &header,
            &claims_with(&json!({})),
            &EncodingKey::from_secret(secret).unwrap(),
        )
        .unwrap();
        let answer = asked(&login, &forged, NOW).await;
        assert!(answer.starts_with("Rejected("), "{answer}");
    }
    let good = p256.sign(&json!({}));
    let (_, claims) = good.rsplit_once('.').unwrap().0.split_once('.').unwrap();
    let none = URL_SAFE_NO_PAD.encode(r#"{"alg":"none","kid":"ES256"}"#);
    let critical = URL_SAFE_NO_PAD.encode(r#"{"alg":"ES256","kid":"ES256","crit":["x"]}"#);
    let other = p256.sign(&json!({"sub": "eve"}));
    let stolen = format!(
        "{}.{}",
        other.rsplit_once('.').unwrap().0,
        good.rsplit_once('.').unwrap().1
    );
    let not_its_key = rsa.sign_as(Some("ES256"), Algorithm::RS256, &json!({}));
    let wrong = [
        format!("{none}.{claims}."),
        format!("{critical}.{claims}.x"),
        stolen,
        not_its_key,
    ];
    for wrong in
        wrong
            .iter()
            .map(String::as_str)
            .chain(["", ".", "..", "a.b.c", "a.b.c.d.e", "mainstay"])
    {
        let answer = asked(&login, wrong, NOW).await;
        assert!(answer.starts_with("Rejected("), "{wrong}: {answer}");
    }
}

#[tokio::test]
async fn times_and_audience_are_validated() {
    let signer = Signer::new("a", Algorithm::ES256);
    let server = KeyServer::start(Answer::Keys(set(&[&signer]))).await;
    let login = login(&[&server.url]);
    let seconds = NOW.as_nanos() / 1_000_000_000;
    let good = "ada: billing:read";
    for (claims, expected) in [
        (json!({}), good),
        (json!({"aud": ["other", "mainstay"]}), good),
        (
            json!({"aud": "other"}),
            "Rejected(\"the token has the wrong audience",
        ),
        (
            json!({"aud": null}),
            "Rejected(\"the token has the wrong audience",
        ),
        (
            json!({"aud": ["other"]}),
            "Rejected(\"the token has the wrong audience",
        ),
        (json!({"exp": null}), "Rejected(\"the token has no exp"),
        (
            json!({"exp": "soon"}),
            "Rejected(\"the token's exp is not a timestamp",
        ),
        (json!({"exp": seconds - 59}), good),
        (
            json!({"exp": seconds - 60}),
            "Rejected(\"the token has expired",
        ),
        (json!({"exp": seconds as f64 + 0.5}), good),
        (json!({"exp": -1e300}), "Rejected(\"the token has expired"),
        (json!({"nbf": seconds + 60}), good),
        (
            json!({"nbf": seconds + 61}),
            "Rejected(\"the token is not valid yet",
        ),
        (json!({"nbf": "x"}), "Rejected(\"the token is not valid yet"),
        (
            json!({"sub": null}),
            "Rejected(\"the token's sub is missing or not a string",
        ),
        (
            json!({"sub": 7}),
            "Rejected(\"the token's sub is missing or not a string",
        ),
        (json!({"permissions": null}), "ada: "),
    ] {
        let answer = asked(&login, &signer.sign(&claims), NOW).await;
        assert!(answer.starts_with(expected), "{claims}: {answer}");
    }
    let caller = login.token(&signer.sign(&json!({})), NOW).await.unwrap();
    assert_eq!(
        (caller.kind, caller.until),
        (CallerKind::Jwt, Some(after(3_660)))
    );
}

#[tokio::test]
async fn permissions_are_read_as_temporal_does() {
    let signer = Signer::new("a", Algorithm::ES256);
    let server = KeyServer::start(Answer::Keys(set(&[&signer]))).await;
    let jwt = |claim: Option<&str>, form: Option<&str>| JwtSettings {
        key_sources: vec![server.url.clone()],
        permissions_claim: claim.map(str::to_owned),
        permissions_regex: form.map(str::to_owned),
        ..JwtSettings::default()
    };
    let login = Login::new(Rules::default(), &jwt(None, None)).unwrap();
    let all = json!({"permissions": [
        "a:READ", "a:worker", "b:write", "temporal-system:admin", "a:read",
        // None of these is a permission, and the last three would be more here than with Temporal.
        "a", "a:boss", ":read", 7, null, "cluster:admin", "*:admin", "team-*:read",
    ]});
    assert_eq!(
        asked(&login, &signer.sign(&all), NOW).await,
        "ada: a:read a:worker b:write cluster:admin"
    );
    assert_eq!(
        asked(&login, &signer.sign(&json!({"permissions": "a:read"})), NOW).await,
        "ada: "
    );

    let form = r"^mainstay/(?P<role>\w+)@(?P<namespace>[^@]+)$";
    login
        .replace(
            Rules::default(),
            &jwt(Some("https://id.example/roles"), Some(form)),
        )
        .unwrap();
    let claims = json!({"https://id.example/roles": ["mainstay/read@a", "x/mainstay/read@b", "mainstay/write@c"]});
    assert_eq!(
        asked(&login, &signer.sign(&claims), NOW).await,
        "ada: a:read c:write"
    );
    for (form, expected) in [
        ("(", "is not a regular expression: error: unclosed group"),
        ("a:b", "needs the groups"),
    ] {
        let wrong = login
            .replace(Rules::default(), &jwt(None, Some(form)))
            .unwrap_err();
        assert!(
            wrong.name == "permissions_regex" && wrong.text.contains(expected),
            "{wrong:?}"
        );
    }
    assert_eq!(
        asked(&login, &signer.sign(&claims), NOW).await,
        "ada: a:read c:write",
        "what was good stays"
    );
}

#[tokio::test]
async fn rules_add_to_permissions() {
    let signer = Signer::new("a", Algorithm::ES256);
    let server = KeyServer::start(Answer::Keys(set(&[&signer]))).await;
    let text =
        "[[rule]]\nwhen = { claim = \"groups\", has = \"{ns}-team\" }\ngrant = [\"{ns}:write\"]";
    let login = login(&[&server.url]);
    let jwt = JwtSettings {
        key_sources: vec![server.url.clone()],
        ..JwtSettings::default()
    };
    let token = signer.sign(&json!({"groups": ["ops-team", "cluster-team"]}));
    assert_eq!(asked(&login, &token, NOW).await, "ada: billing:read");
    let epoch = login.epoch();
    login.replace(Rules::parse(text).unwrap(), &jwt).unwrap();
    assert!(
        login.epoch() > epoch,
        "whoever remembers answers must ask again"
    );
    assert_eq!(
        asked(&login, &token, NOW).await,
        "ada: billing:read ops:write"
    );
    assert_eq!(server.asked(), 1, "keys are kept when rules change");
    assert!(
        login.warnings()[0].contains("--jwt-audience"),
        "{:?}",
        login.warnings()
    );
}

#[test]
fn a_certificate_needs_a_rule() {
    let text =
        "[[rule]]\nwhen = { certificate = \"spiffe://prod/{ns}\" }\ngrant = [\"{ns}:worker\"]";
    let login = Login::new(Rules::parse(text).unwrap(), &JwtSettings::default()).unwrap();
    let subject = |uri: &str| mainstay_base::Certificate {
        uris: vec![uri.into()],
        not_after: NOW,
        ..Default::default()
    };
    let caller = login
        .certificate(&subject("spiffe://prod/billing"))
        .unwrap();
    assert_eq!(
        (caller.name.as_str(), caller.kind),
        ("spiffe://prod/billing", CallerKind::Certificate)
    );
    assert_eq!(
        (caller.grants[0].to_string(), caller.until),
        ("billing:worker".into(), Some(NOW))
    );
    assert!(
        login
            .certificate(&subject("spiffe://test/billing"))
            .is_none()
    );
    assert!(
        login
            .certificate(&subject("spiffe://prod/cluster"))
            .is_none(),
        "a rule that gives nothing is none"
    );
}

#[tokio::test]
async fn bootstrap_admin_keys_come_from_a_file() {
    let login = login(&[]);
    let key = mainstay_access::ApiKey::new([1, 2, 3]);
    let hash: String = key
        .hash()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    assert!(
        asked(&login, &key.reveal(), NOW)
            .await
            .starts_with("Rejected(")
    );
    let epoch = login.epoch();
    login.set_admin_keys(AdminKeys::parse(&hash).unwrap());
    assert_eq!(
        asked(&login, &key.reveal(), NOW).await,
        "admin-key: cluster:admin"
    );
    login.set_admin_keys(AdminKeys::default());
    assert!(
        asked(&login, &key.reveal(), NOW)
            .await
            .starts_with("Rejected(")
            && login.epoch() == epoch + 2
    );
    assert!(
        asked(&login, "a.b.c", NOW)
            .await
            .contains("--jwt-key-source")
    );
}
