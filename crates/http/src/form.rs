//! Forms that stand for a query. Like grpc-gateway, the API takes a POST of a form for a GET, so that clients can send
//! parameters that are too long for a URL.

use http::Method;
use http::header::CONTENT_TYPE;
use http::request::Parts;

use crate::routes::{Body, RouteMatch, Routes};

const MEDIA_TYPE: &str = "application/x-www-form-urlencoded";
const METHOD_OVERRIDE: &str = "x-http-method-override";

/// Whether the request is a POST whose body is declared as a form.
pub(crate) fn is_posted(head: &Parts) -> bool {
    let media_type = head
        .headers
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok()?.split(';').next());

    head.method == Method::POST
        && media_type.is_some_and(|name| name.trim().eq_ignore_ascii_case(MEDIA_TYPE))
}

/// The route for which a posted form holds the query: that of the method in `X-HTTP-Method-Override`, or else that of
/// GET if the path has none for POST. A route that takes a body is never chosen, since it needs JSON.
pub(crate) fn route<'a>(routes: &'a Routes, head: &Parts) -> Option<RouteMatch<'a>> {
    if !is_posted(head) {
        return None;
    }
    let find = |verb: &Method| routes.find(verb, head.uri.path()).ok().flatten();

    let matched = match head.headers.get(METHOD_OVERRIDE) {
        Some(name) => find(&Method::from_bytes(&name.as_bytes().to_ascii_uppercase()).ok()?),
        None => find(&Method::POST).or_else(|| find(&Method::GET)),
    };
    matched.filter(|matched| matched.route.body == Body::None)
}

/// Whether a posted form asks to be taken for another method than POST.
pub(crate) fn names_other_method(head: &Parts) -> bool {
    let named = head.headers.get(METHOD_OVERRIDE);
    is_posted(head) && named.is_some_and(|name| !name.as_bytes().eq_ignore_ascii_case(b"POST"))
}
