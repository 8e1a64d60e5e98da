//! Login, sessions and logout, against a fake server with a few API keys.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::{SystemTime, UNIX_EPOCH};

use axum::body::{Body, to_bytes};
use axum::http::{HeaderMap, Request, StatusCode, header};
use mainstay_access::{ApiKey, Caller, CallerKind};
use mainstay_api::admin::{WhoAmIRequest, WhoAmIResponse};
use mainstay_api::record::{AccessRecord, EndedSessions, KeyRecord, KeySecret, LoginLink};
use mainstay_api::temporal::namespace::v1::NamespaceInfo;
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1::*;
use mainstay_base::Certificate;
use mainstay_ui::{AuthBackend, Call, Config, ResponseFuture, Server, StoreFuture, router};
use tonic::Status;
use tower_service::Service;

const LIST: &str = "/namespaces/billing/workflows";

/// A server with two namespaces, one key for one of them, and whatever else a test puts there.
#[derive(Clone)]
struct Fake(Arc<State>);

struct State {
    requires_auth: bool,
    encrypted: bool,
    reachable: bool,
    held: bool,
    settings: Mutex<AccessRecord>,
    keys: Mutex<BTreeMap<String, Arc<KeyRecord>>>,
    key: ApiKey,
}

fn now_ns() -> i64 {
    i64::try_from(
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap()
            .as_nanos(),
    )
    .unwrap()
}

fn hour() -> i64 {
    3_600_000_000_000
}

impl Fake {
    fn new(grants: &[&str]) -> Self {
        let key = ApiKey::new([1, 2, 3]);
        let record = KeyRecord {
            id: key.id().into(),
            name: "ada".into(),
            secrets: vec![KeySecret {
                hash: key.hash().to_vec().into(),
                until_ns: 0,
            }],
            grants: grants.iter().map(ToString::to_string).collect(),
            ..KeyRecord::default()
        };
        let keys = [(key.id().to_owned(), Arc::new(record))].into();
        let state = State {
            requires_auth: true,
            encrypted: false,
            reachable: false,
            held: false,
            settings: Mutex::default(),
            keys: Mutex::new(keys),
            key,
        };
        Self(Arc::new(state))
    }

    fn change_key(&self, change: impl FnOnce(&mut KeyRecord)) {
        let mut keys = self.0.keys.lock().unwrap();
        change(Arc::make_mut(keys.get_mut(self.0.key.id()).unwrap()));
    }
}

/// On whose behalf a call is, as the frontend finds it.
fn caller<T>(request: &tonic::Request<T>) -> Result<Arc<Caller>, Status> {
    let found = request.extensions().get::<Arc<Caller>>().cloned();
    found.ok_or_else(|| Status::permission_denied("Request unauthorized."))
}

impl Fake {
    async fn list_namespaces(
        &self,
        request: tonic::Request<ListNamespacesRequest>,
    ) -> Result<tonic::Response<ListNamespacesResponse>, Status> {
        let caller = caller(&request)?;
        let names = ["billing", "default"]
            .into_iter()
            .filter(|name| !caller.rights_in(name).is_none());
        let describe = |name: &str| DescribeNamespaceResponse {
            namespace_info: Some(NamespaceInfo {
                name: name.into(),
                ..NamespaceInfo::default()
            }),
            ..DescribeNamespaceResponse::default()
        };
        let namespaces = names.map(describe).collect();
        Ok(tonic::Response::new(ListNamespacesResponse {
            namespaces,
            ..ListNamespacesResponse::default()
        }))
    }

    async fn list_workflow_executions(
        &self,
        request: tonic::Request<ListWorkflowExecutionsRequest>,
    ) -> Result<tonic::Response<ListWorkflowExecutionsResponse>, Status> {
        let caller = caller(&request)?;
        let namespace = &request.get_ref().namespace;
        if caller.rights_in(namespace).is_none() {
            let rights = caller.describe_rights(namespace);
            let who = format!(
                "{} has {rights}; ListWorkflowExecutions needs read",
                caller.name
            );
            return Err(Status::permission_denied(format!(
                "Request unauthorized. {who}."
            )));
        }
        // Two filters have a second page, which is the only one with a row.
        let mut page = ListWorkflowExecutionsResponse::default();
        match (
            request.get_ref().query.as_str(),
            request.get_ref().next_page_token.is_empty(),
        ) {
            ("long" | "broken", true) => page.next_page_token = "more".into(),
            ("long", false) => page.executions.push(WorkflowExecutionInfo {
                task_queue: "last".into(),
                ..Default::default()
            }),
            ("broken", false) => return Err(Status::unavailable("no leader")),
            _ => {}
        }
        Ok(tonic::Response::new(page))
    }

    async fn list_schedules(
        &self,
        _: tonic::Request<ListSchedulesRequest>,
    ) -> Result<tonic::Response<ListSchedulesResponse>, Status> {
        Ok(tonic::Response::new(ListSchedulesResponse::default()))
    }

    async fn who_am_i(
        &self,
        request: tonic::Request<WhoAmIRequest>,
    ) -> Result<tonic::Response<WhoAmIResponse>, Status> {
        let sent = request
            .metadata()
            .get("authorization")
            .unwrap()
            .to_str()
            .unwrap();
        if sent != format!("Bearer {}", self.0.key.reveal()) {
            return Err(Status::permission_denied("Request unauthorized."));
        }
        let key = self.0.keys.lock().unwrap()[self.0.key.id()].clone();
        let (name, grants) = (key.name.clone(), key.grants.clone());
        Ok(tonic::Response::new(WhoAmIResponse {
            kind: "key".into(),
            name,
            grants,
            ..WhoAmIResponse::default()
        }))
    }
}

impl Server for Fake {
    fn call(&self, request: Call) -> ResponseFuture {
        let fake = self.clone();
        Box::pin(async move {
            crate::grpc::serve!(
                fake,
                request,
                [
                    list_namespaces,
                    list_workflow_executions,
                    list_schedules,
                    who_am_i
                ]
            )
        })
    }

    fn auth(&self) -> Option<&dyn AuthBackend> {
        Some(&*self.0)
    }

    fn is_held(&self) -> bool {
        self.0.held
    }
}

impl AuthBackend for State {
    fn has_fresh_keys(&self) -> bool {
        true
    }

    fn requires_auth(&self) -> bool {
        self.requires_auth
    }

    fn is_encrypted(&self) -> bool {
        self.encrypted
    }

    fn is_reachable(&self) -> bool {
        self.reachable
    }

    fn settings(&self) -> AccessRecord {
        self.settings.lock().unwrap().clone()
    }

    fn store(&self, settings: AccessRecord) -> StoreFuture<'_> {
        let mut stored = self.settings.lock().unwrap();
        let is_newest = stored.revision == settings.revision;
        if is_newest {
            *stored = AccessRecord {
                revision: settings.revision + 1,
                ..settings
            };
        }
        Box::pin(ready(
            is_newest
                .then_some(())
                .ok_or_else(|| "somebody was faster".into()),
        ))
    }

    fn key(&self, id: &str) -> Option<Arc<KeyRecord>> {
        self.keys.lock().unwrap().get(id).cloned()
    }

    fn certificate(&self, certificate: &Certificate) -> Option<Caller> {
        (certificate.common_name == "grace")
            .then(|| Caller::admin(CallerKind::Certificate, "grace"))
    }
}

/// A browser: it keeps cookies.
struct Browser {
    fake: Fake,
    cookies: BTreeMap<String, String>,
    host: &'static str,
}

struct Page {
    status: StatusCode,
    headers: HeaderMap,
    text: String,
}

impl Page {
    fn leads_to(&self) -> &str {
        assert_eq!(self.status, StatusCode::SEE_OTHER, "{}", self.text);
        self.headers[header::LOCATION].to_str().unwrap()
    }
}

impl Browser {
    fn new(fake: &Fake) -> Self {
        Self {
            fake: fake.clone(),
            cookies: BTreeMap::new(),
            host: "localhost:8233",
        }
    }

    async fn send(&mut self, request: axum::http::request::Builder, body: Body) -> Page {
        let cookies: Vec<String> = self
            .cookies
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        let request = request
            .header(header::HOST, self.host)
            .header(header::COOKIE, cookies.join("; "));
        let Ok(response) = router(Arc::new(self.fake.clone()), Config::default())
            .call(request.body(body).unwrap())
            .await;
        let (parts, body) = response.into_parts();
        for cookie in parts.headers.get_all(header::SET_COOKIE) {
            let (name, rest) = cookie.to_str().unwrap().split_once('=').unwrap();
            let value = rest.split(';').next().unwrap();
            if rest.contains("Max-Age=0") {
                self.cookies.remove(name);
            } else {
                self.cookies.insert(name.into(), value.into());
            }
        }
        let text = String::from_utf8(to_bytes(body, usize::MAX).await.unwrap().to_vec()).unwrap();
        Page {
            status: parts.status,
            headers: parts.headers,
            text,
        }
    }

    async fn get(&mut self, path: &str) -> Page {
        self.send(
            Request::get(path).header(header::ACCEPT, "text/html"),
            Body::empty(),
        )
        .await
    }

    /// Submits a form with a page's CSRF token.
    async fn post(&mut self, page: &Page, path: &str, fields: &str) -> Page {
        let (_, secret) = page.text.split_once("name=\"csrf\" value=\"").unwrap();
        let form = format!("csrf={}&{fields}", secret.split('"').next().unwrap());
        let request = Request::post(path).header(header::ORIGIN, format!("http://{}", self.host));
        self.send(
            request.header(header::CONTENT_TYPE, "application/x-www-form-urlencoded"),
            form.into(),
        )
        .await
    }

    async fn log_in(&mut self) -> Page {
        let page = self.get("/login").await;
        let key = self.fake.0.key.reveal();
        self.post(
            &page,
            "/login",
            &format!("key=%20{key}%0A&to={LIST}%3Fquery%3D1"),
        )
        .await
    }
}

#[tokio::test]
async fn a_key_opens_the_pages_and_leads_back() {
    let mut ada = Browser::new(&Fake::new(&["billing:read"]));
    let lead = ada.get(&format!("{LIST}?query=1")).await;
    assert_eq!(
        lead.leads_to(),
        "/login?to=%2Fnamespaces%2Fbilling%2Fworkflows%3Fquery%3D1"
    );
    let login = ada.get(lead.leads_to()).await;
    assert!(login.text.contains("API key") && login.text.contains("mainstay ui login"));
    assert!(!login.text.contains("aria-label=\"Main\"") && !login.text.contains("Log in with"));
    assert!(
        login
            .text
            .contains(&format!("name=\"to\" value=\"{LIST}?query=1\""))
    );
    assert_eq!(ada.log_in().await.leads_to(), format!("{LIST}?query=1"));
    let list = ada.get(LIST).await;
    assert_eq!(list.status, StatusCode::OK);
    assert!(list.text.contains("Logged in as </span>ada") && list.text.contains("Log out"));
    assert!(
        !list.text.contains("href=\"/cluster\""),
        "there is nothing for this key"
    );
    assert_eq!(
        ada.get("/").await.leads_to(),
        LIST,
        "the first namespace that it may see"
    );
    ada.post(&list, "/logout", "").await.leads_to();
    assert_eq!(ada.get(LIST).await.status, StatusCode::SEE_OTHER);
}

#[tokio::test]
async fn without_authentication_there_is_no_login() {
    for reachable in [false, true] {
        let mut fake = Fake::new(&[]);
        let state = Arc::get_mut(&mut fake.0).unwrap();
        (state.requires_auth, state.reachable) = (false, reachable);
        let mut browser = Browser::new(&fake);
        let page = browser.get("/namespaces/billing/schedules").await;
        assert_eq!(page.status, StatusCode::OK);
        assert!(
            !page.text.contains("Log out")
                && !page.text.contains("disabled")
                && page.text.contains("/cluster")
        );
        assert_eq!(
            page.text.contains("Other machines can reach this server"),
            reachable
        );
        assert_eq!(
            browser.get("/login?to=/cluster").await.leads_to(),
            "/cluster"
        );
        assert!(!browser.cookies.keys().any(|name| name.contains("session")));
    }
}

#[tokio::test]
async fn the_login_is_no_open_redirect() {
    let fake = Fake::new(&["billing:read"]);
    for (to, leads) in [
        ("//evil.example", "/"),
        ("https%3A%2F%2Fevil.example%2F", "/"),
        ("%2F%5Cevil.example", "/"),
        ("%2F%09%2Fevil.example", "/"),
        ("%2F%0D%0ASet-Cookie%3A%20a%3Db", "/"),
        ("evil.example", "/"),
        ("%2Flogin%2Flink", "/"),
        ("", "/"),
        ("%2Fcluster%3Fa%3D%2F%2Fb", "/cluster?a=//b"),
    ] {
        let mut browser = Browser::new(&fake);
        let page = browser.get("/login").await;
        let key = fake.0.key.reveal();
        assert_eq!(
            browser
                .post(&page, "/login", &format!("key={key}&to={to}"))
                .await
                .leads_to(),
            leads,
            "{to}"
        );
    }
}

#[tokio::test]
async fn an_invalid_key_is_rejected_with_a_reason() {
    let fake = Fake::new(&["billing:read"]);
    let mut browser = Browser::new(&fake);
    let page = browser.get("/login").await;
    let other = ApiKey::new([4, 5, 6]).reveal();
    let cut = &fake.0.key.reveal()[..30];
    for (key, words) in [
        (other.as_str(), "does not know this key"),
        (cut, "it is truncated, or was pasted with extra text"),
        ("password", "it does not begin with mainstay_"),
        ("%C3%BC.a.b", "This is not an API key"),
        ("", "This is not an API key"),
    ] {
        let answer = browser.post(&page, "/login", &format!("key={key}")).await;
        assert_eq!(answer.status, StatusCode::UNAUTHORIZED, "{key}");
        assert!(
            answer.text.contains(words) && answer.text.contains("role=\"alert\""),
            "{key}: {}",
            answer.text
        );
        assert!(
            !answer.text.contains(&other),
            "what was typed is not shown again"
        );
    }
    assert!(!browser.cookies.keys().any(|name| name.contains("session")));
}

#[tokio::test]
async fn a_session_ends_with_its_key_or_by_revocation() {
    let fake = Fake::new(&["billing:read"]);
    type End = fn(&Fake);
    let ends: [(&str, End); 5] = [
        ("revoked", |fake| {
            fake.change_key(|key| key.revoked_ns = now_ns())
        }),
        ("expired", |fake| {
            fake.change_key(|key| key.expires_ns = now_ns())
        }),
        ("its secret was replaced", |fake| {
            fake.change_key(|key| key.secrets[0].hash = vec![7; 32].into())
        }),
        ("unknown", |fake| fake.0.keys.lock().unwrap().clear()),
        ("ended", |fake| {
            let ended = EndedSessions {
                name: "ada".into(),
                before_ns: now_ns(),
            };
            fake.0.settings.lock().unwrap().ended_sessions.push(ended);
        }),
    ];
    let known = fake.0.keys.lock().unwrap().clone();
    for (why, end) in ends {
        let mut ada = Browser::new(&fake);
        ada.log_in().await.leads_to();
        assert_eq!(ada.get(LIST).await.status, StatusCode::OK, "{why}");
        end(&fake);
        assert_eq!(ada.get(LIST).await.status, StatusCode::SEE_OTHER, "{why}");
        fake.0.keys.lock().unwrap().clone_from(&known);
    }
    let mut ada = Browser::new(&fake);
    ada.log_in().await.leads_to();
    fake.change_key(|key| key.grants.clear());
    assert_eq!(
        ada.get(LIST).await.status,
        StatusCode::FORBIDDEN,
        "roles are those of this moment"
    );
}

#[tokio::test]
async fn yesterdays_secret_opens_and_older_ones_do_not() {
    let fake = Fake::new(&["billing:read"]);
    let mut ada = Browser::new(&fake);
    ada.log_in().await.leads_to();
    let age = |hours: i64| {
        fake.0.settings.lock().unwrap().session_secrets[0].since_ns = now_ns() - hours * hour()
    };
    age(35);
    assert_eq!(ada.get(LIST).await.status, StatusCode::OK);
    assert_eq!(fake.0.settings.lock().unwrap().session_secrets.len(), 1);
    Browser::new(&fake).log_in().await.leads_to();
    assert_eq!(
        fake.0.settings.lock().unwrap().session_secrets.len(),
        2,
        "a new one seals"
    );
    assert_eq!(ada.get(LIST).await.status, StatusCode::OK);
    fake.0.settings.lock().unwrap().session_secrets.remove(0);
    age(36);
    assert_eq!(ada.get(LIST).await.status, StatusCode::SEE_OTHER);
}

#[tokio::test]
async fn cookies_are_secure_over_https() {
    let mut fake = Fake::new(&["billing:read"]);
    let cookie = |page: &Page| {
        let all = page
            .headers
            .get_all(header::SET_COOKIE)
            .iter()
            .map(|cookie| cookie.to_str().unwrap().to_owned());
        all.into_iter()
            .find(|cookie| cookie.contains("session"))
            .unwrap()
    };
    let plain = cookie(&Browser::new(&fake).log_in().await);
    assert!(
        plain.starts_with("mainstay-session-8233=")
            && plain.ends_with("; Path=/; HttpOnly; SameSite=Lax")
    );
    Arc::get_mut(&mut fake.0).unwrap().encrypted = true;
    let mut browser = Browser {
        host: "127.0.0.1",
        ..Browser::new(&fake)
    };
    let secure = cookie(&browser.log_in().await);
    assert!(
        secure.starts_with("__Host-mainstay-session=")
            && secure.ends_with("; SameSite=Lax; Secure"),
        "{secure}"
    );
}

#[tokio::test]
async fn a_form_belongs_to_its_session() {
    let fake = Fake::new(&["billing:write"]);
    let (mut ada, mut other) = (Browser::new(&fake), Browser::new(&fake));
    let anonymous = ada.get("/login").await;
    ada.log_in().await.leads_to();
    other.log_in().await.leads_to();
    let (of_ada, of_other) = (ada.get(LIST).await, other.get(LIST).await);
    for page in [&anonymous, &of_other] {
        let refused = ada.post(page, "/logout", "").await;
        assert_eq!(refused.status, StatusCode::FORBIDDEN);
        assert!(refused.text.contains("Nothing was done"));
    }
    ada.cookies.retain(|name, _| !name.contains("session"));
    let late = ada
        .post(&of_ada, "/namespaces/billing/batches", "operation=cancel")
        .await;
    assert_eq!(late.status, StatusCode::UNAUTHORIZED);
    assert!(late.text.contains("Nothing was done") && late.text.contains("href=\"/login"));
}

#[tokio::test]
async fn a_denial_names_the_user_and_the_roles() {
    let mut ada = Browser::new(&Fake::new(&["billing:read"]));
    ada.log_in().await.leads_to();
    let refused = ada.get("/namespaces/default/workflows").await;
    assert_eq!(refused.status, StatusCode::FORBIDDEN);
    for words in [
        "ada has no role in default; ListWorkflowExecutions needs read.",
        "<code>billing:read</code>",
    ] {
        assert!(refused.text.contains(words), "{words}: {}", refused.text);
    }
    assert!(
        refused
            .text
            .contains("/login?to=%2Fnamespaces%2Fdefault%2Fworkflows")
    );
    assert!(!refused.text.contains("Request unauthorized"));
}

#[tokio::test]
async fn forbidden_actions_are_disabled() {
    let schedules = "/namespaces/billing/schedules";
    let mut reads = Browser::new(&Fake::new(&["billing:read"]));
    reads.log_in().await.leads_to();
    let page = reads.get(schedules).await.text;
    assert!(
        page.contains("disabled title=\"needs the role write in billing\">New schedule"),
        "{page}"
    );
    assert!(page.contains("Disabled: needs the role write in billing."));
    let mut writes = Browser::new(&Fake::new(&["billing:write"]));
    writes.log_in().await.leads_to();
    let page = writes.get(schedules).await.text;
    assert!(!page.contains("disabled") && page.contains("/new-schedule"));
}

#[tokio::test]
async fn programs_get_401_instead_of_a_redirect() {
    let fake = Fake::new(&["billing:read"]);
    let mut program = Browser::new(&fake);
    let answer = program.send(Request::get(LIST), Body::empty()).await;
    assert_eq!(answer.status, StatusCode::UNAUTHORIZED);
    let script = Request::get(LIST)
        .header(header::ACCEPT, "text/html")
        .header("sec-fetch-mode", "cors");
    assert_eq!(
        program.send(script, Body::empty()).await.status,
        StatusCode::UNAUTHORIZED
    );
    let with =
        |key: &str| Request::get(LIST).header(header::AUTHORIZATION, format!("Bearer {key}"));
    assert_eq!(
        program
            .send(with(&fake.0.key.reveal()), Body::empty())
            .await
            .status,
        StatusCode::OK
    );
    program.log_in().await.leads_to();
    let wrong = program
        .send(with(&ApiKey::new([4, 5, 6]).reveal()), Body::empty())
        .await;
    assert_eq!(
        wrong.status,
        StatusCode::UNAUTHORIZED,
        "a wrong key is not replaced by the session"
    );
}

#[tokio::test]
async fn a_certificate_needs_no_login() {
    let mut grace = Browser::new(&Fake::new(&[]));
    let certificate = |name: &str| {
        Arc::new(Certificate {
            common_name: name.into(),
            ..Certificate::default()
        })
    };
    let page = grace
        .send(
            Request::get(LIST).extension(certificate("grace")),
            Body::empty(),
        )
        .await;
    assert_eq!(page.status, StatusCode::OK);
    assert!(page.text.contains("Logged in as </span>grace") && !page.text.contains("Log out"));
    let page = grace
        .send(
            Request::get(LIST).extension(certificate("nobody")),
            Body::empty(),
        )
        .await;
    assert_eq!(page.status, StatusCode::UNAUTHORIZED);
}

#[tokio::test]
async fn a_link_logs_in_once() {
    let fake = Fake::new(&["billing:read"]);
    let link = |secret: &str, until_ns| LoginLink {
        hash: mainstay_access::hash_of_secret(secret).to_vec().into(),
        until_ns,
        kind: "local".into(),
        name: "local:root".into(),
        grants: vec!["cluster:admin".into()],
        ..LoginLink::default()
    };
    let links = vec![link("late", now_ns() - 1), link("good", now_ns() + hour())];
    fake.0.settings.lock().unwrap().login_links = links;
    let mut root = Browser::new(&fake);
    for wrong in ["late", "other", ""] {
        let page = root.get(&format!("/login/link?secret={wrong}")).await;
        assert_eq!(page.status, StatusCode::UNAUTHORIZED, "{wrong}");
        assert!(page.text.contains("mainstay ui login"));
    }
    let requires_auth = root.get("/login/link?secret=good").await;
    assert!(requires_auth.text.contains("Log in as local:root?"));
    assert_eq!(
        root.get("/login/link?secret=good").await.status,
        StatusCode::OK,
        "to look at it does not use it up"
    );
    assert_eq!(
        root.post(&requires_auth, "/login/link", "secret=good")
            .await
            .leads_to(),
        "/"
    );
    let page = root.get("/namespaces/default/workflows").await;
    assert!(page.text.contains("local:root") && page.text.contains("href=\"/cluster\""));
    let mut other = Browser::new(&fake);
    let requires_auth = other.get("/login").await;
    assert_eq!(
        other
            .post(&requires_auth, "/login/link", "secret=good")
            .await
            .status,
        StatusCode::UNAUTHORIZED
    );
}

#[tokio::test]
async fn starting_a_workflow_needs_the_role_write() {
    for (grant, is_disabled) in [("billing:read", true), ("billing:write", false)] {
        let mut browser = Browser::new(&Fake::new(&[grant]));
        browser.log_in().await.leads_to();
        assert_eq!(
            browser.get(LIST).await.text.contains("/new-workflow"),
            !is_disabled
        );
        let form = browser.get("/namespaces/billing/new-workflow").await.text;
        assert_eq!(form.contains("disabled>Start<"), is_disabled, "{form}");
    }
}

#[tokio::test]
async fn every_page_after_the_login_tells_of_a_hold() {
    for held in [false, true] {
        let mut fake = Fake::new(&["billing:read"]);
        Arc::get_mut(&mut fake.0).unwrap().held = held;
        let mut browser = Browser::new(&fake);
        assert!(!browser.get("/login").await.text.contains("is held"));
        browser.log_in().await.leads_to();
        for path in [
            LIST,
            "/namespaces/billing/schedules",
            "/namespaces/default/workflows",
            "/no/such/page",
        ] {
            assert_eq!(
                browser
                    .get(path)
                    .await
                    .text
                    .contains("mainstay cluster release"),
                held,
                "{path}"
            );
        }
    }
}

#[tokio::test]
async fn an_export_is_complete_or_fails() {
    let fake = Fake::new(&["billing:read"]);
    let export = async |query: &str| {
        let request = Request::get(format!(
            "/namespaces/billing/export?format=csv&query={query}"
        ))
        .header(header::HOST, "localhost")
        .header(
            header::AUTHORIZATION,
            format!("Bearer {}", fake.0.key.reveal()),
        );
        let Ok(response) = router(Arc::new(fake.clone()), Config::default())
            .call(request.body(Body::empty()).unwrap())
            .await;
        to_bytes(response.into_body(), usize::MAX).await
    };
    let file = export("long").await.unwrap();
    assert!(
        String::from_utf8_lossy(&file).contains(",last,"),
        "later pages are read with the user's roles too"
    );
    assert!(export("broken").await.is_err());
}
