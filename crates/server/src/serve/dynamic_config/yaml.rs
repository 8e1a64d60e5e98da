//! A YAML document as a tree whose nodes know their lines. Scalars stay text: each setting reads its own type.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use saphyr_parser::{Event, Parser, ScalarStyle};

use crate::serve::settings_file::Mistake;

/// Temporal's settings nest five levels deep. The bound keeps the recursion of dropping a tree short.
const DEPTH_MAX: usize = 64;
/// The most keys that merges (`<<`) may copy in one file. Unlike an alias, a merge takes memory.
const MERGED_MAX: usize = 50_000;
/// The parser numbers anchors from 1, and gives this number to a node without one.
const NO_ANCHOR: usize = 0;

/// A value of the document, with the line where it begins.
#[derive(Clone, Debug)]
pub struct Node {
    pub line: usize,
    /// Shared with the node's aliases, so that they take no memory.
    pub content: Rc<Content>,
    /// How many levels of lists and maps it has; 0 for a scalar.
    depth: usize,
}

#[derive(Debug)]
pub enum Content {
    Null,
    Text(String),
    List(Vec<Node>),
    Map(Vec<(Node, Node)>),
}

impl Node {
    /// The text of a scalar that is not null.
    pub fn text(&self) -> Option<&str> {
        if let Content::Text(text) = &*self.content {
            Some(text)
        } else {
            None
        }
    }
}

/// A list or map whose end has not been read yet.
struct Collection {
    line: usize,
    anchor: usize,
    children: Vec<Node>,
}

impl Collection {
    /// Turns the children into a list, or into a map whose merges are resolved. `end_line` is where the collection ends.
    /// `merges_left` is how many more keys the merge keys (`<<`) of the whole file may copy.
    fn close(
        self,
        is_list: bool,
        end_line: usize,
        merges_left: &mut usize,
    ) -> Result<Node, Mistake> {
        let Self { line, children, .. } = self;

        let depth = 1 + children
            .iter()
            .map(|child| child.depth)
            .max()
            .unwrap_or_default();
        if depth > DEPTH_MAX {
            return Err(Mistake {
                line,
                what: format!("values are nested more than {DEPTH_MAX} levels deep"),
            });
        }

        let content = if is_list {
            Content::List(children)
        } else {
            let pairs = merged(&children, merges_left).ok_or_else(|| Mistake {
                line: end_line,
                what: format!("<< takes maps, with at most {MERGED_MAX} keys in the file"),
            })?;
            Content::Map(pairs)
        };
        Ok(Node {
            line,
            content: Rc::new(content),
            depth,
        })
    }
}

/// Parses a single YAML document. `None` if the text has nothing but comments.
pub fn parse(text: &str) -> Result<Option<Node>, Mistake> {
    check_pasted(text)?;

    let mut merges_left = MERGED_MAX;
    let mut open = Vec::<Collection>::new();
    let mut anchors = BTreeMap::<usize, Node>::new();
    let mut root = None;

    for event in Parser::new_from_str(text) {
        let (event, span) =
            event.map_err(|error| not_yaml(text, error.marker().line(), error.info()))?;
        let line = span.start.line();

        let (node, anchor) = match event {
            Event::SequenceStart(anchor, _) | Event::MappingStart(anchor, _) => {
                open.push(Collection {
                    line,
                    anchor,
                    children: Vec::new(),
                });
                continue;
            }
            Event::SequenceEnd | Event::MappingEnd => {
                let Some(collection) = open.pop() else {
                    continue;
                };
                let anchor = collection.anchor;
                let is_list = matches!(event, Event::SequenceEnd);
                (collection.close(is_list, line, &mut merges_left)?, anchor)
            }
            Event::Scalar(text, style, anchor, _) => {
                (scalar(text.into_owned(), style, line), anchor)
            }
            Event::Alias(anchor) => {
                let target = anchors.get(&anchor).ok_or_else(|| Mistake {
                    line,
                    what: "an alias stands inside of its own anchor".into(),
                })?;
                let alias = Node {
                    line,
                    ..target.clone()
                };
                (alias, NO_ANCHOR)
            }
            _ => continue,
        };

        if anchor != NO_ANCHOR {
            anchors.insert(anchor, node.clone());
        }

        match open.last_mut() {
            Some(parent) => parent.children.push(node),
            // An empty document does not count.
            None if matches!(*node.content, Content::Null) => {}
            None if root.is_some() => {
                return Err(Mistake {
                    line: node.line,
                    what: "a second document begins; delete the --- above".into(),
                });
            }
            None => root = Some(node),
        }
    }

    Ok(root)
}

/// The node of a scalar. Only an unquoted one can be null.
fn scalar(text: String, style: ScalarStyle, line: usize) -> Node {
    let is_null =
        style == ScalarStyle::Plain && matches!(&*text, "" | "~" | "null" | "Null" | "NULL");
    let content = if is_null {
        Content::Null
    } else {
        Content::Text(text)
    };

    Node {
        line,
        content: Rc::new(content),
        depth: 0,
    }
}

/// The pairs of a map, followed by those that its merge keys (`<<`) add. `children` alternates between keys and values.
///
/// `None` if a merge key has something other than maps, or if they have more keys than `merges_left`.
fn merged(children: &[Node], merges_left: &mut usize) -> Option<Vec<(Node, Node)>> {
    let (merges, explicit): (Vec<_>, Vec<_>) = children
        .as_chunks::<2>()
        .0
        .iter()
        .partition(|[key, _]| key.text() == Some("<<"));
    let mut names: BTreeSet<_> = explicit.iter().map(|[key, _]| key.text()).collect();
    let mut pairs: Vec<_> = explicit
        .iter()
        .map(|[key, value]| (key.clone(), value.clone()))
        .collect();

    for [_, merge] in merges {
        let maps = if let Content::List(maps) = &*merge.content {
            maps
        } else {
            std::slice::from_ref(merge)
        };
        for map in maps {
            let Content::Map(merged_pairs) = &*map.content else {
                return None;
            };
            *merges_left = merges_left.checked_sub(merged_pairs.len().max(1))?;
            pairs.extend(
                merged_pairs
                    .iter()
                    .filter(|(key, _)| names.insert(key.text()))
                    .cloned(),
            );
        }
    }

    Some(pairs)
}

/// Reports what pasting from a web page brings along: code fences and non-ASCII spaces. The parser would blame another
/// line, or take such a space for a part of a name.
fn check_pasted(text: &str) -> Result<(), Mistake> {
    for (line, written) in (1..).zip(text.lines()) {
        if written.starts_with("```") {
            return Err(Mistake {
                line,
                what: "this line belongs to a page about the file; delete it".into(),
            });
        }

        let code = written.split('#').next().unwrap_or_default();
        // This looks where YAML may need a space: at the start of the line, and after a space, `:` or `-`.
        let mut pairs = " ".chars().chain(code.chars()).zip(code.chars());
        if let Some((_, c)) =
            pairs.find(|(before, c)| " :-".contains(*before) && c.is_whitespace() && !c.is_ascii())
        {
            let what = format!(
                "it has an invisible character (U+{:04X}); write a space instead",
                u32::from(c)
            );
            return Err(Mistake { line, what });
        }
    }
    Ok(())
}

/// Turns the parser's error into a mistake, with a clearer text if the line is indented with a tab.
fn not_yaml(text: &str, line: usize, reason: &str) -> Mistake {
    let written = text.lines().nth(line.saturating_sub(1)).unwrap_or_default();
    if written.trim_start_matches(' ').starts_with('\t') {
        return Mistake {
            line,
            what: "it is indented with a tab; YAML takes spaces only".into(),
        };
    }
    Mistake {
        line,
        what: format!("this is not YAML: {reason}"),
    }
}
