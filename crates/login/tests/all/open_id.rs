//! The OIDC authorization code flow.

use std::collections::BTreeMap;
use std::convert::Infallible;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use jsonwebtoken::Algorithm;
use mainstay_access::{AuthError, Authenticator};
use mainstay_login::open_id::{LOGIN_TIMEOUT_S, OpenId, OpenIdSettings};
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::net::TcpListener;

use super::signer::{Signer, set};
use super::{NOW, after, login};

const BACK: &str = "http://localhost:8233/login/return";

/// An identity provider that reads the ID token's nonce and claims from the code, so a test can have any token issued.
struct Provider {
    base: String,
    signer: Signer,
    /// The login's PKCE challenge.
    by_header: bool,
}

impl Provider {
    async fn start(by_header: bool) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let base = format!("http://{}", listener.local_addr().unwrap());
        let provider = Arc::new(Self {
            base,
            signer: Signer::new("one", Algorithm::ES256),
            by_header,
        });
        let answering = provider.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let provider = answering.clone();
                let service = service_fn(move |request| {
                    let provider = provider.clone();
                    async move {
                        let (status, body) = provider.answer(request).await;
                        let mut response = Response::new(Full::new(Bytes::from(body.to_string())));
                        *response.status_mut() = status.try_into().unwrap();
                        Ok::<_, Infallible>(response)
                    }
                });
                tokio::spawn(Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
        provider
    }

    fn describe(&self) -> Value {
        let at = |path| format!("{}/{path}", self.base);
        let mut description = json!({
            "issuer": self.base, "authorization_endpoint": at("authorize?tenant=1&realm=büro"), "token_endpoint": at("token"),
            "jwks_uri": at("keys"), "userinfo_endpoint": at("me"),
        });
        if !self.by_header {
            description["token_endpoint_auth_methods_supported"] = json!(["client_secret_post"]);
        }
        description
    }

    async fn answer(&self, request: Request<Incoming>) -> (u16, Value) {
        let path = request.uri().path().to_owned();
        let header = request
            .headers()
            .get("authorization")
            .map(|value| value.to_str().unwrap().to_owned());
        let body = request.into_body().collect().await.unwrap().to_bytes();
        let fields: BTreeMap<String, String> = form_urlencoded::parse(&body).into_owned().collect();
        match path.as_str() {
            "/.well-known/openid-configuration" => (200, self.describe()),
            "/keys" => (200, serde_json::from_str(&set(&[&self.signer])).unwrap()),
            "/token" => {
                let proof = format!("Basic {}", STANDARD.encode("us:s%3Acret+"));
                let by_form = fields
                    .get("client_secret")
                    .is_some_and(|secret| secret == "s:cret ");
                assert_eq!(
                    (header == Some(proof), by_form),
                    (self.by_header, !self.by_header)
                );
                assert_eq!(
                    (
                        fields["grant_type"].as_str(),
                        fields["redirect_uri"].as_str()
                    ),
                    ("authorization_code", BACK)
                );
                let Ok(claims) = serde_json::from_str::<Value>(&fields["code"]) else {
                    return (
                        400,
                        json!({"error": "invalid_grant", "error_description": "unknown code"}),
                    );
                };
                let proven =
                    URL_SAFE_NO_PAD.encode(digest(&SHA256, fields["code_verifier"].as_bytes()));
                assert_eq!(
                    claims["challenge"], proven,
                    "the code is redeemed by who began"
                );
                (
                    200,
                    json!({"id_token": self.signer.sign(&claims), "access_token": "a"}),
                )
            }
            "/me" => {
                assert_eq!(header.as_deref(), Some("Bearer a"));
                (
                    200,
                    json!({"sub": "ada", "email": "ada@example.com", "nonce": "of somebody else"}),
                )
            }
            _ => (404, json!({})),
        }
    }

    fn seen_from_here(&self) -> OpenId {
        open_id(&format!("{}/", self.base))
    }
}

fn open_id(issuer: &str) -> OpenId {
    let settings = OpenIdSettings {
        issuer: issuer.into(),
        client_id: "us".into(),
        client_secret: Some("s:cret ".into()),
        scopes: vec!["profile".into(), "groups".into()],
        ..OpenIdSettings::default()
    };
    OpenId::new(settings).unwrap()
}

#[tokio::test]
async fn the_code_flow_logs_a_user_in() {
    for by_header in [true, false] {
        let provider = Provider::start(by_header).await;
        let open_id = provider.seen_from_here();
        let left = open_id
            .begin_login(BACK, "/cluster".into(), NOW)
            .await
            .unwrap();
        let (path, query) = left.address.split_once('?').unwrap();
        assert_eq!(path, format!("{}/authorize", provider.base));
        assert!(query.contains("&realm=b%C3%BCro&"), "{query}");
        let asked: BTreeMap<String, String> = form_urlencoded::parse(query.as_bytes())
            .into_owned()
            .collect();
        assert_eq!(
            (asked["tenant"].as_str(), asked["response_type"].as_str()),
            ("1", "code")
        );
        assert_eq!(
            (asked["scope"].as_str(), asked["redirect_uri"].as_str()),
            ("openid profile groups", BACK)
        );
        assert_eq!(
            (&asked["state"], asked["code_challenge_method"].as_str()),
            (&left.state, "S256")
        );
        assert!(
            left.pending.is_expired(after(LOGIN_TIMEOUT_S + 1))
                && !left.pending.is_expired(after(LOGIN_TIMEOUT_S))
        );

        let good = json!({"iss": provider.base, "aud": "us", "nonce": asked["nonce"], "challenge": asked["code_challenge"]});
        let claims = open_id
            .finish_login(&left.pending, BACK, &good.to_string(), NOW)
            .await
            .unwrap();
        assert_eq!(
            (&claims["sub"], &claims["email"]),
            (&json!("ada"), &json!("ada@example.com"))
        );
        assert_eq!(
            claims["nonce"], asked["nonce"],
            "what the token says counts more"
        );
        let ada = login(&[]).caller_from_claims(&claims).unwrap();
        assert_eq!((ada.name.as_str(), ada.until), ("ada", None));
        assert_eq!(ada.grants, ["billing:read".parse().unwrap()]);

        for (claim, value) in [
            ("nonce", json!("x")),
            ("nonce", json!(null)),
            ("iss", json!("x")),
            ("aud", json!("x")),
            ("exp", json!(1)),
        ] {
            let mut wrong = good.clone();
            wrong[claim] = value;
            let arrived = open_id
                .finish_login(&left.pending, BACK, &wrong.to_string(), NOW)
                .await;
            assert!(
                matches!(arrived, Err(AuthError::Rejected(_))),
                "{claim}: {arrived:?}"
            );
        }
        let Err(AuthError::Rejected(why)) =
            open_id.finish_login(&left.pending, BACK, "bad", NOW).await
        else {
            panic!("refused")
        };
        assert!(
            why.ends_with("returned 400 Bad Request: invalid_grant unknown code"),
            "{why}"
        );
    }
}

#[tokio::test]
async fn an_unreachable_provider_gives_a_retryable_error() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let base = format!("http://{}", listener.local_addr().unwrap());
    drop(listener);
    let Err(AuthError::Unavailable(why)) =
        open_id(&base).begin_login(BACK, String::new(), NOW).await
    else {
        panic!("not yet")
    };
    assert!(
        why.starts_with(&format!(
            "{base}/.well-known/openid-configuration is unreachable"
        )),
        "{why}"
    );
    let other = Provider::start(true)
        .await
        .base
        .replace("127.0.0.1", "localhost");
    let Err(AuthError::Unavailable(why)) =
        open_id(&other).begin_login(BACK, String::new(), NOW).await
    else {
        panic!("not yet")
    };
    assert!(
        why.contains("gives the issuer") && why.contains("--oidc-issuer"),
        "{why}"
    );
}

#[test]
fn the_issuer_must_be_a_url() {
    for wrong in [
        "",
        "login.example",
        "ftp://login.example",
        "https://",
        "file:///a",
    ] {
        let settings = OpenIdSettings {
            issuer: wrong.into(),
            ..OpenIdSettings::default()
        };
        assert!(OpenId::new(settings).is_err(), "{wrong}");
    }
    let provider = open_id("https://login.example:444/realms/x");
    assert_eq!(provider.name(), "login.example:444");
    assert!(!provider.is_insecure() && !format!("{provider:?}").contains("s:cret"));
}
