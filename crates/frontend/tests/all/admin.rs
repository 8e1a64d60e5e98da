//! API key management: create, rotate and revoke.

use mainstay_api::admin::*;
use mainstay_api::temporal::workflowservice::v1::{ListNamespacesRequest, ListNamespacesResponse};
use prost::Message;
use tonic::{Code, Status};

use crate::ask::{ADMIN, Server, WORKFLOW, Who, ask, closed, open, refusal};
use crate::fake::Fake;

async fn admin<A: Message + Default>(
    server: &Server,
    who: &Who,
    method: &str,
    ask_for: &impl Message,
) -> Result<A, Status> {
    ask(server, who, ADMIN, method, ask_for).await
}

fn wanted(name: &str, grants: &[&str]) -> CreateKeyRequest {
    CreateKeyRequest {
        name: name.into(),
        grants: grants.iter().map(ToString::to_string).collect(),
        ..CreateKeyRequest::default()
    }
}

async fn is_good(server: &Server, key: &str) -> bool {
    let asked = ListNamespacesRequest::default();
    ask::<ListNamespacesResponse>(
        server,
        &Who::Key(key.into()),
        WORKFLOW,
        "ListNamespaces",
        &asked,
    )
    .await
    .is_ok()
}

#[tokio::test]
async fn a_key_is_created_shown_once_rotated_and_revoked() {
    let node = Fake::new();
    let server = closed(&node);
    let boss = Who::with(&["cluster:admin"]);
    let request = CreateKeyRequest {
        ttl_s: 3600,
        ..wanted("billing", &["default:worker", "temporal-system:read"])
    };
    let made: CreateKeyResponse = admin(&server, &boss, "CreateKey", &request).await.unwrap();
    let record = made.record.unwrap();
    assert_eq!(
        (record.created_by.as_str(), record.grants.join(" ")),
        ("local:somebody", "default:worker cluster:read".into())
    );
    assert_eq!(record.expires_ns - record.created_ns, 3_600_000_000_000);
    assert!(is_good(&server, &made.key).await);

    let listed: ListKeysResponse = admin(&server, &boss, "ListKeys", &ListKeysRequest {})
        .await
        .unwrap();
    assert!(listed.keys.len() == 1 && listed.keys[0].secrets[0].hash.is_empty());
    let rotate = RotateKeyRequest {
        key: "billing".into(),
        overlap_s: 3600,
    };
    let next: RotateKeyResponse = admin(&server, &boss, "RotateKey", &rotate).await.unwrap();
    assert!(is_good(&server, &made.key).await && is_good(&server, &next.key).await);
    let rotate = RotateKeyRequest {
        overlap_s: 0,
        ..rotate
    };
    let last: RotateKeyResponse = admin(&server, &boss, "RotateKey", &rotate).await.unwrap();
    assert!(!is_good(&server, &made.key).await && !is_good(&server, &next.key).await);
    assert!(is_good(&server, &last.key).await);

    let revoke = RevokeKeyRequest {
        key: record.id.clone(),
    };
    let revoked: RevokeKeyResponse = admin(&server, &boss, "RevokeKey", &revoke).await.unwrap();
    let revoked = revoked.record.unwrap();
    assert_eq!(revoked.revoked_by, "local:somebody");
    assert!(!is_good(&server, &last.key).await);
    let again: RevokeKeyResponse = admin(&server, &boss, "RevokeKey", &revoke).await.unwrap();
    assert_eq!(again.record.unwrap(), revoked);
    let refused = admin::<RotateKeyResponse>(&server, &boss, "RotateKey", &rotate).await;
    assert_eq!(
        refusal(refused).1,
        "the API key billing was revoked; create a new one"
    );
}

#[tokio::test]
async fn only_an_admin_of_all_its_scopes_manages_a_key() {
    let node = Fake::new();
    let server = closed(&node);
    node.add_key("foreign", &["other:read"]);
    let team = Who::with(&["team-*:admin"]);
    admin::<CreateKeyResponse>(
        &server,
        &team,
        "CreateKey",
        &wanted("own", &["team-a:write"]),
    )
    .await
    .unwrap();
    let refused = admin::<CreateKeyResponse>(
        &server,
        &team,
        "CreateKey",
        &wanted("x", &["team-a:read", "other:read"]),
    )
    .await;
    let told = "Request unauthorized. somebody cannot grant other:read: that requires admin of its whole scope.";
    assert_eq!(refusal(refused), (Code::PermissionDenied, told.into()));
    let listed: ListKeysResponse = admin(&server, &team, "ListKeys", &ListKeysRequest {})
        .await
        .unwrap();
    assert_eq!(
        listed
            .keys
            .iter()
            .map(|key| key.name.as_str())
            .collect::<Vec<_>>(),
        ["own"]
    );
    for name in ["foreign", "missing"] {
        let refused = admin::<RevokeKeyResponse>(
            &server,
            &team,
            "RevokeKey",
            &RevokeKeyRequest { key: name.into() },
        )
        .await;
        let told = format!("there is no API key \"{name}\" that somebody may change");
        assert_eq!(refusal(refused), (Code::NotFound, told));
    }
}

#[tokio::test]
async fn wrong_input_gets_one_sentence() {
    let server = open(&Fake::new());
    for (request, text) in [
        (
            wanted("two words", &["a:read"]),
            "\"two words\" is not a valid API key name: use 1 to 100 letters, digits, and -_.",
        ),
        (
            wanted("a", &[]),
            "the API key needs a role, such as billing:worker",
        ),
        (
            wanted("a", &["billing"]),
            "\"billing\" is not NAMESPACE:ROLE, such as billing:worker",
        ),
        (
            wanted("a", &["billing:boss"]),
            "\"boss\" is not a role; the roles are read, worker, write and admin",
        ),
        (
            CreateKeyRequest {
                ttl_s: u64::MAX,
                ..wanted("a", &["a:read"])
            },
            "the key's lifetime is 18446744073709551615 seconds, which is more than a hundred years",
        ),
    ] {
        let refused =
            admin::<CreateKeyResponse>(&server, &Who::Nobody, "CreateKey", &request).await;
        assert_eq!(refusal(refused), (Code::InvalidArgument, text.into()));
    }
}

#[tokio::test]
async fn enforcement_cannot_lock_out_its_caller() {
    let node = Fake::new();
    let server = open(&node);
    let enforce = EnforceAccessRequest {
        enforce: true,
        dry_run: false,
    };
    let refused =
        admin::<EnforceAccessResponse>(&server, &Who::Nobody, "EnforceAccess", &enforce).await;
    let (code, text) = refusal(refused);
    assert!(
        code == Code::FailedPrecondition && text.starts_with("this would lock you out"),
        "{text}"
    );

    let dry_run = EnforceAccessRequest {
        dry_run: true,
        ..enforce
    };
    let told: EnforceAccessResponse = admin(&server, &Who::Nobody, "EnforceAccess", &dry_run)
        .await
        .unwrap();
    assert!(
        told.remarks[0].contains("without credentials") && !node.access_is_enforced(),
        "{told:?}"
    );

    let who: WhoAmIResponse = admin(&server, &Who::Nobody, "WhoAmI", &WhoAmIRequest {})
        .await
        .unwrap();
    assert_eq!(
        (who.kind.as_str(), who.asked_for_credentials),
        ("anybody", false)
    );
    let boss = Who::Key(node.add_key("boss", &["cluster:admin"]));
    admin::<EnforceAccessResponse>(&server, &boss, "EnforceAccess", &enforce)
        .await
        .unwrap();
    assert!(
        admin::<WhoAmIResponse>(&server, &Who::Nobody, "WhoAmI", &WhoAmIRequest {})
            .await
            .is_err()
    );
    let who: WhoAmIResponse = admin(&server, &boss, "WhoAmI", &WhoAmIRequest {})
        .await
        .unwrap();
    assert_eq!(
        (who.kind.as_str(), who.name.as_str(), who.grants.join(" ")),
        ("key", "boss", "cluster:admin".into())
    );

    let end = EndSessionsRequest {
        name: "anna".into(),
    };
    admin::<EndSessionsResponse>(&server, &boss, "EndSessions", &end)
        .await
        .unwrap();
    let back = EnforceAccessRequest::default();
    admin::<EnforceAccessResponse>(&server, &boss, "EnforceAccess", &back)
        .await
        .unwrap();
    assert!(!node.access_is_enforced());
}
