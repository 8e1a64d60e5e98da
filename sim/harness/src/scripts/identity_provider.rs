//! Gives callers their roles by the server's rules. A token is its claims as JSON: signatures are not simulated.

use std::cell::RefCell;

use mainstay_access::rules::{Claims, Rules, Verdict, sum};
use mainstay_access::{AuthError, AuthFuture, Authenticator, Caller, CallerKind, ChangeFuture};
use mainstay_base::time::NANOS_PER_SECOND;
use mainstay_base::{Certificate, Timestamp};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::SimRuntime;
use serde_json::{Value, json};

use super::STEP;
use super::variables::parse;

thread_local! {
    /// With their epoch.
    static RULES: RefCell<(Rules, u64)> = RefCell::default();
}

pub(super) struct IdentityProvider;

/// The lines of the file are separated by ` ; `.
pub(super) fn set_rules(text: &str) -> Value {
    match Rules::parse(&text.replace(" ; ", "\n")) {
        Ok(rules) => {
            let literal = Vec::from_iter(
                rules
                    .literal_grants()
                    .map(|(line, grant)| format!("{line} {grant}")),
            );
            let shown = json!({"jwt": format!("{:?}", rules.jwt), "literal": literal});
            RULES.with_borrow_mut(|known| *known = (rules, known.1 + 1));
            shown
        }
        Err(error) => json!({"refused": "InvalidArgument", "message": error.to_string()}),
    }
}

fn caller(kind: CallerKind, name: &str, verdicts: &[Verdict<'_>]) -> Caller {
    Caller {
        kind,
        name: name.into(),
        key_id: String::new(),
        grants: sum(verdicts),
        until: None,
    }
}

impl IdentityProvider {
    /// Clients cannot present a certificate here, so the claims `cn`, `o`, `uri` and `dns` stand for one.
    fn verify(&self, token: &str, now: Timestamp) -> Result<Caller, AuthError> {
        let Ok(Value::Object(claims)) = parse(token) else {
            return Err(AuthError::Rejected("it has no claims".into()));
        };
        let texts = |name: &str| {
            Vec::from_iter(claims.get(name).and_then(Value::as_str).map(str::to_owned))
        };
        if let Some(common_name) = texts("cn").pop() {
            let (organisations, uris, dns_names) = (texts("o"), texts("uri"), texts("dns"));
            let certificate = Certificate {
                common_name,
                organisations,
                uris,
                dns_names,
                ..Certificate::default()
            };
            return self
                .certificate(&certificate)
                .ok_or_else(|| AuthError::Rejected("no rule applies".into()));
        }
        let lasts_ns = claims
            .get("seconds")
            .and_then(Value::as_i64)
            .map(|seconds| seconds * NANOS_PER_SECOND);
        let until = lasts_ns.map(|ns| Timestamp::from_nanos(now.as_nanos() + ns));
        self.caller_from_claims(&claims)
            .map(|caller| Caller { until, ..caller })
    }
}

impl Authenticator for IdentityProvider {
    fn token<'a>(&'a self, token: &'a str, now: Timestamp) -> AuthFuture<'a> {
        Box::pin(std::future::ready(self.verify(token, now)))
    }

    fn certificate(&self, certificate: &Certificate) -> Option<Caller> {
        let name = &certificate.common_name;
        let caller = RULES.with_borrow(|(rules, _)| {
            caller(
                CallerKind::Certificate,
                name,
                &rules.explain_certificate(certificate),
            )
        });
        Some(caller).filter(|caller| !caller.grants.is_empty())
    }

    fn caller_from_claims(&self, claims: &Claims) -> Result<Caller, AuthError> {
        let name = claims
            .get("sub")
            .and_then(Value::as_str)
            .ok_or(AuthError::Unavailable("no keys yet".into()))?;
        Ok(RULES
            .with_borrow(|(rules, _)| caller(CallerKind::Jwt, name, &rules.explain_claims(claims))))
    }

    fn epoch(&self) -> u64 {
        RULES.with_borrow(|(_, epoch)| *epoch)
    }

    fn changed_since(&self, epoch: u64) -> ChangeFuture<'_> {
        Box::pin(async move {
            // A run without rules never gets any, and must not wake every poll all the time.
            if epoch == 0 {
                std::future::pending::<()>().await;
            }
            while self.epoch() == epoch {
                SimRuntime::sleep(STEP).await;
            }
        })
    }
}
