//! Errors of the web interface, and the pages that tell the user what went wrong and what to do.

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

/// An error in the form in which it is shown to the user.
#[derive(Clone, Debug, PartialEq)]
pub struct Problem {
    pub status: StatusCode,
    /// The heading of the error page.
    pub title: &'static str,
    /// The details. If an API call failed, this is the server's message.
    pub message: String,
    /// What to do about it.
    pub advice: &'static str,
    /// The gRPC code, if an API call failed.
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

    /// A token or secret could not be generated.
    pub fn no_randomness() -> Self {
        Self::unavailable("The system's random number generator failed.")
    }

    /// The request's host is not on the allowlist.
    pub fn host(host: &str) -> Self {
        let message = format!("The host name {host:?} is not allowed on this server.");
        let advice = "Open it as localhost or by its IP address, or start the server with --ui-allowed-host and this name.";
        Self::new(StatusCode::FORBIDDEN, "Unknown host", message, advice)
    }

    /// A form came from another origin.
    pub fn foreign_form() -> Self {
        let message = "The form was not sent by a page of this server.";
        Self::new(
            StatusCode::FORBIDDEN,
            "Request rejected",
            message,
            "Nothing was done. Use the form on the page itself.",
        )
    }

    /// A form did not repeat the expected CSRF token.
    pub fn stale_form() -> Self {
        let message = "The form's CSRF token is missing or out of date.";
        let advice = "Nothing was done. Reload the page and try again; cookies of this server must be allowed.";
        Self::new(StatusCode::FORBIDDEN, "Request rejected", message, advice)
    }

    /// A form was larger than `limit` bytes.
    pub fn form_too_large(limit: usize) -> Self {
        let message = format!("A form is limited to {} MiB.", limit >> 20);
        Self::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "Too large",
            message,
            "Nothing was done. Send less.",
        )
    }

    /// The request used an HTTP method other than GET, HEAD and POST.
    pub fn method() -> Self {
        Self::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "Request rejected",
            "Pages are read with GET and forms sent with POST.",
            "",
        )
    }

    /// The user's input is invalid.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(
            StatusCode::BAD_REQUEST,
            "Invalid request",
            message,
            "Nothing was done. Go back, correct it and try again.",
        )
    }

    /// Another user changed the object after its form was opened.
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

    /// Renders a minimal error page, without the layout, links or static files.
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
    /// Maps the error of an API call to an HTTP status, a title and advice for the user.
    fn from(status: Status) -> Self {
        let (http_status, title, advice) = match status.code() {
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

        // Programs match on this first sentence. A user needs only the explanation after it.
        let message = status
            .message()
            .strip_prefix("Request unauthorized. ")
            .unwrap_or(status.message());
        Self {
            code: Some(status.code()),
            ..Self::new(http_status, title, message, advice)
        }
    }
}

/// The problem travels in the response's extensions. [`as_page`] renders it, since that has the request context.
impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut response = self.status.into_response();
        response.extensions_mut().insert(self);
        response
    }
}

/// Middleware that renders a handler's [`Problem`] as a page. A request that the router or an extractor rejects, such
/// as a path that does not decode, gets an error page as well.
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
    let return_to = login::return_path(request.method(), request.uri(), request.headers(), &host);

    let response = next.run(request).await;

    // Every page that `Shell` renders has this header, so a client error without it is a rejection by axum.
    let is_bare_rejection =
        response.status().is_client_error() && !response.headers().contains_key("x-mainstay-page");
    let problem = response.extensions().get::<Problem>().cloned().or_else(|| {
        is_bare_rejection.then(|| Problem::invalid("The address or the form is not complete."))
    });
    match problem {
        Some(problem) => page(&ui, &context, &problem, &return_to),
        None => response,
    }
}

/// Renders the error page of a problem. Its login link leads back to `return_to` afterwards.
pub fn page(ui: &Ui, context: &RequestContext, problem: &Problem, return_to: &str) -> Response {
    let home = &ui.config.public_path;
    let is_denied = matches!(
        problem.code,
        Some(Code::PermissionDenied | Code::Unauthenticated)
    );
    let login_url = format!("{home}/login{}", parameters(&[("to", return_to)]));

    let body = html! {
        section.problem {
            h1 { (problem.title) }
            p.mono { (problem.message) }
            @if !problem.advice.is_empty() { p.muted { (problem.advice) } }
            @if let Some(caller) = context.caller.as_ref().filter(|_| is_denied) { (user_and_roles(&context.name, caller)) }
            p.links {
                @if context.needs_login { a.button href=(login_url) { "Log in" } } @else { a href={ (home) "/" } { "Recent workflows" } }
                @if is_denied && context.caller.is_some() { a href=(login_url) { "Log in as another user" } }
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
fn user_and_roles(name: &str, caller: &Caller) -> Markup {
    html! {
        p.muted {
            "You are " b { (name) } ", "
            @if caller.grants.is_empty() { "without any role." } @else {
                "with these roles: " @for (index, grant) in caller.grants.iter().enumerate() { @if index > 0 { ", " } code { (grant) } } "."
            }
            " An admin can grant you more."
        }
    }
}

/// The handler of paths that match no route.
pub async fn no_such_page() -> Problem {
    Problem::not_found("There is no page at this address.")
}
