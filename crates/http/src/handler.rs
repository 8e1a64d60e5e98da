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
use crate::{BODY_SIZE_MAX, Config, Dialect, form, json, query, routes};

/// How much of a body that is too large is still read: many clients do not read the answer before they have sent everything.
const BODY_SIZE_DRAINED: usize = 4 * BODY_SIZE_MAX;

/// The tenant of the memory quotas: all callers of this port have one share.
const TENANT: &str = "/http";

/// A client that has not sent its body in this time is refused.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
const BODY_IS_LATE: &str = "timed out reading the request body";

/// How long the body of a refused request is read and dropped, for the same clients.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A resource that is served beside the RPCs.
enum Document {
    /// The settings for Temporal's web interface.
    Settings,
    /// The description of all routes, as this content type.
    OpenApi(&'static str),
    /// A redirect to this path.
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

/// The API's protobuf descriptors, and the routes that refer to them.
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
                let uri = request.uri();
                let dialect = Dialect::of(
                    uri.path(),
                    uri.query().unwrap_or_default(),
                    request.headers(),
                );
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

    /// Dispatches a request that is not for Nexus: to an RPC, a history download, a document, or the web interface's files.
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
        // The guard refuses unknown host names (DNS rebinding) and cross-site writes (CSRF).
        self.check_guard(&head)?;

        // This backend adds the HTTP client's address, certificate and identity to each call.
        let backend = OnBehalf::new(self.backend.clone(), &head.extensions);
        let path = head.uri.path();
        let verb = if head.method == Method::HEAD {
            Method::GET
        } else {
            head.method.clone()
        };

        let ui_root = self
            .shared
            .config
            .ui_assets
            .as_ref()
            .filter(|_| verb == Method::GET && !path.starts_with("/api/"));
        // Some pages of the interface have the same paths as RPCs. Only a browser that navigates to one asks for HTML.
        if let Some(root) = ui_root.filter(|_| wants_html(&head.headers)) {
            return assets::serve(root, path).await;
        }

        let matched = match form::route(&api.routes, &head) {
            Some(matched) => Some(matched),
            None => {
                let matched = api.routes.find(&verb, path)?;
                // A client that asked for a GET must not terminate a workflow by the path's route for POST.
                if matched.is_some() && form::names_other_method(&head) {
                    return Err(Problem::method_not_allowed(Method::POST.as_str()));
                }
                matched
            }
        };
        if let Some(matched) = matched {
            return self
                .answer_rpc(&backend, matched, &head, body, dialect)
                .await;
        }

        if let Some(run) = history::requested_run(path)? {
            require_method(&verb, &Method::GET)?;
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
            // Besides the RPCs there are a few documents: the OpenAPI description, the web interface's settings, and
            // redirects.
            Some((_, Document::Moved(to))) => Ok(moved(HeaderValue::from_static(to))),
            Some((_, document)) => {
                require_method(&verb, &Method::GET)?;
                Ok(match document {
                    Document::OpenApi(kind) => self.openapi(api, kind),
                    _ => json_answer(
                        settings(&self.shared.config.codec_endpoint)
                            .to_string()
                            .into(),
                    ),
                })
            }
            None => match ui_root {
                Some(root) => assets::serve(root, path).await,
                None => redirect_to_clean_path(api, &verb, &head).ok_or_else(Problem::not_found),
            },
        }
    }

    /// Transcodes a request into a call of the matched RPC, and its response into JSON.
    async fn answer_rpc<T>(
        &self,
        backend: &OnBehalf<B>,
        matched: RouteMatch<'_>,
        head: &Parts,
        body: T,
        dialect: Dialect,
    ) -> Result<HttpResponse, Problem>
    where
        T: http_body::Body<Data = Bytes> + Send,
        T::Error: std::error::Error + Send + Sync + 'static,
    {
        let rpc = matched.route.rpc.clone();
        let is_read = matched.route.verb == Method::GET;
        let limits = BodyLimits {
            size_max: self.backend.body_size_max(),
            resources: self.backend.resources(),
        };

        // The body is read only once the services have authenticated the caller. If they refuse, it is drained.
        let mut body = Some(body);
        let message = async { request_message(matched, head, body.take(), limits, dialect).await };
        let answer = call::call_lazily(backend, &rpc, message, call::headers(&head.headers)).await;
        if let Some(unread) = body {
            drain(unread).await;
        }

        let answer = DynamicMessage::decode(rpc.output(), answer?)
            .map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
        let mut text = Bytes::from(json::write(&answer, dialect));

        // Only the answer to a read may be shed for lack of memory, since a write has taken effect by now.
        if let Some(resources) = limits.resources {
            text = resources
                .responses
                .count(TENANT, text, is_read)
                .ok_or_else(|| shed("responses"))?;
        }
        Ok(json_answer(text))
    }

    /// Passes a request on a Nexus route to the frontend, which reads the body when it needs it.
    async fn nexus<T>(&self, route: Route, request: Request<T>) -> Response<Bytes>
    where
        T: http_body::Body<Data = Bytes> + Send,
        T::Error: std::error::Error + Send + Sync + 'static,
    {
        let (head, body) = request.into_parts();

        // Completions skip the guard against DNS rebinding and CSRF. Their token authenticates them, and their sender
        // would give up for good if a host name were missing from the allowlist.
        if matches!(route, Route::Handler(..))
            && let Err(problem) = self.check_guard(&head)
        {
            return write_refusal(&handler_error(UNAUTHORIZED, problem.message()));
        }

        let mut body = Some(body);
        let lazy_body = UnreadBody {
            body: &mut body,
            resources: self.backend.resources(),
        };
        let response = self.backend.nexus(route, head, lazy_body).await;

        if let Some(unread) = body {
            drain(unread).await;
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

/// Redirects a path such as `//namespaces` to the route that it means, as Temporal does. It is not served under that
/// spelling, since a proxy in front may restrict access by path.
fn redirect_to_clean_path(api: &Api, verb: &Method, head: &Parts) -> Option<HttpResponse> {
    let mut location = routes::cleaned(head.uri.path());
    api.routes.find(verb, &location).ok()??;

    if let Some(query) = head.uri.query() {
        location.extend(["?", query]);
    }
    HeaderValue::from_bytes(location.as_bytes()).ok().map(moved)
}

fn moved(to: HeaderValue) -> HttpResponse {
    let mut answer = Response::new(Either::Left(Full::default()));
    *answer.status_mut() = StatusCode::PERMANENT_REDIRECT;
    answer.headers_mut().insert(LOCATION, to);
    answer
}

fn require_method(verb: &Method, allowed: &Method) -> Result<(), Problem> {
    if verb == allowed {
        Ok(())
    } else {
        Err(Problem::method_not_allowed(allowed.as_str()))
    }
}

/// Builds the request of an RPC from the body, then the query, then the path. A later source overrides an earlier one.
/// The query is ignored if the body is the whole request. A posted form is a further part of the query.
async fn request_message<T>(
    matched: RouteMatch<'_>,
    head: &Parts,
    body: Option<T>,
    limits: BodyLimits<'_>,
    dialect: Dialect,
) -> Result<DynamicMessage, Problem>
where
    T: http_body::Body<Data = Bytes> + Send,
    T::Error: std::error::Error + Send + Sync + 'static,
{
    let RouteMatch { route, fields } = matched;
    let mut form = Bytes::new();

    let mut message = match &route.body {
        Body::None => {
            if form::is_posted(head) {
                form = read_body(body, limits).await?;
            }
            DynamicMessage::new(route.rpc.input())
        }
        Body::Whole => {
            let text = read_json(&head.headers, body, limits).await?;
            if text.is_empty() {
                DynamicMessage::new(route.rpc.input())
            } else {
                json::read(route.rpc.input(), &text, dialect.reading).map_err(Problem::invalid)?
            }
        }
        Body::Field(field) => {
            let text = read_json(&head.headers, body, limits).await?;
            let mut message = DynamicMessage::new(route.rpc.input());
            if let (prost_reflect::Kind::Message(kind), false) = (field.kind(), text.is_empty()) {
                let value = json::read(kind, &text, dialect.reading).map_err(Problem::invalid)?;
                message.set_field(field, prost_reflect::Value::Message(value));
            }
            message
        }
    };

    if route.body != Body::Whole {
        let path_fields: Vec<_> = fields.iter().map(|(fields, _)| *fields).collect();
        let query = head.uri.query().unwrap_or_default();
        let parameters =
            form_urlencoded::parse(query.as_bytes()).chain(form_urlencoded::parse(&form));
        query::set_all(&mut message, parameters, &path_fields)?;
    }
    for (fields, text) in &fields {
        query::set(&mut message, fields, text)?;
    }
    Ok(message)
}

/// Reads a body that must be declared as JSON. One that has only whitespace counts as empty.
async fn read_json<T>(
    headers: &HeaderMap,
    body: Option<T>,
    limits: BodyLimits<'_>,
) -> Result<Bytes, Problem>
where
    T: http_body::Body<Data = Bytes> + Send,
    T::Error: std::error::Error + Send + Sync + 'static,
{
    let text = read_body(body, limits).await?;
    if text.trim_ascii().is_empty() {
        return Ok(Bytes::new());
    }

    expect_json(headers)?;
    Ok(text)
}

/// Reads a body within `BODY_TIMEOUT` and the limits. A body that is `None` counts as empty.
async fn read_body<T>(body: Option<T>, limits: BodyLimits<'_>) -> Result<Bytes, Problem>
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
    text.ok_or_else(|| too_large().with(StatusCode::PAYLOAD_TOO_LARGE))
}

/// A request body that the frontend may read. If it does not, the body stays with the handler, to be drained.
struct UnreadBody<'a, T> {
    body: &'a mut Option<T>,
    resources: Option<&'a Resources>,
}

impl<T> LazyBody for UnreadBody<'_, T>
where
    T: http_body::Body<Data = Bytes> + Send,
    T::Error: std::error::Error + Send + Sync + 'static,
{
    async fn read(self, size_max: usize) -> Result<Option<Bytes>, String> {
        let Some(body) = self.body.take() else {
            return Ok(Some(Bytes::new()));
        };

        let limits = BodyLimits {
            size_max,
            resources: self.resources,
        };
        let read = timeout(BODY_TIMEOUT, collect(body, limits)).await;
        read.map_err(|_| BODY_IS_LATE)?
            .map_err(|problem| problem.message().to_owned())
    }
}

/// The limits on reading a body. With the default ones, nothing of it is kept.
#[derive(Clone, Copy, Default)]
struct BodyLimits<'a> {
    size_max: usize,
    /// The memory quotas against which a large body is counted.
    resources: Option<&'a Resources>,
}

/// The refusal of a request for which the memory quota `part` has no room.
fn shed(part: &str) -> Problem {
    mainstay_frontend::status_of(&Resources::refusal(part).into()).into()
}

/// Reads and discards the body of a refused request, since many clients read the answer only after they have sent it all.
async fn drain<T>(body: T)
where
    T: http_body::Body<Data = Bytes> + Send,
    T::Error: std::error::Error + Send + Sync + 'static,
{
    let _drained = timeout(DRAIN_TIMEOUT, collect(body, BodyLimits::default())).await;
}

/// Reads a body. `None` if it has more than `size_max` bytes, and an error if the node has no memory for it.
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
    let mut text = Vec::new();
    let mut length = 0;
    let mut reserved = None;

    while let Some(frame) = body.as_mut().frame().await {
        let frame =
            frame.map_err(|error| Problem::invalid(format!("the request body: {error}")))?;
        let Ok(data) = frame.into_data() else {
            continue;
        };
        length += data.len();

        // Small bodies are not counted. Once this one is large enough, reserve its whole expected size.
        if reserved.is_none() && Quota::counts(length.min(size_max)) {
            reserved = resources.map(|resources| {
                resources
                    .requests
                    .try_reserve(TENANT, expected)
                    .ok_or_else(|| shed("requests"))
            });
        }

        // A body that will be refused is still read up to a point, so that its client gets to see the answer.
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
