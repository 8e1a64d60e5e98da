//! Login and logout: with an API key, a one-time link from the CLI, or OIDC single sign-on. Afterwards the browser
//! returns to the page that it wanted, if that is one of ours.

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::header::{ACCEPT, REFERER};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Redirect, Response};
use axum::{Extension, Form};
use mainstay_access::hash_of_secret;
use mainstay_api::record::LoginLink;
use mainstay_base::Timestamp;
use mainstay_login::open_id::{LOGIN_TIMEOUT_S, OpenId, PendingLogin};
use mainstay_login::session::{Purpose, Session, kind_of};
use maud::html;
use serde::Deserialize;

use super::csrf_field;
use crate::auth::{AuthBackend, LOG_IN};
use crate::context::{CsrfToken, RequestContext, cookie};
use crate::guard::Host;
use crate::link::parameters;
use crate::problem::{self, Problem};
use crate::shell::{Section, Shell};
use crate::user::{address, by_token, now};
use crate::{Ui, sessions};

mod link;
mod open_id;

pub use link::{by_link, confirm};
pub use open_id::{begin_login, finish_login};

/// The fields of the page's address and of its form.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Fields {
    /// The page to return to.
    to: String,
    key: String,
}

/// Whether a path needs no authentication: the login pages and static assets.
pub fn is_public(ui: &Ui, path: &str) -> bool {
    let page_path = path
        .strip_prefix(&ui.config.public_path)
        .unwrap_or_default();
    page_path == "/login" || page_path.starts_with("/login/") || page_path.starts_with("/assets/")
}

/// Redirects a browser navigation to the login page. Programs and scripts get 401 instead.
pub fn redirect_to_login(ui: &Ui, parts: &Parts, host: &str) -> Response {
    let header = |name: &str| {
        parts
            .headers
            .get(name)
            .and_then(|value| value.to_str().ok())
    };
    let is_navigation = match header("sec-fetch-mode") {
        Some(mode) => mode == "navigate",
        None => header(ACCEPT.as_str()).is_some_and(|kinds| kinds.contains("text/html")),
    };

    let return_to = return_path(&parts.method, &parts.uri, &parts.headers, host);
    if is_navigation && parts.method == Method::GET {
        return Redirect::to(&format!(
            "{}/login{}",
            ui.config.public_path,
            parameters(&[("to", &return_to)])
        ))
        .into_response();
    }

    let problem = if parts.method == Method::POST {
        Problem::logged_out()
    } else {
        Problem::unauthenticated("You are not logged in.")
    };
    problem::page(
        ui,
        &RequestContext::of(ui, &parts.headers, &parts.extensions),
        &problem,
        &return_to,
    )
}

/// The page to return to after a login: the requested one, or the one that held the form.
pub fn return_path(method: &Method, uri: &Uri, headers: &HeaderMap, host: &str) -> String {
    let requested = uri
        .path_and_query()
        .map(ToString::to_string)
        .unwrap_or_default();
    if *method != Method::POST {
        return requested;
    }

    let referrer = headers
        .get(REFERER)
        .and_then(|referrer| referrer.to_str().ok()?.parse::<Uri>().ok());
    let referrer = referrer.filter(|referrer| {
        referrer
            .authority()
            .is_some_and(|authority| authority.as_str().eq_ignore_ascii_case(host))
    });
    referrer
        .and_then(|referrer| referrer.path_and_query().map(ToString::to_string))
        .unwrap_or_default()
}

/// The redirect target after a login. Only our own pages are allowed, to prevent an open redirect.
fn destination(ui: &Ui, to: &str) -> String {
    let base = &ui.config.public_path;
    let is_plain = to
        .bytes()
        .all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    let is_ours = to
        .strip_prefix(base.as_str())
        .is_some_and(|rest| rest.starts_with('/') && !rest.starts_with("//"));
    let is_page =
        is_plain && is_ours && !is_public(ui, to.split(['?', '#']).next().unwrap_or_default());

    if is_page {
        to.to_owned()
    } else {
        format!("{base}/")
    }
}

/// The auth backend, or "not found" if the server requires no login.
fn auth(ui: &Ui) -> Result<&dyn AuthBackend, Problem> {
    ui.api
        .auth()
        .ok_or_else(|| Problem::not_found("This server does not require a login."))
}

/// Passes a problem through, after writing an audit line if it is a denied login.
fn audited(ui: &Ui, problem: Problem) -> Problem {
    if problem.is_denial() {
        ui.api.audit_denial(None, LOG_IN, "", &problem.message);
    }
    problem
}

/// Sets the session cookie, audits the login, and redirects to the page `to`.
async fn start_session(
    ui: &Ui,
    host: &str,
    session: &Session,
    to: &str,
) -> Result<Response, Problem> {
    let auth = auth(ui)?;
    let mut response = Redirect::to(&destination(ui, to)).into_response();
    sessions::set_session(auth, response.headers_mut(), host, session).await?;
    auth.login_succeeded(&session.caller(), address());
    Ok(response)
}

/// The login page.
pub async fn page(
    State(ui): State<Arc<Ui>>,
    context: RequestContext,
    Query(fields): Query<Fields>,
) -> Response {
    match ui.api.auth() {
        Some(auth) => render(&ui, &context, auth, &fields.to, None),
        None => Redirect::to(&destination(&ui, &fields.to)).into_response(),
    }
}

/// Renders the login form, with the `problem` of the previous attempt if there was one. `to` is the page to which the
/// login leads.
fn render(
    ui: &Ui,
    context: &RequestContext,
    auth: &dyn AuthBackend,
    to: &str,
    problem: Option<&Problem>,
) -> Response {
    let base = &ui.config.public_path;
    let body = html! {
        section.panel.narrow.login {
            h1 { "Log in" }
            @if context.caller.is_some() { p.muted { "You are " b { (context.name) } ". Logging in again replaces this session." } }
            @if let Some(problem) = problem { p.refusal role="alert" { (problem.message) } }
            @if let Some(provider) = auth.open_id() {
                p.system { a.button.primary href={ (base) "/login/open-id" (parameters(&[("to", to)])) } { "Log in with " (provider.name()) } }
                p.or { span { "or" } }
            }
            form method="post" action={ (base) "/login" } {
                (csrf_field(context))
                input type="hidden" name="to" value=(to);
                label { "API key"
                    input.mono type="password" name="key" required autocomplete="off" spellcheck="false" placeholder="mainstay_…"
                        aria-invalid=[problem.map(|_| "true")]; }
                div.buttons { button.primary[auth.open_id().is_none()] { "Log in" } }
            }
            p.muted.note { "Without a key: " code { "mainstay ui login" } ", run where the server runs, prints a link that logs this browser in." }
        }
    };

    let shell = Shell {
        section: Section::None,
        namespace: None,
        title: "Log in",
        events: None,
    };
    let mut response = shell.page(ui, context, &[], &body);
    *response.status_mut() = problem.map_or(StatusCode::OK, |problem| problem.status);
    response
}

/// Logs in with the API key from the form. After a failure the form is shown again.
pub async fn by_key(
    State(ui): State<Arc<Ui>>,
    Extension(Host(host)): Extension<Host>,
    context: RequestContext,
    Form(fields): Form<Fields>,
) -> Result<Response, Problem> {
    let auth = auth(&ui)?;

    // Pasted keys often carry a space or a newline.
    let session = by_token(&ui, fields.key.trim())
        .await
        .map(|(_, session)| session);
    let result = match &session {
        Ok(session) => start_session(&ui, &host, session, &fields.to).await,
        Err(problem) => Err(audited(&ui, problem.clone())),
    };
    Ok(result.unwrap_or_else(|problem| render(&ui, &context, auth, &fields.to, Some(&problem))))
}

/// Ends the session in this browser.
pub async fn log_out(
    State(ui): State<Arc<Ui>>,
    Extension(Host(host)): Extension<Host>,
) -> Result<Response, Problem> {
    let mut response = Redirect::to(&format!("{}/login", ui.config.public_path)).into_response();
    sessions::delete_session(auth(&ui)?, response.headers_mut(), &host);
    Ok(response)
}
