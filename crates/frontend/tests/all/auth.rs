//! Authentication, authorization, revocation and audit events.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use mainstay_access::{AuthError, AuthFuture, Authenticator, Caller, CallerKind, ChangeFuture};
use mainstay_api::admin::{CreateKeyRequest, CreateKeyResponse};
use mainstay_api::temporal::common::v1::{WorkflowExecution, WorkflowType};
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1::*;
use mainstay_base::{Certificate, Timestamp};
use mainstay_frontend::auth::{AuditEvent, AuditSink, AuthConfig, MethodKind};
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tonic::Code;

use crate::ask::{
    ADMIN, OPERATOR, Server, WORKFLOW, Who, ask, ask_patiently, closed, open, refusal, who_am_i,
    with,
};
use crate::fake::Fake;

const REFUSED: &str = "Request unauthorized.";

fn start(namespace: &str) -> StartWorkflowExecutionRequest {
    StartWorkflowExecutionRequest {
        namespace: namespace.into(),
        workflow_id: "wf".into(),
        workflow_type: Some(WorkflowType { name: "T".into() }),
        task_queue: Some(TaskQueue {
            name: "tq".into(),
            ..TaskQueue::default()
        }),
        ..StartWorkflowExecutionRequest::default()
    }
}

async fn starts(
    server: &Server,
    who: &Who,
) -> Result<StartWorkflowExecutionResponse, tonic::Status> {
    ask(
        server,
        who,
        WORKFLOW,
        "StartWorkflowExecution",
        &start("default"),
    )
    .await
}

#[tokio::test]
async fn a_key_has_its_roles_until_it_is_revoked() {
    let node = Fake::new();
    let server = closed(&node).of_connection("127.0.0.1:1".parse().unwrap());
    let key = node.add_key("billing", &["default:write"]);
    let who = Who::Key(key.clone());
    for _ in 0..3 {
        starts(&server, &who).await.unwrap();
    }
    assert_eq!(
        node.used_keys().len(),
        1,
        "a key that is known already costs nothing"
    );
    let signed: Vec<_> = node
        .commands()
        .into_iter()
        .map(|command| command.principal.unwrap())
        .collect();
    assert_eq!(
        (signed[2].r#type.as_str(), signed[2].name.as_str()),
        ("key", "billing")
    );

    let wrong = Who::Key(key.replace("mainstay_0", "mainstay_1"));
    assert_eq!(
        refusal(starts(&server, &wrong).await),
        (Code::PermissionDenied, REFUSED.into())
    );
    node.change_access(|access| {
        for record in access.keys.values_mut() {
            Arc::make_mut(record).revoked_ns = 1;
        }
    });
    assert_eq!(
        refusal(starts(&server, &who).await),
        (Code::PermissionDenied, REFUSED.into())
    );
    assert_eq!(
        refusal(starts(&open(&node), &who).await).1,
        REFUSED,
        "a wrong key is not replaced by none"
    );
}

#[tokio::test]
async fn a_denial_names_the_missing_role() {
    let node = Fake::new();
    let (server, who) = (
        closed(&node),
        Who::Key(node.add_key("billing-workers", &["default:worker"])),
    );
    let told = "Request unauthorized. billing-workers has worker in default; StartWorkflowExecution needs write.";
    assert_eq!(
        refusal(starts(&server, &who).await),
        (Code::PermissionDenied, told.into())
    );
}

#[tokio::test]
async fn a_partitioned_node_gives_a_retryable_error() {
    let node = Fake::new();
    let (server, who) = (
        closed(&node),
        Who::Key(node.add_key("a", &["default:write"])),
    );
    starts(&server, &who).await.unwrap();
    node.set_stale(true);
    for who in [
        who.clone(),
        Who::Key(node.add_key("new", &["default:write"])),
    ] {
        let (code, text) = refusal(starts(&server, &who).await);
        assert!(
            code == Code::Unavailable
                && text.starts_with("authentication is temporarily unavailable: "),
            "{text}"
        );
        let info = GetSystemInfoRequest {};
        ask::<GetSystemInfoResponse>(&server, &who, WORKFLOW, "GetSystemInfo", &info)
            .await
            .unwrap();
    }
    node.set_stale(false);
    starts(&server, &who).await.unwrap();
}

#[tokio::test]
async fn a_hidden_namespace_looks_like_a_missing_one() {
    let node = Fake::new();
    let (server, who) = (closed(&node), Who::with(&["mine:admin", "id*:admin"]));
    let describe = async |namespace: &str, id: &str| {
        let request = DescribeNamespaceRequest {
            namespace: namespace.into(),
            id: id.into(),
            ..DescribeNamespaceRequest::default()
        };
        let told = refusal(
            ask::<DescribeNamespaceResponse>(
                &server,
                &who,
                WORKFLOW,
                "DescribeNamespace",
                &request,
            )
            .await,
        );
        (told.0, told.1.replace(&format!("{namespace}{id}"), "X"))
    };
    assert_eq!(describe("default", "").await, describe("missing", "").await);
    assert_eq!(
        describe("", "id-default").await,
        describe("", "id-missing").await
    );
    let delete = |id: &str| mainstay_api::temporal::operatorservice::v1::DeleteNamespaceRequest {
        namespace_id: id.into(),
        ..Default::default()
    };
    type Deleted = mainstay_api::temporal::operatorservice::v1::DeleteNamespaceResponse;
    let told = refusal(
        ask::<Deleted>(
            &server,
            &who,
            OPERATOR,
            "DeleteNamespace",
            &delete("id-default"),
        )
        .await,
    );
    assert_eq!(told.0, Code::PermissionDenied);
    let own = Who::with(&["default:admin"]);
    ask::<Deleted>(
        &server,
        &own,
        OPERATOR,
        "DeleteNamespace",
        &delete("id-default"),
    )
    .await
    .unwrap();
}

#[tokio::test]
async fn lists_of_namespaces_have_those_in_which_one_has_a_role() {
    let server = closed(&Fake::new());
    let names = async |grants: &[&str]| {
        let request = ListNamespacesRequest::default();
        let listed: Result<ListNamespacesResponse, _> = ask(
            &server,
            &Who::with(grants),
            WORKFLOW,
            "ListNamespaces",
            &request,
        )
        .await;
        listed.map(|all| {
            all.namespaces
                .into_iter()
                .map(|one| one.namespace_info.unwrap().name)
                .collect::<Vec<_>>()
        })
    };
    assert_eq!(names(&["default:worker"]).await.unwrap(), ["default"]);
    assert_eq!(
        names(&["cluster:read"]).await.unwrap(),
        ["default", "temporal-system"]
    );
    assert!(names(&["other:admin"]).await.unwrap().is_empty());
    assert_eq!(names(&[]).await.unwrap_err().code(), Code::PermissionDenied);
}

#[tokio::test]
async fn the_namespace_in_a_task_token_is_authorized() {
    let node = Fake::new();
    let server = closed(&node);
    let poll = PollActivityTaskQueueRequest {
        namespace: "default".into(),
        task_queue: Some(TaskQueue {
            name: "tq".into(),
            ..TaskQueue::default()
        }),
        ..PollActivityTaskQueueRequest::default()
    };
    let task: PollActivityTaskQueueResponse = ask_patiently(
        &server,
        &Who::with(&["default:worker"]),
        "PollActivityTaskQueue",
        &poll,
    )
    .await
    .unwrap();
    for (grants, namespace, may) in [
        (["default:worker"], "", true),
        (["default:worker"], "default", true),
        (["other:worker"], "", false),
        (["other:worker"], "other", false),
        (["default:worker"], "other", false),
    ] {
        let request = RespondActivityTaskCompletedRequest {
            namespace: namespace.into(),
            task_token: task.task_token.clone(),
            ..RespondActivityTaskCompletedRequest::default()
        };
        let answer: Result<RespondActivityTaskCompletedResponse, _> = ask(
            &server,
            &Who::with(&grants),
            WORKFLOW,
            "RespondActivityTaskCompleted",
            &request,
        )
        .await;
        assert_eq!(answer.is_ok(), may, "{grants:?} {namespace}: {answer:?}");
        assert!(may || refusal(answer).0 == Code::PermissionDenied);
    }
}

/// A poll for tasks that never come, in a task of its own. Returns when it waits.
async fn wait_for_tasks(
    node: &Fake,
    server: &Server,
    who: Who,
) -> JoinHandle<Result<bool, tonic::Status>> {
    let poll = PollWorkflowTaskQueueRequest {
        namespace: "default".into(),
        task_queue: Some(TaskQueue {
            name: "idle".into(),
            ..TaskQueue::default()
        }),
        ..PollWorkflowTaskQueueRequest::default()
    };
    let server = server.clone();
    let polled = tokio::spawn(async move {
        let answer = ask_patiently::<PollWorkflowTaskQueueResponse>(
            &server,
            &who,
            "PollWorkflowTaskQueue",
            &poll,
        )
        .await;
        answer.map(|task| task.task_token.is_empty())
    });
    while node.waiting() == 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    polled
}

/// An unrelated change does not end the poll.
async fn assert_goes_on(node: &Fake, polled: &JoinHandle<Result<bool, tonic::Status>>) {
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(!polled.is_finished() && node.waiting() == 1);
}

/// The refusal comes at once.
async fn assert_refused(node: &Fake, polled: JoinHandle<Result<bool, tonic::Status>>) {
    let begun = Instant::now();
    assert_eq!(
        refusal(polled.await.unwrap()),
        (Code::PermissionDenied, REFUSED.into())
    );
    assert!(begun.elapsed() < Duration::from_secs(2) && node.waiting() == 0);
}

#[tokio::test]
async fn a_poll_ends_with_its_key_and_not_with_another() {
    let node = Fake::new();
    let (server, who) = (
        closed(&node),
        Who::Key(node.add_key("billing", &["default:worker"])),
    );
    let polled = wait_for_tasks(&node, &server, who).await;
    node.add_key("another", &["default:worker"]);
    assert_goes_on(&node, &polled).await;
    node.change_access(|access| {
        for record in access
            .keys
            .values_mut()
            .filter(|record| record.name == "billing")
        {
            Arc::make_mut(record).revoked_ns = 1;
        }
    });
    assert_refused(&node, polled).await;
}

#[tokio::test]
async fn a_poll_ends_when_a_rule_takes_its_role_away() {
    let (node, login) = (Fake::new(), Arc::new(Login::default()));
    let server = with(
        &node,
        AuthConfig {
            is_required: true,
            authenticator: Some(login.clone()),
            ..AuthConfig::default()
        },
    );
    let carl = Arc::new(Certificate {
        common_name: "carl".into(),
        ..Certificate::default()
    });
    for who in [Who::Key("good".into()), Who::Shows(carl)] {
        login.change(|caller| caller.grants = vec!["default:worker".parse().unwrap()]);
        let polled = wait_for_tasks(&node, &server, who).await;
        login.change(|caller| caller.grants.push("other:read".parse().unwrap()));
        assert_goes_on(&node, &polled).await;
        login.change(|caller| drop(caller.grants.remove(0)));
        assert_refused(&node, polled).await;
    }
}

#[tokio::test]
async fn a_poll_returns_empty_when_its_token_expires() {
    let (node, login) = (Fake::new(), Arc::new(Login::default()));
    let server = with(
        &node,
        AuthConfig {
            is_required: true,
            authenticator: Some(login.clone()),
            ..AuthConfig::default()
        },
    );
    login.change(|caller| {
        caller.until = Some(TokioRuntime::wall_clock() + mainstay_base::Duration::from_secs(1))
    });
    let begun = Instant::now();
    let polled = wait_for_tasks(&node, &server, Who::Key("good".into())).await;
    // As if no task had come: the worker polls again, and has a new token by then.
    assert!(polled.await.unwrap().unwrap());
    assert!(
        begun.elapsed() < Duration::from_secs(3),
        "{:?}",
        begun.elapsed()
    );
}

/// An authenticator that accepts one token and every certificate. Their roles can change.
struct Login(watch::Sender<(u64, Caller)>);

impl Default for Login {
    fn default() -> Self {
        Self(watch::Sender::new((
            1,
            Caller::admin(CallerKind::Jwt, "anna"),
        )))
    }
}

impl Login {
    fn change(&self, change: impl FnOnce(&mut Caller)) {
        self.0.send_modify(|(epoch, caller)| {
            *epoch += 1;
            change(caller);
        });
    }
}

impl Authenticator for Login {
    fn token<'a>(&'a self, token: &'a str, _: Timestamp) -> AuthFuture<'a> {
        Box::pin(async move {
            match token {
                "good" => Ok(self.0.borrow().1.clone()),
                "early" => Err(AuthError::Unavailable("no keys yet".into())),
                _ => Err(AuthError::Rejected("unknown".into())),
            }
        })
    }

    fn certificate(&self, certificate: &Certificate) -> Option<Caller> {
        let (kind, name) = (CallerKind::Certificate, certificate.common_name.clone());
        (!name.is_empty()).then(|| Caller {
            kind,
            name,
            ..self.0.borrow().1.clone()
        })
    }

    fn epoch(&self) -> u64 {
        self.0.borrow().0
    }

    fn changed_since(&self, epoch: u64) -> ChangeFuture<'_> {
        Box::pin(async move { drop(self.0.subscribe().wait_for(|(now, _)| *now != epoch).await) })
    }
}

#[tokio::test]
async fn the_first_credentials_decide() {
    let node = Fake::new();
    let authenticator: Option<Arc<dyn Authenticator>> = Some(Arc::new(Login::default()));
    let server = with(
        &node,
        AuthConfig {
            is_required: true,
            authenticator,
            ..AuthConfig::default()
        },
    )
    .of_connection("127.0.0.1:1".parse().unwrap());
    let certificate = |name: &str| {
        Arc::new(Certificate {
            common_name: name.into(),
            ..Certificate::default()
        })
    };
    for (token, common_name, known) in [
        (Some("Bearer good"), "", Ok("jwt:anna")),
        (Some("Bearer wrong"), "carl", Err(Code::PermissionDenied)),
        (Some("Basic good"), "carl", Err(Code::PermissionDenied)),
        (Some("Bearer early"), "carl", Err(Code::Unavailable)),
        (Some("Bearer "), "carl", Ok("certificate:carl")),
        (None, "carl", Ok("certificate:carl")),
        (None, "dora", Ok("certificate:dora")),
        (None, "", Err(Code::PermissionDenied)),
    ] {
        for _ in 0..2 {
            let answer = who_am_i(&server, token, certificate(common_name)).await;
            let answer = answer
                .map(|who| format!("{}:{}", who.kind, who.name))
                .map_err(|status| status.code());
            assert_eq!(answer, known.map(str::to_owned), "{token:?} {common_name}");
        }
    }
    // Without an identity provider, foreign tokens are ignored.
    starts(&open(&node), &Who::Key("anything".into()))
        .await
        .unwrap();
    assert!(
        starts(&closed(&node), &Who::Key("anything".into()))
            .await
            .is_err()
    );
}

#[derive(Default)]
struct EventLog(Mutex<Vec<String>>);

impl AuditSink for EventLog {
    fn record(&self, event: &AuditEvent<'_>) {
        let AuditEvent {
            kind,
            method,
            namespace,
            subject,
            workflow_id,
            refusal,
            ..
        } = event;
        let who = event.caller.map_or("?", |caller| &caller.name);
        assert!(event.at.as_nanos() > 0 && (event.failure.is_none() || *kind == MethodKind::Write));
        self.0.lock().unwrap().push(format!(
            "{who} {kind:?} {method} {namespace}{subject} {workflow_id} {}",
            refusal.is_some()
        ));
    }
}

#[tokio::test]
async fn the_audit_log_gets_allowed_and_denied_calls() {
    let node = Fake::new();
    let heard = Arc::new(EventLog::default());
    let server = with(
        &node,
        AuthConfig {
            is_required: true,
            audit: Some(heard.clone()),
            ..AuthConfig::default()
        },
    );
    let who = Who::with(&["default:write"]);
    starts(&server, &who).await.unwrap();
    assert!(starts(&server, &Who::Nobody).await.is_err());
    let execution = Some(WorkflowExecution {
        workflow_id: "wf".into(),
        run_id: String::new(),
    });
    let end = TerminateWorkflowExecutionRequest {
        namespace: "hidden".into(),
        workflow_execution: execution,
        ..TerminateWorkflowExecutionRequest::default()
    };
    let ended: Result<TerminateWorkflowExecutionResponse, _> =
        ask(&server, &who, WORKFLOW, "TerminateWorkflowExecution", &end).await;
    assert!(ended.is_err());
    let wanted = CreateKeyRequest {
        name: "billing".into(),
        grants: vec!["a:read".into()],
        ..CreateKeyRequest::default()
    };
    ask::<CreateKeyResponse>(
        &server,
        &Who::with(&["a:admin"]),
        ADMIN,
        "CreateKey",
        &wanted,
    )
    .await
    .unwrap();
    assert_eq!(
        *heard.0.lock().unwrap(),
        [
            "somebody Write StartWorkflowExecution default wf false",
            "? Write StartWorkflowExecution   true",
            "somebody Change TerminateWorkflowExecution hidden wf true",
            "somebody Change CreateKey billing  false",
        ]
    );
}
