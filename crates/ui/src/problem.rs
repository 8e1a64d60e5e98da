//! What went wrong, as a page that says what it is and what to do.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use mainstay_access::Caller;
use maud::{DOCTYPE, Markup, html};
use tonic::{Code, Status};

use crate::Ui;
use crate::context::RequestContext;
use crate::guard::Host;
use crate::link::parameters;
use crate::pages::login;
use crate::shell::{Section, Shell};

/// A failure, as people read it.
#[derive(Clone, Debug, PartialEq)]
pub struct Problem {
    pub status: StatusCode,
    /// What it is, in a few words.
    pub title: &'static str,
    /// What exactly: the server's own words where there are some.
    pub message: String,
    /// What to do about it.
    pub advice: &'static str,
    /// The server's code, if it was the server that failed.
    pub code: Option<Code>,
}

impl Problem {
    fn new(
        status: StatusCode,
        title: &'static str,
        message: impl Into<String>,
        advice: &'static str,
    ) -> Self {
        Self {
            status,
            title,
            message: message.into(),
            advice,
            code: None,
        }
    }

    /// Whether a request was not allowed, as opposed to one that failed.
    pub fn is_denial(&self) -> bool {
        matches!(
            self.status,
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN
        )
    }

    /// Authentication is missing or has failed.
    pub fn unauthenticated(message: impl Into<String>) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "Log in", message, "")
    }

    /// A form was submitted after its session ended.
    pub fn logged_out() -> Self {
        let message = "You are not logged in, or your session has expired.";
        Self::new(
            StatusCode::UNAUTHORIZED,
            "Log in",
            message,
            "Nothing was done. Log in, open the page again and repeat it.",
        )
    }

    /// A transient failure.
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "Not available",
            message,
            "Try again in a moment.",
        )
    }

    pub fn no_randomness() -> Self {
        Self::unavailable("The system's random number generator failed.")
    }

    pub fn host(host: &str) -> Self {
        let message = format!("The host name {host:?} is not allowed on this server.");
        let advice = "Open it as localhost or by its IP address, or start the server with --ui-allowed-host and this name.";
        Self::new(StatusCode::FORBIDDEN, "Unknown host", message, advice)
    }

    pub fn foreign_form() -> Self {
        let message = "The form was not sent by a page of this server.";
        Self::new(
            StatusCode::FORBIDDEN,
            "Request rejected",
            message,
            "Nothing was done. Use the form on the page itself.",
        )
    }

    pub fn stale_form() -> Self {
        let message = "The form's CSRF token is missing or out of date.";
        let advice = "Nothing was done. Reload the page and try again; cookies of this server must be allowed.";
        Self::new(StatusCode::FORBIDDEN, "Request rejected", message, advice)
    }

    pub fn form_too_large(limit: usize) -> Self {
        let message = format!("A form is limited to {} MiB.", limit >> 20);
        Self::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "Too large",
            message,
            "Nothing was done. Send less.",
        )
    }

    pub fn method() -> Self {
        Self::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "Request rejected",
            "Pages are read with GET and forms sent with POST.",
            "",
        )
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(
            StatusCode::BAD_REQUEST,
            "Invalid request",
            message,
            "Nothing was done. Go back, correct it and try again.",
        )
    }

    pub fn changed() -> Self {
        let message = "Somebody changed it since this form was opened. Open it again, so that nobody's change is lost.";
        Self::new(
            StatusCode::CONFLICT,
            "Edit conflict",
            message,
            "Nothing was done.",
        )
    }

    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(
            StatusCode::NOT_FOUND,
            "Not found",
            message,
            "It may have been deleted, or the address has a mistake.",
        )
    }

    /// A page that needs neither the server nor any other file.
    pub fn bare(self) -> Response {
        let page = html! {
            (DOCTYPE)
            html lang="en" {
                head { meta charset="utf-8"; title { (self.title) } }
                body { h1 { (self.title) } p { (self.message) } p { (self.advice) } }
            }
        };
        (
            self.status,
            [(
                header::CONTENT_TYPE,
                HeaderValue::from_static("text/html; charset=utf-8"),
            )],
            page.into_string(),
        )
            .into_response()
    }
}

impl From<Status> for Problem {
    fn from(status: Status) -> Self {
        let (code, title, advice) = match status.code() {
            Code::NotFound => (
                StatusCode::NOT_FOUND,
                "Not found",
                "It may have been deleted, or its retention period has ended.",
            ),
            Code::InvalidArgument | Code::OutOfRange => (
                StatusCode::BAD_REQUEST,
                "Invalid request",
                "Go back, correct it and try again.",
            ),
            Code::FailedPrecondition | Code::Aborted => (
                StatusCode::CONFLICT,
                "Not possible now",
                "The current state does not allow this action.",
            ),
            Code::AlreadyExists => (
                StatusCode::CONFLICT,
                "Already exists",
                "Choose another name.",
            ),
            Code::PermissionDenied | Code::Unauthenticated => {
                (StatusCode::FORBIDDEN, "Permission denied", "")
            }
            Code::ResourceExhausted => (
                StatusCode::TOO_MANY_REQUESTS,
                "Limit exceeded",
                "A rate or size limit was exceeded. Try again later, or request less.",
            ),
            Code::Unavailable => (
                StatusCode::SERVICE_UNAVAILABLE,
                "Not available",
                "The server is starting, stopping or without a leader. Try again.",
            ),
            Code::DeadlineExceeded | Code::Cancelled => (
                StatusCode::GATEWAY_TIMEOUT,
                "Request timed out",
                "If this needs a worker, check that one polls the task queue.",
            ),
            Code::Unimplemented => (
                StatusCode::NOT_IMPLEMENTED,
                "Not implemented",
                "This server does not offer it.",
            ),
            _ => (
                StatusCode::INTERNAL_SERVER_ERROR,
                "Internal server error",
                "See the server's log for details.",
            ),
        };
        // Programs know the first sentence; people need the rest.
        let message = status
            .message()
            .strip_prefix("Request unauthorized. ")
            .unwrap_or(status.message());
        Self {
            code: Some(status.code()),
            ..Self::new(code, title, message, advice)
        }
    }
}

/// [`as_page`] renders the page, since it has the request context.
impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut response = self.status.into_response();
        response.extensions_mut().insert(self);
        response
    }
}

/// Gives a failure the looks of a page. What the router itself refuses (a path that does not decode) becomes one as
/// well.
pub async fn as_page(
    State(ui): State<Arc<Ui>>,
    context: RequestContext,
    request: Request,
    next: Next,
) -> Response {
    let host = request
        .extensions()
        .get::<Host>()
        .map(|host| host.0.clone())
        .unwrap_or_default();
    let at = login::place(request.method(), request.uri(), request.headers(), &host);
    let response = next.run(request).await;
    let problem = response.extensions().get::<Problem>().cloned();
    let refused = || {
        response.status().is_client_error() && !response.headers().contains_key("x-mainstay-page")
    };
    match problem
        .or_else(|| refused().then(|| Problem::invalid("The address or the form is not complete.")))
    {
        Some(problem) => page(&ui, &context, &problem, &at),
        None => response,
    }
}

/// The page of a failure. `at` is what was asked for.
pub fn page(ui: &Ui, context: &RequestContext, problem: &Problem, at: &str) -> Response {
    let home = &ui.config.public_path;
    let is_refusal = matches!(
        problem.code,
        Some(Code::PermissionDenied | Code::Unauthenticated)
    );
    let log_in = format!("{home}/login{}", parameters(&[("to", at)]));
    let body = html! {
        section.problem {
            h1 { (problem.title) }
            p.mono { (problem.message) }
            @if !problem.advice.is_empty() { p.muted { (problem.advice) } }
            @if let Some(caller) = context.caller.as_ref().filter(|_| is_refusal) { (who(&context.name, caller)) }
            p.links {
                @if context.needs_login { a.button href=(log_in) { "Log in" } } @else { a href={ (home) "/" } { "Recent workflows" } }
                @if is_refusal && context.caller.is_some() { a href=(log_in) { "Log in as another user" } }
            }
        }
    };
    let shell = Shell {
        section: Section::None,
        namespace: None,
        title: problem.title,
        events: None,
    };
    let mut page = shell.page(ui, context, &[], &body);
    *page.status_mut() = problem.status;
    page
}

/// The denied user's name and roles.
fn who(name: &str, caller: &Caller) -> Markup {
    html! {
        p.muted {
            "You are " b { (name) } ", "
            @if caller.grants.is_empty() { "without any role." } @else {
                "with these roles: " @for (at, grant) in caller.grants.iter().enumerate() { @if at > 0 { ", " } code { (grant) } } "."
            }
            " An admin can grant you more."
        }
    }
}

/// What is behind no route.
pub async fn no_such_page() -> Problem {
    Problem::not_found("There is no page at this address.")
}
