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

/// A file or a directory.
#[derive(Clone, Debug)]
pub(crate) enum Node {
    File {
        /// The content at the last sync, which is durable.
        synced: Vec<u8>,
        /// The content as the process sees it.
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
    /// The nodes by their numbers. The first is the root.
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

    /// Loses a random part of what is not durable, and prints which. What is left is durable. Returns the paths of the
    /// files that now have holes.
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

/// One power loss. It copies the nodes that can still be reached, each with what is left of it.
#[derive(Default)]
struct Loss {
    before: Vec<Node>,
    after: Vec<Node>,
    /// The new number of each copied node, by its old one. A file may have several names, and is copied only once.
    new_numbers: BTreeMap<usize, usize>,
    with_holes: Vec<String>,
}

impl Loss {
    /// Copies what the power loss leaves of a file or directory, and of all below it, from `before` to `after`. Returns
    /// its index in `after`. A file with several names is copied once.
    fn keep(&mut self, old: usize, path: &str, writeback: Writeback, random: &mut Prng) -> usize {
        if let Some(new) = self.new_numbers.get(&old) {
            return *new;
        }

        // A placeholder reserves the number, so that a directory comes before its entries and the root stays first.
        let placeholder = || Node::Directory(Vec::new());
        let new = self.after.len();
        self.new_numbers.insert(old, new);
        self.after.push(placeholder());

        self.after[new] = match std::mem::replace(&mut self.before[old], placeholder()) {
            Node::File { synced, written } if synced == written => Node::File { synced, written },
            Node::File { synced, written } => {
                self.tear_file(&synced, &written, path, writeback, random)
            }
            Node::Directory(listings) => {
                self.roll_back_directory(listings, path, writeback, random)
            }
        };
        new
    }

    /// What is left of a file with unsynced changes.
    fn tear_file(
        &mut self,
        synced: &[u8],
        written: &[u8],
        path: &str,
        writeback: Writeback,
        random: &mut Prng,
    ) -> Node {
        let (left, holes) = tear(synced, written, writeback, random);
        let synced = synced.len();
        let written = written.len();
        println!(
            "torn {path}: {} bytes left, {synced} synced, {written} written, {holes} holes",
            left.len()
        );

        if holes > 0 {
            self.with_holes.push(path.to_owned());
        }
        Node::File {
            synced: left.clone(),
            written: left,
        }
    }

    /// What is left of a directory: one of the listings that it has had since its last sync.
    fn roll_back_directory(
        &mut self,
        mut listings: Vec<Listing>,
        path: &str,
        writeback: Writeback,
        random: &mut Prng,
    ) -> Node {
        let changes = listings.len() - 1;
        let surviving = between(0, changes, random);
        if surviving < changes {
            println!(
                "undone in {path}: the last {} of {changes} changes",
                changes - surviving
            );
        }

        let mut listing = listings.swap_remove(surviving);
        for (name, node) in &mut listing {
            *node = self.keep(*node, &format!("{path}/{name}"), writeback, random);
        }
        Node::Directory(vec![listing])
    }
}

/// A random number from `low` to `high`, inclusive. At least half of the draws give one of these two.
fn between(low: usize, high: usize, random: &mut Prng) -> usize {
    match random.below(4) {
        0 => low,
        1 => high,
        _ => low + random.below((high - low + 1) as u64) as usize,
    }
}

/// What is left of a file, and how many of its sectors or pages were not written. `synced` is its content at the last
/// sync, and `written` that at the crash. The draws depend on lengths alone, since files may hold random ids.
fn tear(
    synced: &[u8],
    written: &[u8],
    writeback: Writeback,
    random: &mut Prng,
) -> (Vec<u8>, usize) {
    // A truncation has either reached the disk or not.
    if written.len() < synced.len() {
        let left = if random.below(2) == 0 {
            synced
        } else {
            written
        };
        return (left.to_vec(), 0);
    }

    let mut left = written[..between(synced.len(), written.len(), random)].to_vec();
    if random.below(2) == 0 {
        // What was overwritten in place is as before.
        left[..synced.len()].copy_from_slice(synced);
    }

    // If bytes may reach the disk in any order, up to two sectors or pages of the appended part read as zeros.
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
