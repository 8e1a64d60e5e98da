//! Checks that a certificate belongs to the node that shows it, and remembers the keys that each node has used.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use mainstay_base::Certificate;
use mainstay_base::sync::lock;

/// How many keys are remembered of each node.
const KEYS_MAX: usize = 8;

/// What is known of the nodes that certificates name.
#[derive(Default)]
pub(crate) struct Names {
    /// The name and the host of each node.
    known: Mutex<BTreeMap<u64, (String, String)>>,
    /// Fingerprints of the keys that each node used, the last ones.
    used: Mutex<BTreeMap<u64, VecDeque<[u8; 32]>>>,
    /// Fingerprints of the keys that no node may use any more.
    refused: Mutex<BTreeSet<[u8; 32]>>,
    changes: AtomicU64,
}

impl Names {
    /// Records the name and the address that a node's certificate must fit.
    pub fn set(&self, node: u64, name: &str, address: &str) {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let identity = (name.to_owned(), host.to_owned());

        let before = lock(&self.known).insert(node, identity.clone());
        if before != Some(identity) {
            self.changes.fetch_add(1, Ordering::Release);
        }
    }

    /// Replaces the set of refused keys.
    pub fn refuse(&self, keys: BTreeSet<[u8; 32]>) {
        let before = std::mem::replace(&mut *lock(&self.refused), keys.clone());
        if before != keys {
            self.changes.fetch_add(1, Ordering::Release);
        }
    }

    /// Grows whenever an answer of [`Names::check`] may change.
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    /// Checks that a node may use a certificate, and records its key. A node that is not known yet may use any that the nodes' CA has
    /// signed: it can only be a new one, since ids are random. An error says what the operator must do.
    pub fn check(&self, node: u64, certificate: &Certificate) -> Result<(), String> {
        let known = lock(&self.known).get(&node).cloned();
        if lock(&self.refused).contains(&certificate.fingerprint) {
            let name = known.map_or_else(|| holder_of(certificate), |(name, _)| name);
            return Err(format!(
                "the certificate of node {name} is that of a node that was removed from the cluster; to join the machine as a new node, give it \
                 an empty data directory and another certificate: mainstay certs create-node {name} --renew --host HOST. Its old directory \
                 has only stale copies of what the cluster holds"
            ));
        }

        match known {
            Some((name, host)) if !certificate.is_of_node(&name, &host) => {
                Err(wrong_holder(certificate, &name, &host))
            }
            _ => {
                self.note_use(node, certificate.fingerprint);

                // After a renewal, others may hold this key without having shown it yet. It must count as shared, or
                // removing this node would revoke it for all.
                for other in self.covered_by(certificate) {
                    self.note_use(other, certificate.fingerprint);
                }
                Ok(())
            }
        }
    }

    /// Whether a node that is known by its id uses a key that was refused meanwhile.
    pub fn is_leaving(&self, node: u64, certificate: &Certificate) -> bool {
        lock(&self.known).contains_key(&node)
            && lock(&self.refused).contains(&certificate.fingerprint)
    }

    /// The known nodes for which a certificate is valid.
    fn covered_by(&self, certificate: &Certificate) -> Vec<u64> {
        let known = lock(&self.known);
        known
            .iter()
            .filter(|(_, (name, host))| certificate.is_of_node(name, host))
            .map(|(node, _)| *node)
            .collect()
    }

    fn note_use(&self, node: u64, key: [u8; 32]) {
        let mut used = lock(&self.used);
        let keys = used.entry(node).or_default();

        if !keys.contains(&key) {
            keys.push_back(key);
            // A certificate is renewed once a year, and good for as long.
            if keys.len() > KEYS_MAX {
                keys.pop_front();
            }
        }
    }

    /// The keys that a node has used since this process started, the newest last.
    pub fn used(&self, node: u64) -> Vec<[u8; 32]> {
        lock(&self.used)
            .get(&node)
            .into_iter()
            .flatten()
            .copied()
            .collect()
    }
}

/// The reason for refusing a node that shows another node's certificate.
#[must_use]
pub fn wrong_holder(certificate: &Certificate, name: &str, host: &str) -> String {
    format!(
        "node {name} at {host} shows a certificate of {}; start it with its own: mainstay certs create-node {name} --host {host}",
        holder_of(certificate)
    )
}

/// Names the holder of a certificate for an operator: by its nodes, else by its hosts, else by its common name.
fn holder_of(certificate: &Certificate) -> String {
    let nodes: Vec<&str> = certificate.nodes().collect();
    let hosts = || {
        certificate
            .dns_names
            .iter()
            .chain(&certificate.addresses)
            .map(String::as_str)
    };

    match (nodes.is_empty(), hosts().next()) {
        (false, _) => nodes.join(" and "),
        (true, Some(_)) => hosts().collect::<Vec<_>>().join(", "),
        (true, None) => format!(
            "{:?}, which names no node and no host",
            certificate.common_name
        ),
    }
}

#[cfg(test)]
mod tests {
    use mainstay_base::certificate::uri_of_node;

    use super::*;

    fn of(name: &str) -> Certificate {
        Certificate {
            uris: vec![uri_of_node(name)],
            fingerprint: [name.len() as u8; 32],
            ..Certificate::default()
        }
    }

    #[test]
    fn a_node_uses_its_own_certificate_until_it_is_removed() {
        let names = Names::default();
        assert_eq!(names.check(1, &of("a")), Ok(()), "nobody knows it yet");
        names.set(1, "a", "a.example:7333");
        assert_eq!(names.check(1, &of("a")), Ok(()));
        assert_eq!(names.used(1), [[1; 32]]);
        let by_host = Certificate {
            dns_names: vec!["a.example".into()],
            ..Certificate::default()
        };
        assert_eq!(names.check(1, &by_host), Ok(()));
        let refused = names.check(1, &of("bb")).expect_err("is another's");
        assert!(
            refused.contains("node a at a.example shows a certificate of bb"),
            "{refused}"
        );
        let changes = names.changes();
        names.set(1, "a", "a.example:7333");
        assert_eq!(names.changes(), changes, "nothing is new");
        names.refuse(BTreeSet::from([[1; 32]]));
        assert!(
            names.changes() > changes
                && names
                    .check(1, &of("a"))
                    .is_err_and(|reason| reason.contains("removed"))
        );
        assert!(names.check(9, &of("z")).is_err(), "under no id");
    }
}
