//! A tree of files at the moment of a crash, and what a power loss may leave of it.
//!
//! The model promises less than ext4 and XFS do in one respect: syncing a file does not make its name durable, only
//! syncing its directory does. It promises two things that POSIX does not: a sector is written whole, and the changes
//! of one directory reach the disk in order.

use std::collections::BTreeMap;

use mainstay_base::Prng;

const SECTOR: usize = 512;
const PAGE: usize = 4096;

/// The entries of a directory: names, and the numbers of their nodes.
pub(crate) type Listing = BTreeMap<String, usize>;

#[derive(Clone, Debug)]
pub(crate) enum Node {
    File {
        synced: Vec<u8>,
        written: Vec<u8>,
    },
    /// The listing that is durable, then each later one. Never empty.
    Directory(Vec<Listing>),
}

/// In which order the unsynced bytes of a file reach the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writeback {
    /// A file may end early, at any byte.
    InOrder,
    /// Also, any of its sectors or pages may be missing. These read as before, or as zeros.
    AnyOrder,
}

/// Files and directories, each as it was synced and as it was written.
#[derive(Clone, Debug)]
pub struct Image {
    /// The first is the root.
    pub(crate) nodes: Vec<Node>,
}

impl Image {
    /// A disk that has only these directories, empty and durable.
    #[must_use]
    pub fn with_directories(names: &[&str]) -> Self {
        let root = names
            .iter()
            .map(|name| (*name).to_owned())
            .zip(1..)
            .collect();
        let listings = [root]
            .into_iter()
            .chain(names.iter().map(|_| Listing::new()));
        Self {
            nodes: listings
                .map(|listing| Node::Directory(vec![listing]))
                .collect(),
        }
    }

    /// Loses any part of what is not durable, and prints which. What is left is durable. Returns the paths of files
    /// with holes.
    pub fn lose_power(&mut self, writeback: Writeback, random: &mut Prng) -> Vec<String> {
        let mut loss = Loss {
            before: std::mem::take(&mut self.nodes),
            ..Loss::default()
        };
        loss.keep(0, ".", writeback, random);
        self.nodes = loss.after;
        loss.with_holes
    }
}

/// Copies the nodes that can still be reached.
#[derive(Default)]
struct Loss {
    before: Vec<Node>,
    after: Vec<Node>,
    /// New numbers by old ones: a file may have several names.
    kept: BTreeMap<usize, usize>,
    with_holes: Vec<String>,
}

impl Loss {
    fn keep(&mut self, old: usize, path: &str, writeback: Writeback, random: &mut Prng) -> usize {
        if let Some(new) = self.kept.get(&old) {
            return *new;
        }
        let new = self.after.len();
        self.kept.insert(old, new);
        self.after.push(Node::Directory(Vec::new()));
        self.after[new] = match std::mem::replace(
            &mut self.before[old],
            Node::Directory(Vec::new()),
        ) {
            Node::File { synced, written } if synced == written => Node::File { synced, written },
            Node::File { synced, written } => {
                let (left, holes) = tear(&synced, &written, writeback, random);
                let (synced, written) = (synced.len(), written.len());
                println!(
                    "torn {path}: {} bytes left, {synced} synced, {written} written, {holes} holes",
                    left.len()
                );
                self.with_holes.extend((holes > 0).then(|| path.to_owned()));
                Node::File {
                    synced: left.clone(),
                    written: left,
                }
            }
            Node::Directory(mut listings) => {
                let changes = listings.len() - 1;
                let kept = between(0, changes, random);
                if kept < changes {
                    println!(
                        "undone in {path}: the last {} of {changes} changes",
                        changes - kept
                    );
                }
                let mut listing = listings.swap_remove(kept);
                for (name, node) in &mut listing {
                    *node = self.keep(*node, &format!("{path}/{name}"), writeback, random);
                }
                Node::Directory(vec![listing])
            }
        };
        new
    }
}

/// A number from `low` to `high`, often one of these two.
fn between(low: usize, high: usize, random: &mut Prng) -> usize {
    match random.below(4) {
        0 => low,
        1 => high,
        _ => low + random.below((high - low + 1) as u64) as usize,
    }
}

/// What is left of a file, and how many of its sectors or pages were not written. The draws depend on lengths alone,
/// since files may hold random ids.
fn tear(
    synced: &[u8],
    written: &[u8],
    writeback: Writeback,
    random: &mut Prng,
) -> (Vec<u8>, usize) {
    if written.len() < synced.len() {
        return (
            if random.below(2) == 0 {
                synced
            } else {
                written
            }
            .to_vec(),
            0,
        );
    }
    let mut left = written[..between(synced.len(), written.len(), random)].to_vec();
    if random.below(2) == 0 {
        // What was overwritten in place is as before.
        left[..synced.len()].copy_from_slice(synced);
    }
    let mut holes = 0;
    if writeback == Writeback::AnyOrder && left.len() > synced.len() {
        let unit = if random.below(2) == 0 { SECTOR } else { PAGE };
        holes = random.below(3) as usize;
        for _ in 0..holes {
            let start = between(synced.len(), left.len() - 1, random) / unit * unit;
            let end = left.len().min(start + unit);
            left[start.max(synced.len())..end].fill(0);
        }
    }
    (left, holes)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn synced_bytes_stay_and_only_any_order_leaves_holes() {
        let (synced, written) = (vec![1; 700], vec![1; 9000]);
        for writeback in [Writeback::InOrder, Writeback::AnyOrder] {
            let left: Vec<_> = (0..200)
                .map(|seed| tear(&synced, &written, writeback, &mut Prng::new(seed)).0)
                .collect();
            assert!(left.iter().all(|left| left.starts_with(&synced)));
            assert!(left.contains(&synced) && left.contains(&written));
            assert_eq!(
                left.iter().any(|left| left.contains(&0)),
                writeback == Writeback::AnyOrder
            );
        }
    }

    #[test]
    fn a_directory_is_as_after_one_of_its_changes() {
        let named = |name: &str| Listing::from([(name.to_owned(), 1)]);
        let file = Node::File {
            synced: vec![1],
            written: vec![1],
        };
        let image = Image {
            nodes: vec![
                Node::Directory(vec![Listing::new(), named("new"), named("final")]),
                file,
            ],
        };
        let left = |seed| {
            let mut image = image.clone();
            image.lose_power(Writeback::InOrder, &mut Prng::new(seed));
            let Node::Directory(listings) = &image.nodes[0] else {
                panic!("the root is a file")
            };
            listings.clone()
        };
        let found: BTreeSet<_> = (0..50).map(left).collect();
        assert_eq!(
            found,
            BTreeSet::from([
                vec![Listing::new()],
                vec![named("new")],
                vec![named("final")]
            ])
        );
    }
}
