//! The built-in web interface, whose pages are rendered on the server.
//!
//! This crate knows HTML, browser security, and how to draw a history. It knows neither the server's state nor its
//! rules: it is a client of Temporal's gRPC services like any SDK, except that its calls do not leave the process
//! ([`Server`]). So validation, limits and error texts are those of the API.
//!
//! A request passes `guard` (host allowlist, authentication, CSRF checks), a handler in `pages` (which calls `api` and
//! renders markup), and `shell` (the layout around every page). A failure is a `problem::Problem`, which is rendered as
//! a page too. Lists, forms and links work without scripts; the modules in `assets/` add live updates, keyboard
//! shortcuts, relative times and codec servers.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod api;
mod assets;
mod auth;
mod context;
mod event_groups;
mod events;
mod failure;
mod format;
mod guard;
mod input;
mod json;
mod link;
mod live;
mod markdown;
mod pages;
mod payload;
mod problem;
mod query;
mod rights;
mod sessions;
mod shell;
mod timeline;
mod user;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use axum::Router;
use axum::http::Request;
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use bytes::Bytes;
use tower_service::Service;

pub use api::{Call, ResponseFuture, Server};
pub use auth::{AuthBackend, LOG_IN, StoreFuture};
pub use pages::workflow::document::{Document, DocumentRun};

use api::Api;

/// The settings of the web interface.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// The path prefix of all pages, such as `/ui`; empty to serve them at the root.
    pub public_path: String,
    /// Names of hosts at which browsers may reach the pages, besides `localhost` and IP addresses.
    pub hosts: Vec<String>,
    /// A codec server that browsers ask to decode payloads and to encode input, unless they chose another.
    pub codec_endpoint: String,
    /// Whether browsers send their credentials to that codec server. One that a user chose never gets them.
    pub codec_includes_credentials: bool,
    /// The product's version, as shown.
    pub version: String,
    /// If set, this document is shown instead of the cluster's pages.
    pub document: Option<Arc<Document>>,
}

/// The state that all handlers share.
pub(crate) struct Ui {
    pub(crate) api: Api,
    pub(crate) config: Config,
}

/// The future of a response to a browser.
pub type Page = Pin<Box<dyn Future<Output = Response> + Send>>;

/// The [`router`] as a plain request handler, for a caller that accepts connections itself.
pub fn answers<B>(
    server: Arc<dyn Server>,
    config: Config,
) -> impl Fn(Request<B>) -> Page + Clone + Send + 'static
where
    B: axum::body::HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<axum::BoxError>,
{
    let router = router(server, config);
    move |request| {
        let response = router.clone().call(request);
        Box::pin(async { response.await.unwrap_or_else(|never| match never {}) })
    }
}

/// The route patterns of all pages, without the public path.
#[must_use]
pub fn paths() -> Vec<&'static str> {
    pages::routes().into_iter().map(|(path, _)| path).collect()
}

/// Builds the router of all pages, with the security middleware around it.
pub fn router(server: Arc<dyn Server>, config: Config) -> Router {
    let base = link::public_path(&config.public_path);
    let ui = Arc::new(Ui {
        api: Api::new(server),
        config: Config {
            public_path: base.clone(),
            ..config
        },
    });

    // A document is a history file or a test report, which is shown without a cluster.
    let routes = if ui.config.document.is_some() {
        pages::document_routes()
    } else {
        pages::routes()
    };
    let routes = routes
        .into_iter()
        .fold(Router::new(), |router, (path, handler)| {
            router.route(path, handler)
        })
        .fallback(problem::no_such_page);
    let routes = if base.is_empty() {
        routes
    } else {
        Router::new()
            .nest(&base, routes)
            .fallback(problem::no_such_page)
    };

    // The last layer runs first: an error page needs the user and the CSRF token that the guard provides.
    routes
        .layer(from_fn_with_state(ui.clone(), problem::as_page))
        .layer(from_fn_with_state(ui.clone(), guard::check))
        .with_state(ui)
}
