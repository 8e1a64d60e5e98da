//! What a Markdown document names: code in its text, links, headings.

/// Something in a document, and its line.
#[derive(Debug, PartialEq, Eq)]
pub struct At<'a> {
    pub text: &'a str,
    pub line: usize,
}

/// Lines outside fenced blocks, from 1.
fn prose(document: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut fenced = false;
    (1..).zip(document.lines()).filter(move |(_, line)| {
        let is_fence = line.trim_start().starts_with("```");
        fenced ^= is_fence;
        !fenced && !is_fence
    })
}

/// Texts between backticks.
pub fn code(document: &str) -> impl Iterator<Item = At<'_>> {
    prose(document).flat_map(|(line, text)| {
        text.split('`')
            .skip(1)
            .step_by(2)
            .map(move |text| At { text, line })
    })
}

/// Targets of links and pictures.
pub fn links(document: &str) -> impl Iterator<Item = At<'_>> {
    prose(document).flat_map(|(line, text)| {
        text.split("](").skip(1).filter_map(move |rest| {
            Some(At {
                text: rest.split_once(')')?.0,
                line,
            })
        })
    })
}

/// The texts of headings.
pub fn headings(document: &str) -> impl Iterator<Item = &str> {
    prose(document)
        .filter(|(_, line)| line.starts_with('#'))
        .map(|(_, line)| line.trim_start_matches('#').trim())
}

/// Anchors of all headings, as GitHub makes them; a second heading of the same text has a number.
pub fn anchors(document: &str) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    for heading in headings(document) {
        let kept = heading
            .to_lowercase()
            .chars()
            .filter(|c| c.is_alphanumeric() || " -_".contains(*c))
            .collect::<String>();
        let anchor = kept.replace(' ', "-");
        let numbered = (1..).map(|number| format!("{anchor}-{number}"));
        let free = std::iter::once(anchor.clone())
            .chain(numbered)
            .find(|name| !found.contains(name));
        found.extend(free);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCUMENT: &str = "# The `one`, and *two*\nSee `a/b` and [c](d.md#e).\n```\n`not` [this](one)\n```\n# Twice\n# Twice\n";

    #[test]
    fn fenced_blocks_name_nothing() {
        let texts = |found: Vec<At<'_>>| {
            found
                .iter()
                .map(|at| format!("{}:{}", at.line, at.text))
                .collect::<Vec<_>>()
        };
        assert_eq!(texts(code(DOCUMENT).collect()), ["1:one", "2:a/b"]);
        assert_eq!(texts(links(DOCUMENT).collect()), ["2:d.md#e"]);
    }

    #[test]
    fn anchors_are_those_of_github() {
        assert_eq!(anchors(DOCUMENT), ["the-one-and-two", "twice", "twice-1"]);
    }
}
