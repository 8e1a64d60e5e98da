//! A YAML document as a tree whose nodes know their lines. Scalars stay text: each setting reads its own type.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use saphyr_parser::{Event, Parser, ScalarStyle};

use crate::serve::settings_file::Mistake;

/// Temporal's settings nest five levels deep. The bound keeps the recursion of dropping a tree short.
const DEPTH_MAX: usize = 64;
/// Unlike an alias, a merge copies.
const MERGED_MAX: usize = 50_000;

#[derive(Clone, Debug)]
pub struct Node {
    pub line: usize,
    /// Shared with its aliases, which so take no memory.
    pub content: Rc<Content>,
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

/// None if the text has nothing but comments.
pub fn parse(text: &str) -> Result<Option<Node>, Mistake> {
    check_pasted(text)?;
    let mut merges_left = MERGED_MAX;
    let (mut open, mut anchors, mut root) = (
        Vec::<Collection>::new(),
        BTreeMap::<usize, Node>::new(),
        None,
    );
    for event in Parser::new_from_str(text) {
        let (event, span) =
            event.map_err(|error| not_yaml(text, error.marker().line(), error.info()))?;
        let line = span.start.line();
        let wrong = |what: &str| Mistake {
            line,
            what: what.into(),
        };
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
                let Some(Collection {
                    line,
                    anchor,
                    children,
                }) = open.pop()
                else {
                    continue;
                };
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
                let content = match event {
                    Event::SequenceEnd => Content::List(children),
                    _ => Content::Map(merged(&children, &mut merges_left).ok_or_else(|| {
                        wrong(&format!(
                            "<< takes maps, with at most {MERGED_MAX} keys in the file"
                        ))
                    })?),
                };
                (
                    Node {
                        line,
                        content: Rc::new(content),
                        depth,
                    },
                    anchor,
                )
            }
            Event::Scalar(text, style, anchor, _) => {
                let is_null = style == ScalarStyle::Plain
                    && matches!(&*text, "" | "~" | "null" | "Null" | "NULL");
                let content = if is_null {
                    Content::Null
                } else {
                    Content::Text(text.into_owned())
                };
                (
                    Node {
                        line,
                        content: Rc::new(content),
                        depth: 0,
                    },
                    anchor,
                )
            }
            Event::Alias(anchor) => {
                let node = anchors
                    .get(&anchor)
                    .ok_or_else(|| wrong("an alias stands inside of its own anchor"))?;
                (
                    Node {
                        line,
                        ..node.clone()
                    },
                    0,
                )
            }
            _ => continue,
        };
        // The parser numbers anchors from 1.
        if anchor != 0 {
            anchors.insert(anchor, node.clone());
        }
        match open.last_mut() {
            Some(parent) => parent.children.push(node),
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

/// The pairs of a map, and then those of its merge keys that it lacks.
fn merged(children: &[Node], left: &mut usize) -> Option<Vec<(Node, Node)>> {
    let (merges, own): (Vec<_>, Vec<_>) = children
        .as_chunks::<2>()
        .0
        .iter()
        .partition(|[key, _]| key.text() == Some("<<"));
    let mut names: BTreeSet<_> = own.iter().map(|[key, _]| key.text()).collect();
    let mut pairs: Vec<_> = own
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
            let Content::Map(more) = &*map.content else {
                return None;
            };
            *left = left.checked_sub(more.len().max(1))?;
            pairs.extend(
                more.iter()
                    .filter(|(key, _)| names.insert(key.text()))
                    .cloned(),
            );
        }
    }
    Some(pairs)
}

/// What a copy from a web page brings along. The parser would blame another line, or take it for a part of a name.
fn check_pasted(text: &str) -> Result<(), Mistake> {
    for (line, written) in (1..).zip(text.lines()) {
        if written.starts_with("```") {
            return Err(Mistake {
                line,
                what: "this line belongs to a page about the file; delete it".into(),
            });
        }
        let code = written.split('#').next().unwrap_or_default();
        // Where YAML needs a space: in the indentation, and behind `:` and `-`.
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

fn not_yaml(text: &str, line: usize, said: &str) -> Mistake {
    let written = text.lines().nth(line.saturating_sub(1)).unwrap_or_default();
    if written.trim_start_matches(' ').starts_with('\t') {
        return Mistake {
            line,
            what: "it is indented with a tab; YAML takes spaces only".into(),
        };
    }
    Mistake {
        line,
        what: format!("this is not YAML: {said}"),
    }
}
