//! The identity in a verified X.509 certificate. The code that creates one must have checked the chain and the validity
//! period.

use std::net::IpAddr;

use crate::Timestamp;

/// The subject of a verified certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Certificate {
    /// The subject's common name.
    pub common_name: String,
    /// The subject's organisations.
    pub organisations: Vec<String>,
    /// Its URIs, such as `spiffe://prod/ns/billing/sa/worker`.
    pub uris: Vec<String>,
    /// Its DNS names.
    pub dns_names: Vec<String>,
    /// Its IP addresses.
    pub addresses: Vec<String>,
    /// When it expires.
    pub not_after: Timestamp,
    /// SHA-256 of its public key.
    pub fingerprint: [u8; 32],
}

/// What the URI of a node's certificate begins with; the node's name follows.
const NODE: &str = "mainstay:node:";

/// The URI by which a certificate names a node.
#[must_use]
pub fn uri_of_node(name: &str) -> String {
    format!("{NODE}{name}")
}

impl Certificate {
    /// The names of the nodes that this certificate is for, if it says so by URI.
    pub fn nodes(&self) -> impl Iterator<Item = &str> {
        self.uris.iter().filter_map(|uri| uri.strip_prefix(NODE))
    }

    /// Whether the holder is a node: by its URI, or, if it has none, by the host at which the cluster knows the node.
    #[must_use]
    pub fn is_of_node(&self, name: &str, host: &str) -> bool {
        if self.nodes().next().is_some() {
            return self.nodes().any(|node| node == name);
        }
        self.names_host(host)
    }

    /// Whether it is for a host, as TLS clients judge it (RFC 9525): a wildcard stands for the whole first label of a
    /// name, and never for a part of an IP address.
    #[must_use]
    pub fn names_host(&self, host: &str) -> bool {
        let host = host.trim_matches(['[', ']']);
        let is_listed = self
            .dns_names
            .iter()
            .any(|dns| dns.eq_ignore_ascii_case(host));
        if is_listed {
            return true;
        }

        if let Ok(address) = host.parse::<IpAddr>() {
            return self
                .addresses
                .iter()
                .any(|known| known.parse() == Ok(address));
        }

        // A wildcard needs at least two labels after it, so `*.com` matches nothing.
        let Some((label, parent)) = host.split_once('.') else {
            return false;
        };
        let mut wildcards = self
            .dns_names
            .iter()
            .filter_map(|dns| dns.strip_prefix("*."));
        !label.is_empty()
            && parent.contains('.')
            && wildcards.any(|domain| domain.eq_ignore_ascii_case(parent))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_uri_takes_precedence_over_host_name() {
        let named = Certificate {
            uris: vec![uri_of_node("a")],
            dns_names: vec!["b.example".into()],
            ..Certificate::default()
        };
        assert!(named.is_of_node("a", "elsewhere"));
        assert!(
            !named.is_of_node("b", "b.example"),
            "a certificate of node a is of no other, whatever host it names"
        );
        let plain = Certificate {
            dns_names: vec!["b.example".into()],
            addresses: vec!["::1".into()],
            ..Certificate::default()
        };
        assert!(plain.is_of_node("b", "B.example") && plain.is_of_node("b", "[::1]"));
        assert!(!plain.is_of_node("b", "c.example"));
    }

    #[test]
    fn a_wildcard_stands_for_one_label() {
        let names = ["*.nodes.example", "*.org", "*.0.0.1", "n*.example.net"];
        let wild = Certificate {
            dns_names: names.map(String::from).into(),
            ..Certificate::default()
        };
        assert!(wild.is_of_node("a", "a.nodes.example") && wild.is_of_node("b", "B.Nodes.Example"));
        for host in [
            "nodes.example",
            ".nodes.example",
            "x.a.nodes.example",
            "a.org",
            "127.0.0.1",
            "n1.example.net",
        ] {
            assert!(!wild.is_of_node("a", host), "{host}");
        }
        let named = Certificate {
            uris: vec![uri_of_node("a")],
            ..wild
        };
        assert!(!named.is_of_node("b", "b.nodes.example"), "the URI decides");
    }
}
