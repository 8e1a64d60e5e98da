//! The forms of `NO_PROXY` that Go takes, and so Temporal, and that the library does not: `host:port` and `*.domain`.

/// Whether `list`, the value of `NO_PROXY`, exempts `origin` from the proxy. The origin must have its scheme and its port.
pub(crate) fn covers(list: &str, origin: &str) -> bool {
    let Some((host, port)) = origin
        .split_once("://")
        .and_then(|(_, rest)| rest.rsplit_once(':'))
    else {
        return false;
    };

    list.to_ascii_lowercase()
        .split(',')
        .map(str::trim)
        .any(|entry| {
            let name = entry.strip_suffix(&format!(":{port}")).unwrap_or(entry);
            let domain = name.trim_start_matches(['*', '.']);
            name == host || (!domain.is_empty() && host.ends_with(&format!(".{domain}")))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_takes_ports_and_wildcards() {
        let origin = "http://api.shop.example:7243";
        for list in [
            "a, API.shop.example:7243",
            "*.shop.example",
            "shop.example:7243",
            "*.example:7243",
        ] {
            assert!(covers(list, origin), "{list}");
        }
        for list in [
            "",
            "api.shop.example:80",
            "*.api.shop.example",
            "hop.example",
        ] {
            assert!(!covers(list, origin), "{list}");
        }
    }
}
