//! The SDK that a call's headers name, and the releases of SDKs that need special treatment.

use mainstay_node::service::Sdk;
use tonic::metadata::MetadataMap;

/// How many characters of an SDK's name and version are kept.
const SDK_TEXT_MAX: usize = 100;

/// If these releases are told that the server ends the polls of a worker that shuts down, they wait for that before they
/// announce the shutdown. So the worker would stop only when its polls time out, a minute later. Later releases announce
/// it first.
const WAIT_FOR_THEIR_POLLS: [(&str, &[&str]); 3] = [
    ("temporal-dotnet", &["1.12.0", "1.13.0"]),
    ("temporal-python", &["1.24.0", "1.25.0", "1.26.0"]),
    ("temporal-typescript", &["1.16.0", "1.16.1"]),
];

/// Whether a call's client may be told that the server ends the polls of workers that shut down.
pub(super) fn may_leave_polls(headers: &MetadataMap) -> bool {
    let client = header(headers, "client-name");
    let version = header(headers, "client-version");
    !WAIT_FOR_THEIR_POLLS
        .iter()
        .any(|(name, versions)| *name == client && versions.contains(&version))
}

/// The SDK that the headers of a call name. Long names are cut, since an activity stores them.
pub(super) fn sdk(headers: &MetadataMap) -> Sdk {
    let text = |name| header(headers, name).chars().take(SDK_TEXT_MAX).collect();
    Sdk {
        name: text("client-name"),
        version: text("client-version"),
    }
}

/// The value of a header. It is empty if the header is missing or not ASCII.
fn header<'a>(headers: &'a MetadataMap, name: &str) -> &'a str {
    headers
        .get(name)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_releases_that_would_hang_are_not_told() {
        let told = |name: &'static str, version: &'static str| {
            let mut headers = MetadataMap::new();
            headers.insert("client-name", name.parse().expect("ascii"));
            headers.insert("client-version", version.parse().expect("ascii"));
            may_leave_polls(&headers)
        };
        assert!(may_leave_polls(&MetadataMap::new()));
        assert!(!told("temporal-python", "1.25.0") && !told("temporal-typescript", "1.16.1"));
        assert!(told("temporal-python", "1.27.0") && told("temporal-go", "1.25.0"));
    }
}
