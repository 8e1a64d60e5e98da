//! Maps an HTTP method and a path to an RPC.
//!
//! The table is `routes.txt`, one binding a line. It is made from the `google.api.http` annotations of Temporal's proto files, which
//! the descriptors that this workspace builds with do not carry; a test compares the two.

use std::collections::BTreeMap;

use http::Method;
use percent_encoding::percent_decode_str;
use prost_reflect::{DescriptorPool, FieldDescriptor, MethodDescriptor};

use crate::problem::Problem;
use crate::query::resolve;

/// The bindings, and how to make them again.
pub(crate) const TABLE: &str = include_str!("routes.txt");

/// Bindings of calls that Temporal does not have.
const MAINSTAY_BINDINGS: [&str; 3] = [
    "GET /api/v1/namespaces/{namespace}/task-queue-limits AdminService.ListTaskQueueLimits",
    "GET /api/v1/namespaces/{namespace}/task-queues/{task_queue}/limits AdminService.GetTaskQueueLimits",
    "POST /api/v1/namespaces/{namespace}/task-queues/{task_queue}/limits AdminService.SetTaskQueueLimits *",
];

/// The lines of the table, followed by Mainstay's own bindings.
pub(crate) fn bindings() -> impl Iterator<Item = &'static str> {
    TABLE
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .chain(MAINSTAY_BINDINGS)
}

/// All routes of a server.
#[derive(Debug)]
pub(crate) struct Routes {
    routes: Vec<Route>,
    /// Indices into `routes`, by number of path segments. Each list is in the order in which its routes are tried.
    by_length: BTreeMap<usize, Vec<usize>>,
}

/// One binding of an RPC.
#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) verb: Method,
    /// The path template, as the table has it.
    pub(crate) path: &'static str,
    segments: Vec<Segment>,
    pub(crate) rpc: MethodDescriptor,
    pub(crate) body: Body,
}

/// Which part of the RPC's request the HTTP body holds.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Body {
    /// None: the body is ignored, and the query sets the fields that the path does not.
    None,
    /// The whole request, except the fields that the path sets.
    Whole,
    /// One field; the query sets the others.
    Field(FieldDescriptor),
}

/// One segment of a path template.
#[derive(Debug, PartialEq, Eq)]
enum Segment {
    Literal(&'static str),
    /// The fields from the request down to the one that the segment sets.
    Field(Vec<FieldDescriptor>),
}

/// A route, and the texts of the fields that its path sets.
#[derive(Debug)]
pub(crate) struct RouteMatch<'a> {
    pub(crate) route: &'a Route,
    pub(crate) fields: Vec<(&'a [FieldDescriptor], String)>,
}

impl Routes {
    /// The routes of the table.
    ///
    /// # Errors
    /// If a line does not fit the descriptors.
    pub(crate) fn new(pool: &DescriptorPool) -> Result<Self, String> {
        let routes: Vec<Route> = bindings()
            .map(|line| Route::new(pool, line).ok_or_else(|| format!("routes.txt: {line}")))
            .collect::<Result<_, _>>()?;

        let mut by_length: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for (index, route) in routes.iter().enumerate() {
            by_length
                .entry(route.segments.len())
                .or_default()
                .push(index);
        }

        // A literal segment takes precedence over a field at the same position.
        for list in by_length.values_mut() {
            list.sort_by_key(|index| {
                routes[*index]
                    .segments
                    .iter()
                    .map(|segment| matches!(segment, Segment::Field(_)))
                    .collect::<Vec<_>>()
            });
        }

        Ok(Self { routes, by_length })
    }

    pub(crate) fn all(&self) -> &[Route] {
        &self.routes
    }

    /// The route of a request; none if no route has the path.
    ///
    /// # Errors
    /// If routes have the path for other methods only, or a segment is not UTF-8.
    pub(crate) fn find(
        &self,
        verb: &Method,
        path: &str,
    ) -> Result<Option<RouteMatch<'_>>, Problem> {
        let segments: Vec<&str> = path.strip_prefix('/').unwrap_or(path).split('/').collect();
        let candidates = self
            .by_length
            .get(&segments.len())
            .into_iter()
            .flatten()
            .map(|index| &self.routes[*index]);

        let mut other_verbs = Vec::new();
        for route in candidates.filter(|route| route.matches(&segments)) {
            if route.verb == *verb {
                return route.bind(&segments).map(Some);
            }
            other_verbs.push(route.verb.as_str());
        }

        if other_verbs.is_empty() {
            return Ok(None);
        }
        other_verbs.sort_unstable();
        other_verbs.dedup();
        Err(Problem::method_not_allowed(&other_verbs.join(", ")))
    }
}

impl Route {
    /// Parses a line of the table: a method, a path, an RPC, and the body if there is one.
    fn new(pool: &DescriptorPool, line: &'static str) -> Option<Self> {
        let mut words = line.split_whitespace();
        let verb = words.next()?;
        let path = words.next()?;
        let rpc = words.next()?;
        let body = words.next();

        let (service, method) = rpc.split_once('.')?;
        let package = match service {
            "AdminService" => format!("mainstay.admin.v1.{service}"),
            _ => format!("temporal.api.{}.v1.{service}", service.to_ascii_lowercase()),
        };
        let service = pool.get_service_by_name(&package)?;
        let rpc = service
            .methods()
            .find(|candidate| candidate.name() == method)?;

        let request = rpc.input();
        let segment = |text: &'static str| match text
            .strip_prefix('{')
            .and_then(|text| text.strip_suffix('}'))
        {
            Some(name) => resolve(&request, name).map(Segment::Field),
            None => Some(Segment::Literal(text)),
        };
        let segments = path
            .strip_prefix('/')?
            .split('/')
            .map(segment)
            .collect::<Option<_>>()?;

        let body = match body {
            None => Body::None,
            Some("*") => Body::Whole,
            Some(name) => Body::Field(request.get_field_by_name(name)?),
        };

        Some(Self {
            verb: verb.parse().ok()?,
            path,
            segments,
            rpc,
            body,
        })
    }

    /// The fields that the path sets.
    pub(crate) fn fields(&self) -> impl Iterator<Item = &[FieldDescriptor]> {
        self.segments.iter().filter_map(|segment| match segment {
            Segment::Field(fields) => Some(fields.as_slice()),
            Segment::Literal(_) => None,
        })
    }

    /// Whether the literals of the template equal those of a path with as many segments.
    fn matches(&self, segments: &[&str]) -> bool {
        let fits = |(template, segment): (&Segment, &&str)| match template {
            Segment::Literal(text) => percent_decode_str(segment).eq(text.bytes()),
            Segment::Field(_) => true,
        };
        self.segments.iter().zip(segments).all(fits)
    }

    /// Pairs each field of the template with its segment of a matching path.
    fn bind(&self, segments: &[&str]) -> Result<RouteMatch<'_>, Problem> {
        let mut fields = Vec::new();
        for (template, segment) in self.segments.iter().zip(segments) {
            if let Segment::Field(field) = template {
                fields.push((field.as_slice(), unescape(segment)?));
            }
        }
        Ok(RouteMatch {
            route: self,
            fields,
        })
    }
}

/// A path without empty segments and `.`, as a base URL with a slash at its end leaves them.
///
/// A slash at the path's own end stays. Without it, `workflows/a/` with a missing action would start the workflow.
pub(crate) fn cleaned(path: &str) -> String {
    let segments = path
        .split('/')
        .filter(|segment| !matches!(*segment, "" | "."));
    let mut cleaned: String = segments.flat_map(|segment| ["/", segment]).collect();

    if path.ends_with('/') {
        cleaned.push('/');
    }
    cleaned
}

/// Percent-decodes one segment of a path. An escaped slash is part of the text.
pub(crate) fn unescape(segment: &str) -> Result<String, Problem> {
    let text = percent_decode_str(segment).decode_utf8();
    Ok(text
        .map_err(|_| Problem::invalid(format!("{segment} is not UTF-8")))?
        .into_owned())
}

#[cfg(test)]
mod tests;
