//! JWKS sources: key rotation and outages.

use jsonwebtoken::Algorithm;
use mainstay_access::Authenticator;
use mainstay_access::rules::{JwtSettings, Rules};
use mainstay_login::authenticator::Login;
use mainstay_tls::{ClientCertificates, HTTP_1, Pair, ServerFiles};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use serde_json::json;

use super::key_server::{Answer, KeyServer};
use super::signer::{Signer, set};
use super::{NOW, after, asked, login};

const GOOD: &str = "ada: billing:read";

#[tokio::test]
async fn an_unknown_key_id_triggers_a_rate_limited_fetch() {
    let [old, new, next] = ["old", "new", "next"].map(|name| Signer::new(name, Algorithm::ES256));
    let [old_token, new_token, next_token] =
        [&old, &new, &next].map(|signer| signer.sign(&json!({})));
    let server = KeyServer::start(Answer::Keys(set(&[&old]))).await;
    let login = login(&[&server.url]);
    login.refresh(NOW).await;
    assert_eq!(
        (
            asked(&login, &old_token, NOW).await.as_str(),
            server.asked()
        ),
        (GOOD, 1)
    );
    let epoch = login.epoch();

    server.answer(Answer::Keys(set(&[&old, &new])));
    assert_eq!(asked(&login, &new_token, after(10)).await, GOOD);
    assert!(server.asked() == 2 && login.epoch() > epoch);

    // No second fetch within ten seconds. A key that may be even newer gives a retryable error.
    let answer = asked(&login, &next_token, after(19)).await;
    assert!(
        answer.starts_with("Unavailable(") && server.asked() == 2,
        "{answer}"
    );
    let answer = asked(&login, &next_token, after(20)).await;
    assert!(
        answer.starts_with("Rejected(") && server.asked() == 3,
        "{answer}"
    );
    let answer = asked(&login, &next_token, after(21)).await;
    assert!(
        answer.starts_with("Rejected(") && server.asked() == 3,
        "{answer}"
    );

    // A removed key stays valid until the next refresh.
    server.answer(Answer::Keys(set(&[&new, &next])));
    login.refresh(after(600)).await;
    assert_eq!(
        (
            asked(&login, &old_token, after(600)).await.as_str(),
            server.asked()
        ),
        (GOOD, 3)
    );
    login.refresh(after(620)).await;
    assert_eq!(asked(&login, &next_token, after(620)).await, GOOD);
    assert!(
        asked(&login, &old_token, after(620))
            .await
            .starts_with("Unavailable(")
    );
    assert!(
        asked(&login, &old_token, after(630))
            .await
            .starts_with("Rejected(")
    );
}

#[tokio::test]
async fn a_source_that_fails_keeps_its_keys() {
    let [known, new] = ["known", "new"].map(|name| Signer::new(name, Algorithm::ES256));
    let (known_token, new_token) = (known.sign(&json!({})), new.sign(&json!({})));
    let server = KeyServer::start(Answer::Status(500)).await;
    let login = login(&[&server.url]);
    let answer = asked(&login, &known_token, NOW).await;
    assert!(
        answer.starts_with("Unavailable(") && !answer.contains("127.0.0.1"),
        "clients learn no address: {answer}"
    );
    assert!(
        login.warnings()[0].contains("returned 500"),
        "{:?}",
        login.warnings()
    );
    server.answer(Answer::Keys(set(&[&known])));
    login.refresh(after(10)).await;
    assert_eq!(asked(&login, &known_token, after(10)).await, GOOD);

    let mut now = 1_000;
    for (bad_day, expected) in [
        (Answer::Status(503), "returned 503"),
        (Answer::Keys("<html>".into()), "is not a JWKS document"),
        (
            Answer::Keys("{\"keys\":[]}".into()),
            "has no supported signing key",
        ),
        (
            Answer::Keys("{\"keys\":[{\"kty\":\"oct\",\"k\":\"YQ\"}]}".into()),
            "has no supported signing key",
        ),
        (Answer::Endless, "sent an invalid response"),
        (Answer::Redirect("/keys".into()), "redirects too many times"),
        (Answer::Nothing, "did not respond within 5 s"),
    ] {
        server.answer(bad_day);
        login.refresh(after(now)).await;
        assert_eq!(
            asked(&login, &known_token, after(now)).await,
            GOOD,
            "{expected}"
        );
        // An unknown key can be neither verified nor rejected now.
        let answer = asked(&login, &new_token, after(now)).await;
        assert!(answer.starts_with("Unavailable("), "{answer}");
        assert!(
            login.warnings()[0].contains(expected),
            "{:?}",
            login.warnings()
        );
        now += 100;
    }
    server.answer(Answer::Keys(set(&[&new])));
    assert_eq!(asked(&login, &new_token, after(now)).await, GOOD);
}

#[tokio::test]
async fn one_source_does_not_need_the_other() {
    let [one, other] = ["same", "same"].map(|name| Signer::new(name, Algorithm::ES256));
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("keys.json");
    std::fs::write(&file, set(&[&one])).unwrap();
    let server = KeyServer::start(Answer::Status(404)).await;
    let login = login(&[&format!("file://{}", file.display()), &server.url]);
    login.refresh(NOW).await;
    assert_eq!(asked(&login, &one.sign(&json!({})), NOW).await, GOOD);
    server.answer(Answer::Keys(set(&[&other])));
    login.refresh(after(10)).await;
    // Two providers may use the same key id.
    assert_eq!(
        asked(&login, &other.sign(&json!({})), after(10)).await,
        GOOD
    );
    assert_eq!(asked(&login, &one.sign(&json!({})), after(10)).await, GOOD);
    // A file is read at every refresh.
    std::fs::write(&file, set(&[&other])).unwrap();
    login.refresh(after(20)).await;
    assert!(
        asked(&login, &one.sign(&json!({})), after(20))
            .await
            .starts_with("Rejected(")
    );
}

#[tokio::test]
async fn concurrent_callers_share_one_fetch() {
    let signer = Signer::new("a", Algorithm::ES256);
    let server = KeyServer::start(Answer::Keys(set(&[&signer]))).await;
    let (login, token) = (login(&[&server.url]), signer.sign(&json!({})));
    let all = futures_util::future::join_all((0..50).map(|_| asked(&login, &token, NOW))).await;
    assert!(all.iter().all(|answer| answer == GOOD), "{all:?}");
    assert_eq!(server.asked(), 1);
}

#[tokio::test]
async fn the_jwks_server_certificate_is_verified() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca_key = KeyPair::generate().unwrap();
    std::fs::write(path("ca.crt"), params.self_signed(&ca_key).unwrap().pem()).unwrap();
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::new(vec!["127.0.0.1".into()]).unwrap();
    let certificate = certificate
        .signed_by(&key, &Issuer::new(params, ca_key))
        .unwrap();
    std::fs::write(path("login.crt"), certificate.pem()).unwrap();
    std::fs::write(path("login.key"), key.serialize_pem()).unwrap();
    let pair = Pair {
        certificate: path("login.crt"),
        key: path("login.key"),
    };
    let files = ServerFiles {
        pair,
        clients: ClientCertificates::No,
        protocols: vec![HTTP_1],
    };

    let signer = Signer::new("a", Algorithm::ES256);
    let (keys, tls) = (
        Answer::Keys(set(&[&signer])),
        mainstay_tls::Server::open(files).unwrap(),
    );
    let server = KeyServer::start_with(keys, Some(tls)).await;
    let jwt = |ca| JwtSettings {
        key_sources: vec![server.url.clone()],
        ca,
        ..JwtSettings::default()
    };
    let login = Login::new(Rules::default(), &jwt(None)).unwrap();
    let answer = asked(&login, &signer.sign(&json!({})), NOW).await;
    assert!(answer.starts_with("Unavailable("), "{answer}");
    assert!(
        login.warnings()[0].contains("--jwt-ca"),
        "{:?}",
        login.warnings()
    );
    login
        .replace(Rules::default(), &jwt(Some(path("ca.crt"))))
        .unwrap();
    assert_eq!(
        asked(&login, &signer.sign(&json!({})), after(10)).await,
        GOOD
    );
    let wrong = login
        .replace(Rules::default(), &jwt(Some(path("none.crt"))))
        .unwrap_err();
    assert!(
        wrong.name == "ca" && wrong.text.contains("none.crt"),
        "{wrong:?}"
    );
}
