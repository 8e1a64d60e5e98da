//! Key admins create, rotate and revoke API keys, and record when each change was requested and acknowledged.

use std::net::SocketAddr;
use std::time::Duration;

use mainstay_api::admin::{CreateKeyRequest, RevokeKeyRequest, RotateKeyRequest};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw, trace};

use super::key_registry::{Key, KeyRegistry};
use crate::client::{CALL_TIMEOUT, Client, call, passing};
use crate::coverage;
use crate::oracle::access::Validity;

/// How many keys are valid at a time.
const VALID_KEYS: usize = 6;
/// What keys may do.
const GRANTS: [&str; 7] = [
    "default:read",
    "default:worker",
    "default:write",
    "default:admin",
    "cluster:read",
    "other:admin",
    "de*:worker",
];
/// Wall clocks of two nodes differ by less.
const CLOCK_SKEW: Duration = Duration::from_millis(500);

/// Changes keys until a time.
pub(super) async fn churn(
    addresses: &[SocketAddr],
    number: usize,
    registry: &KeyRegistry,
    until: Duration,
) {
    let client = Client::new(addresses, number, &format!("keeper-{number}"));
    let mut made = 0;
    while trace::now() < until {
        if registry.valid_count() < VALID_KEYS {
            made += 1;
            make(&client, format!("keeper-{number}-{made}"), registry).await;
        } else if let Some(id) = registry.take() {
            if draw(0..3) == 0 {
                rotate(&client, &id, registry).await
            } else {
                revoke(&client, &id, registry).await
            }
            registry.change(&id, |key| key.is_taken = false);
        }
        SimRuntime::sleep(Duration::from_millis(draw(50..1_500))).await;
    }
}

async fn make(client: &Client, name: String, registry: &KeyRegistry) {
    let grant = GRANTS[draw(0..GRANTS.len() as u64) as usize];
    let request = CreateKeyRequest {
        name: name.clone(),
        grants: vec![grant.into()],
        ..CreateKeyRequest::default()
    };
    let mut admin = client.admin.clone();
    let asked = call(CALL_TIMEOUT, request, |request| async move {
        admin.create_key(request).await
    })
    .await;
    match asked {
        Ok(answer) => {
            coverage::met("make-key");
            trace::event(format!("{name} may {grant}"));
            let validity = Validity {
                from: trace::now(),
                ..Validity::default()
            };
            let id = answer.record.unwrap_or_default().id;
            registry.add(Key {
                id,
                grant,
                secrets: vec![(answer.key, validity)],
                is_taken: false,
            });
        }
        // If it was made all the same, nobody ever knows its secret.
        Err(status) => assert!(passing("create_key", &status), "no key {name}: {status:?}"),
    }
}

/// The secret before the new one stays valid for a while longer.
async fn rotate(client: &Client, id: &str, registry: &KeyRegistry) {
    let overlap_s = draw(0..6);
    let overlap = Duration::from_secs(overlap_s);
    let request = RotateKeyRequest {
        key: id.into(),
        overlap_s,
    };
    let mut tries = 0;
    loop {
        let asked = trace::now();
        // A rotation whose response was lost left a secret between: the one before it may end with the next.
        let end = if tries == 0 {
            (asked + overlap).saturating_sub(CLOCK_SKEW)
        } else {
            asked
        };
        registry.change(id, |key| {
            key.secrets
                .iter_mut()
                .for_each(|(_, validity)| validity.ends_from(end))
        });
        let (mut admin, request) = (client.admin.clone(), request.clone());
        match call(CALL_TIMEOUT, request, |request| async move {
            admin.rotate_key(request).await
        })
        .await
        {
            Ok(answer) => {
                coverage::met("rotate-key");
                trace::event(format!(
                    "key {id} has another secret; the last one is good for {overlap_s} s"
                ));
                let now = trace::now();
                registry.change(id, |key| {
                    key.secrets
                        .iter_mut()
                        .for_each(|(_, validity)| validity.ended_at(now + overlap + CLOCK_SKEW));
                    key.secrets.push((
                        answer.key,
                        Validity {
                            from: now,
                            ..Validity::default()
                        },
                    ));
                });
                return;
            }
            Err(status) => assert!(passing("rotate_key", &status), "key {id}: {status:?}"),
        }
        tries += 1;
        SimRuntime::sleep(Duration::from_millis(draw(20..400))).await;
    }
}

async fn revoke(client: &Client, id: &str, registry: &KeyRegistry) {
    let asked = trace::now();
    registry.change(id, |key| {
        key.secrets
            .iter_mut()
            .for_each(|(_, validity)| validity.ends_from(asked))
    });
    let request = RevokeKeyRequest { key: id.into() };
    loop {
        let (mut admin, request) = (client.admin.clone(), request.clone());
        match call(CALL_TIMEOUT, request, |request| async move {
            admin.revoke_key(request).await
        })
        .await
        {
            Ok(_) => break,
            Err(status) => assert!(passing("revoke_key", &status), "key {id}: {status:?}"),
        }
        SimRuntime::sleep(Duration::from_millis(draw(20..400))).await;
    }
    coverage::met("revoke-key");
    trace::event(format!("key {id} is revoked"));
    let now = trace::now();
    registry.change(id, |key| {
        key.secrets
            .iter_mut()
            .for_each(|(_, validity)| validity.ended_at(now))
    });
}
