//! The web interface in the binary: pages for people, made on the server.
//!
//! It knows HTML, what a browser may be trusted with, and how to draw a history. It knows no state and no rule of the
//! server: it is a client of Temporal's gRPC services, like any SDK, only that its calls do not leave the process
//! ([`Server`]). So validation, limits and error texts are those of the API.
//!
//! A request passes `guard` (host allowlist, authentication, CSRF checks), a page in `pages` (asks `api`, answers
//! markup), and `shell` (what every page has around it). A failure is a `problem::Problem` and becomes a page, too.
//! Lists, forms and links work without scripts; the modules in `assets/` add live updates, keys, relative times and
//! codec servers.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod api;
mod assets;
mod auth;
mod context;
mod events;
mod format;
mod guard;
mod input;
mod json;
mod link;
mod live;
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

/// What can be set.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// Where the pages are below the root, as `/ui`; empty for the root itself.
    pub public_path: String,
    /// Names of hosts at which browsers may reach the pages, besides `localhost` and IP addresses.
    pub hosts: Vec<String>,
    /// A codec server that browsers ask to decode payloads and to encode input, unless they chose another.
    pub codec_endpoint: String,
    /// Whether browsers send their credentials to that codec server. One that a user chose never gets them.
    pub codec_includes_credentials: bool,
    /// The product's version, as shown.
    pub version: String,
    /// What is shown instead of the server's pages.
    pub document: Option<Arc<Document>>,
}

/// What every handler shares.
pub(crate) struct Ui {
    pub(crate) api: Api,
    pub(crate) config: Config,
}

/// A page on its way.
pub type Page = Pin<Box<dyn Future<Output = Response> + Send>>;

/// What answers requests with pages, for whoever has the connections.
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
        let answered = router.clone().call(request);
        Box::pin(async { answered.await.unwrap_or_else(|never| match never {}) })
    }
}

/// The paths of all pages, below the public one.
#[must_use]
pub fn paths() -> Vec<&'static str> {
    pages::routes().into_iter().map(|(path, _)| path).collect()
}

/// All routes, behind the guard.
pub fn router(server: Arc<dyn Server>, config: Config) -> Router {
    let base = link::public_path(&config.public_path);
    let ui = Arc::new(Ui {
        api: Api::new(server),
        config: Config {
            public_path: base.clone(),
            ..config
        },
    });
    let routes = if ui.config.document.is_some() {
        pages::document_routes()
    } else {
        pages::routes()
    };
    let routes = routes
        .into_iter()
        .fold(Router::new(), |router, (path, page)| {
            router.route(path, page)
        });
    let routes = routes.fallback(problem::no_such_page);
    let routes = if base.is_empty() {
        routes
    } else {
        Router::new()
            .nest(&base, routes)
            .fallback(problem::no_such_page)
    };
    routes
        .layer(from_fn_with_state(ui.clone(), problem::as_page))
        .layer(from_fn_with_state(ui.clone(), guard::check))
        .with_state(ui)
}
