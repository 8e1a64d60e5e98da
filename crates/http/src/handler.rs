//! Handles one request: finds what its path means, reads the message, calls the services, and writes the answer.

use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE, LOCATION, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Either, Full};
use mainstay_access::audit::Denial;
use mainstay_frontend::LazyBody;
use mainstay_nexus::failure::{UNAUTHORIZED, handler_error};
use mainstay_nexus::server::{ROUTES, Route, write_refusal};
use mainstay_node::Resources;
use mainstay_runtime::Quota;
use prost_reflect::{DescriptorPool, DynamicMessage};
use tokio::time::timeout;
use tonic::Code;

use crate::assets;
use crate::call::{self, Backend, OnBehalf};
use crate::guard::{Guard, expect_json};
use crate::history::{self, Stream};
use crate::openapi::document;
use crate::problem::Problem;
use crate::routes::{Body, RouteMatch, Routes};
use crate::settings::settings;
use crate::{BODY_SIZE_MAX, Config, Dialect, json, query, routes};

/// How much of a body that is too large is still read: many clients do not read the answer before they have sent everything.
const BODY_SIZE_DRAINED: usize = 4 * BODY_SIZE_MAX;

/// All callers of this port have one share of memory.
const TENANT: &str = "/http";

/// A client that has not sent its body in this time is refused.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
const BODY_IS_LATE: &str = "timed out reading the request body";

/// How long the body of a refused request is read and dropped, for the same clients.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// What is answered beside the RPCs.
enum Document {
    /// What Temporal's web interface asks first.
    Settings,
    /// The description of all routes, as this content type.
    OpenApi(&'static str),
    Moved(&'static str),
}

const DOCUMENTS: [(&str, Document); 7] = [
    ("/api/v1/settings", Document::Settings),
    ("/openapi.json", Document::OpenApi("application/json")),
    (
        "/api/v1/openapi.json",
        Document::OpenApi("application/json"),
    ),
    // JSON is YAML.
    ("/openapi.yaml", Document::OpenApi("application/yaml")),
    (
        "/api/v1/openapi.yaml",
        Document::OpenApi("application/yaml"),
    ),
    ("/swagger.json", Document::Moved("/openapi.json")),
    ("/api/v1/swagger.json", Document::Moved("/openapi.json")),
];

/// All routes, each as its method and its path.
#[must_use]
pub fn paths() -> Vec<String> {
    let rpcs = routes::bindings().map(|line| line.split(' ').take(2).collect::<Vec<_>>().join(" "));
    let documents = DOCUMENTS
        .iter()
        .map(|(path, _)| *path)
        .chain([history::PATH]);
    rpcs.chain(documents.map(|path| format!("GET {path}")))
        .chain(ROUTES.map(str::to_owned))
        .collect()
}

/// An answer: whole, or a stream.
pub type HttpResponse = Response<Either<Full<Bytes>, Stream>>;

/// Answers HTTP requests. Clones share everything.
#[derive(Clone)]
pub struct Handler<B> {
    backend: B,
    shared: Arc<HandlerState>,
}

struct HandlerState {
    guard: Guard,
    config: Config,
    /// Made at the first request, so that the server starts sooner.
    api: OnceLock<Result<Api, String>>,
    /// Made at the first request for it.
    openapi: OnceLock<Bytes>,
}

/// What the descriptors say.
pub(crate) struct Api {
    pub(crate) pool: DescriptorPool,
    pub(crate) routes: Routes,
}

impl Api {
    pub(crate) fn new() -> Result<Self, String> {
        let pool = DescriptorPool::decode(mainstay_api::DESCRIPTOR_SET)
            .map_err(|error| error.to_string())?;
        let routes = Routes::new(&pool)?;
        Ok(Self { pool, routes })
    }
}

impl<B: Backend> Handler<B> {
    /// A handler over the services.
    pub fn new(backend: B, config: Config) -> Self {
        let guard = Guard::new(&config.allowed_hosts);
        Self {
            backend,
            shared: Arc::new(HandlerState {
                guard,
                config,
                api: OnceLock::new(),
                openapi: OnceLock::new(),
            }),
        }
    }

    /// Answers one request. Dropping the future cancels what it does.
    pub async fn handle<T>(&self, request: Request<T>) -> HttpResponse
    where
        T: http_body::Body<Data = Bytes> + Send,
        T::Error: std::error::Error + Send + Sync + 'static,
    {
        if let Some(route) = Route::of(request.uri().path()) {
            return Box::pin(self.nexus(route, request))
                .await
                .map(|body| Either::Left(Full::new(body)));
        }
        let mut answer = match self.shared.api.get_or_init(Api::new) {
            Ok(api) => {
                let path_and_query = (
                    request.uri().path(),
                    request.uri().query().unwrap_or_default(),
                );
                let dialect = Dialect::of(path_and_query.0, path_and_query.1, request.headers());
                match self.answer(api, request, dialect).await {
                    Ok(answer) => answer,
                    Err(problem) => problem
                        .response(&api.pool, dialect)
                        .map(|text| Either::Left(Full::new(text))),
                }
            }
            Err(reason) => {
                tracing::error!(reason, "the HTTP API has no routes");
                let mut answer = json_answer(b"{\"code\":13,\"message\":\"no routes\"}"[..].into());
                *answer.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
                answer
            }
        };
        let headers = answer.headers_mut();
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        headers
            .entry(CACHE_CONTROL)
            .or_insert(HeaderValue::from_static("no-store"));
        answer
    }

    /// Checks the host and the origin of a request. The frontend never sees one that is denied here, so it is audited here.
    fn check_guard(&self, head: &Parts) -> Result<(), Problem> {
        let checked = self
            .shared
            .guard
            .check(&head.method, &head.uri, &head.headers);
        checked.inspect_err(|problem| {
            self.backend.audit_denial(Denial {
                method: "HttpRequest",
                subject: &format!("{} {}", head.method, head.uri.path()),
                reason: problem.message(),
                address: head.extensions.get().copied(),
                ..Denial::default()
            });
        })
    }

    async fn answer<T>(
        &self,
        api: &Api,
        request: Request<T>,
        dialect: Dialect,
    ) -> Result<HttpResponse, Problem>
    where
        T: http_body::Body<Data = Bytes> + Send,
        T::Error: std::error::Error + Send + Sync + 'static,
    {
        let (head, body) = request.into_parts();
        self.check_guard(&head)?;
        let backend = OnBehalf::new(self.backend.clone(), &head.extensions);
        let path = head.uri.path();
        let verb = if head.method == Method::HEAD {
            Method::GET
        } else {
            head.method
        };
        let interface = self
            .shared
            .config
            .ui_assets
            .as_ref()
            .filter(|_| verb == Method::GET && !path.starts_with("/api/"));
        // Pages of the interface have paths that the services have too; only a browser that goes to one asks for HTML.
        if let Some(root) = interface.filter(|_| wants_html(&head.headers)) {
            return assets::serve(root, path).await;
        }
        if let Some(found) = api.routes.find(&verb, path)? {
            let (rpc, mut body) = (found.route.rpc.clone(), Some(body));
            let query = head.uri.query().unwrap_or_default();
            let limits = BodyLimits {
                size_max: self.backend.body_size_max(),
                resources: self.backend.resources(),
            };
            let message = async {
                request_message(found, query, &head.headers, body.take(), limits, dialect).await
            };
            let answer =
                call::call_lazily(&backend, &rpc, message, call::headers(&head.headers)).await;
            if let Some(unread) = body {
                let _drained = timeout(DRAIN_TIMEOUT, collect(unread, BodyLimits::default())).await;
            }
            let answer = DynamicMessage::decode(rpc.output(), answer?)
                .map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
            let mut text = Bytes::from(json::write(&answer, dialect));
            if let Some(resources) = limits.resources {
                text = resources
                    .responses
                    .count(TENANT, text, verb == Method::GET)
                    .ok_or_else(|| shed("responses"))?;
            }
            return Ok(json_answer(text));
        }
        if let Some(run) = history::asked(path)? {
            only(&verb, &Method::GET)?;
            return history::download(
                backend,
                &api.pool,
                run,
                call::headers(&head.headers),
                dialect,
            )
            .await;
        }
        match DOCUMENTS.iter().find(|(known, _)| *known == path) {
            Some((_, Document::Moved(to))) => Ok(moved(to)),
            Some((_, document)) => {
                only(&verb, &Method::GET)?;
                Ok(match document {
                    Document::OpenApi(kind) => self.openapi(api, kind),
                    _ => json_answer(
                        settings(&self.shared.config.codec_endpoint)
                            .to_string()
                            .into(),
                    ),
                })
            }
            None => match interface {
                Some(root) => assets::serve(root, path).await,
                None => Err(Problem::not_found()),
            },
        }
    }

    async fn nexus<T>(&self, route: Route, request: Request<T>) -> Response<Bytes>
    where
        T: http_body::Body<Data = Bytes> + Send,
        T::Error: std::error::Error + Send + Sync + 'static,
    {
        let (head, body) = request.into_parts();
        // A completion proves itself by its token, and its sender would give up for good if a host name were missing from the allowlist.
        if matches!(route, Route::Handler(..))
            && let Err(problem) = self.check_guard(&head)
        {
            return write_refusal(&handler_error(UNAUTHORIZED, problem.message()));
        }
        let mut body = Some(body);
        let response = self
            .backend
            .nexus(route, head, Unread(&mut body, self.backend.resources()))
            .await;
        if let Some(unread) = body {
            let _drained = timeout(DRAIN_TIMEOUT, collect(unread, BodyLimits::default())).await;
        }
        response
    }

    fn openapi(&self, api: &Api, kind: &'static str) -> HttpResponse {
        let text = self
            .shared
            .openapi
            .get_or_init(|| document(api).to_string().into());
        let mut answer = Response::new(Either::Left(Full::new(text.clone())));
        answer
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static(kind));
        answer
    }
}

fn wants_html(headers: &HeaderMap) -> bool {
    headers
        .get(ACCEPT)
        .and_then(|value| value.to_str().ok())
        .is_some_and(|kinds| kinds.contains("text/html"))
}

fn moved(to: &'static str) -> HttpResponse {
    let mut answer = Response::new(Either::Left(Full::default()));
    *answer.status_mut() = StatusCode::PERMANENT_REDIRECT;
    answer
        .headers_mut()
        .insert(LOCATION, HeaderValue::from_static(to));
    answer
}

fn only(verb: &Method, allowed: &Method) -> Result<(), Problem> {
    if verb == allowed {
        Ok(())
    } else {
        Err(Problem::method_not_allowed(allowed.as_str()))
    }
}

/// The request of an RPC: from the body, then from the query, then from the path, which wins.
async fn request_message<T>(
    found: RouteMatch<'_>,
    query: &str,
    headers: &HeaderMap,
    body: Option<T>,
    limits: BodyLimits<'_>,
    dialect: Dialect,
) -> Result<DynamicMessage, Problem>
where
    T: http_body::Body<Data = Bytes> + Send,
    T::Error: std::error::Error + Send + Sync + 'static,
{
    let RouteMatch { route, fields } = found;
    let eager = dialect.reads_shorthand;
    let mut message = match &route.body {
        Body::None => DynamicMessage::new(route.rpc.input()),
        Body::Whole => {
            let text = read_body(headers, body, limits).await?;
            if text.is_empty() {
                DynamicMessage::new(route.rpc.input())
            } else {
                json::read(route.rpc.input(), &text, eager).map_err(Problem::invalid)?
            }
        }
        Body::Field(field) => {
            let text = read_body(headers, body, limits).await?;
            let mut message = DynamicMessage::new(route.rpc.input());
            if let (prost_reflect::Kind::Message(kind), false) = (field.kind(), text.is_empty()) {
                let value = json::read(kind, &text, eager).map_err(Problem::invalid)?;
                message.set_field(field, prost_reflect::Value::Message(value));
            }
            message
        }
    };
    if route.body != Body::Whole {
        let taken: Vec<_> = fields.iter().map(|(fields, _)| *fields).collect();
        query::set_all(&mut message, query, &taken)?;
    }
    for (fields, text) in &fields {
        query::set(&mut message, fields, text)?;
    }
    Ok(message)
}

async fn read_body<T>(
    headers: &HeaderMap,
    body: Option<T>,
    limits: BodyLimits<'_>,
) -> Result<Bytes, Problem>
where
    T: http_body::Body<Data = Bytes> + Send,
    T::Error: std::error::Error + Send + Sync + 'static,
{
    let Some(body) = body else {
        return Ok(Bytes::new());
    };
    let late = || Problem::invalid(BODY_IS_LATE).with(StatusCode::REQUEST_TIMEOUT);
    let text = timeout(BODY_TIMEOUT, collect(body, limits))
        .await
        .map_err(|_| late())??;
    let too_large = || {
        Problem::invalid(format!(
            "the request body is larger than {} bytes",
            limits.size_max
        ))
    };
    let text = text.ok_or_else(|| too_large().with(StatusCode::PAYLOAD_TOO_LARGE))?;
    if !text.is_empty() {
        expect_json(headers)?;
    }
    Ok(text)
}

/// A body that is taken when it is read.
struct Unread<'a, T>(&'a mut Option<T>, Option<&'a Resources>);

impl<T> LazyBody for Unread<'_, T>
where
    T: http_body::Body<Data = Bytes> + Send,
    T::Error: std::error::Error + Send + Sync + 'static,
{
    async fn read(self, size_max: usize) -> Result<Option<Bytes>, String> {
        let Some(body) = self.0.take() else {
            return Ok(Some(Bytes::new()));
        };
        let read = timeout(
            BODY_TIMEOUT,
            collect(
                body,
                BodyLimits {
                    size_max,
                    resources: self.1,
                },
            ),
        )
        .await;
        read.map_err(|_| BODY_IS_LATE)?
            .map_err(|problem| problem.message().to_owned())
    }
}

#[derive(Clone, Copy, Default)]
struct BodyLimits<'a> {
    size_max: usize,
    resources: Option<&'a Resources>,
}

fn shed(part: &str) -> Problem {
    mainstay_frontend::status_of(&Resources::refusal(part).into()).into()
}

/// Reads a body, and keeps it if it has at most `size_max` bytes and the node has memory for it.
async fn collect<T>(
    body: T,
    BodyLimits {
        size_max,
        resources,
    }: BodyLimits<'_>,
) -> Result<Option<Bytes>, Problem>
where
    T: http_body::Body<Data = Bytes> + Send,
    T::Error: std::error::Error + Send + Sync + 'static,
{
    let expected = body
        .size_hint()
        .upper()
        .map_or(size_max, |declared| declared.min(size_max as u64) as usize);
    let mut body = pin!(body);
    let (mut text, mut length, mut reserved) = (Vec::new(), 0, None);
    while let Some(frame) = body.as_mut().frame().await {
        let frame =
            frame.map_err(|error| Problem::invalid(format!("the request body: {error}")))?;
        let Ok(data) = frame.into_data() else {
            continue;
        };
        length += data.len();
        if reserved.is_none() && Quota::counts(length.min(size_max)) {
            reserved = resources.map(|resources| {
                resources
                    .requests
                    .try_reserve(TENANT, expected)
                    .ok_or_else(|| shed("requests"))
            });
        }
        if length <= size_max && reserved.as_ref().is_none_or(Result::is_ok) {
            text.extend_from_slice(&data);
        } else if length > BODY_SIZE_DRAINED.max(2 * size_max) {
            break;
        }
    }
    Ok(match reserved {
        _ if length > size_max => None,
        Some(reservation) => Some(reservation?.attach(text.into())),
        None => Some(text.into()),
    })
}

fn json_answer(text: Bytes) -> HttpResponse {
    let mut answer = Response::new(Either::Left(Full::new(text)));
    answer
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    answer
}
