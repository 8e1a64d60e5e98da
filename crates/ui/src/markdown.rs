//! Markdown that developers wrote, as HTML that cannot run a script or load anything.
//!
//! `pulldown-cmark` only parses. Every element and attribute of the output is written here, so there is nothing to
//! sanitize: raw HTML is shown as text, an image as its description, and only web and mail addresses become links.

use maud::{Markup, PreEscaped, Render, html};
use pulldown_cmark::{Event, HeadingLevel, LinkType, Options, Parser, Tag};

const OPTIONS: Options = Options::ENABLE_TABLES
    .union(Options::ENABLE_STRIKETHROUGH)
    .union(Options::ENABLE_TASKLISTS);
/// A short text can expand to megabytes, by references to a long link or by the missing cells of a wide table. Beyond
/// this size the text is shown as it was written.
const HTML_BYTES_MAX: usize = 128 << 10;
/// The parser fills up the short rows of all tables before it yields anything. So 16 KiB of text could take 60 MiB.
const TABLE_CELLS_MAX: usize = 1 << 16;
const LINK_PREFIXES: [&str; 3] = ["https://", "http://", "mailto:"];
const TABLE_HEAD_END: &str = "</tr></thead>";

/// Where a text stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Layout {
    /// On its own, with paragraphs, lists, tables and links.
    Blocks,
    /// In a line, which may be a link or a button itself. So it has no links.
    Inline,
}

/// Renders a text that stands on its own, such as a workflow's details.
pub fn blocks(text: &str) -> Markup {
    render(text, Layout::Blocks).unwrap_or_else(|| html! { pre { (text) } })
}

/// Renders a text within a line, such as an activity's summary. Only emphasis and code are formatted.
pub fn inline(text: &str) -> Markup {
    // A heading has no blocks in it, so a text such as "1. Pay" does not become a list. The closing sign protects one
    // that ends the text.
    let heading = format!("# {} #", text.replace(['\r', '\n'], " "));
    render(&heading, Layout::Inline).unwrap_or_else(|| html! { (text) })
}

/// Converts Markdown to HTML; `None` if that exceeds [`HTML_BYTES_MAX`].
fn render(source: &str, layout: Layout) -> Option<Markup> {
    let mut output = String::new();
    // What ends each of the open elements, the innermost last.
    let mut ends: Vec<String> = Vec::new();

    for event in Parser::new_ext(source, options_for(source)) {
        match event {
            Event::Start(tag) => {
                let is_in_table_head = ends.last().is_some_and(|end| end == TABLE_HEAD_END);
                let element = element(&tag, layout, is_in_table_head);
                output += &element.start;
                ends.push(element.end);
            }
            Event::End(_) => output += &ends.pop().unwrap_or_default(),
            Event::Text(text)
            | Event::Html(text)
            | Event::InlineHtml(text)
            | Event::InlineMath(text)
            | Event::DisplayMath(text)
            | Event::FootnoteReference(text) => output += &escaped(&text),
            Event::Code(text) => output += &format!("<code>{}</code>", escaped(&text)),
            // Those who write plain text expect their lines to stay.
            Event::SoftBreak | Event::HardBreak => output += "<br>",
            Event::Rule => output += "<hr>",
            Event::TaskListMarker(true) => output += "☑ ",
            Event::TaskListMarker(false) => output += "☐ ",
        }

        if output.len() > HTML_BYTES_MAX {
            return None;
        }
    }
    Some(PreEscaped(output))
}

/// The parser's options for a text. Tables are off if they could have more than [`TABLE_CELLS_MAX`] cells in all.
fn options_for(source: &str) -> Options {
    let mut rows: usize = 0;
    let mut columns: usize = 0;
    for line in source.split(['\r', '\n']).filter(|line| !line.is_empty()) {
        rows += 1;
        columns = columns.max(line.split('|').count());
    }

    if rows.saturating_mul(columns) > TABLE_CELLS_MAX {
        OPTIONS.difference(Options::ENABLE_TABLES)
    } else {
        OPTIONS
    }
}

/// The HTML before and after the content of an element.
#[derive(Default)]
struct Element {
    start: String,
    end: String,
}

impl Element {
    fn of(start: &str, end: &str) -> Self {
        Self {
            start: start.to_owned(),
            end: end.to_owned(),
        }
    }

    /// An element without attributes.
    fn named(name: &str) -> Self {
        Self::of(&format!("<{name}>"), &format!("</{name}>"))
    }
}

/// The element for a tag of Markdown. Of a tag without one, only the content is shown.
fn element(tag: &Tag<'_>, layout: Layout, is_in_table_head: bool) -> Element {
    match tag {
        Tag::Emphasis => Element::named("em"),
        Tag::Strong => Element::named("strong"),
        Tag::Strikethrough => Element::named("del"),
        _ if layout == Layout::Inline => Element::default(),

        Tag::Paragraph => Element::named("p"),
        Tag::HtmlBlock | Tag::CodeBlock(_) => Element::named("pre"),
        Tag::BlockQuote(_) => Element::named("blockquote"),
        // The two highest levels belong to the page.
        Tag::Heading { level, .. } if *level <= HeadingLevel::H2 => Element::named("h3"),
        Tag::Heading { .. } => Element::named("h4"),
        Tag::List(None) => Element::named("ul"),
        Tag::List(Some(first)) => Element::of(&format!("<ol start=\"{first}\">"), "</ol>"),
        Tag::Item => Element::named("li"),

        Tag::Table(_) => Element::of("<table aria-label=\"Table\">", "</table>"),
        Tag::TableHead => Element::of("<thead><tr>", TABLE_HEAD_END),
        Tag::TableRow => Element::named("tr"),
        Tag::TableCell if is_in_table_head => Element::of("<th scope=\"col\">", "</th>"),
        Tag::TableCell => Element::named("td"),

        Tag::Link {
            link_type: LinkType::Email,
            dest_url,
            ..
        } => link(&format!("mailto:{dest_url}")),
        Tag::Link { dest_url, .. } => link(dest_url),
        Tag::Image { dest_url, .. } => Element::of("image: ", &in_parentheses(dest_url)),
        _ => Element::default(),
    }
}

/// A link to a web or mail address. Any other address is only shown, since it may be a script or a page of this server.
fn link(address: &str) -> Element {
    let lowercase = address.to_ascii_lowercase();
    if !LINK_PREFIXES
        .iter()
        .any(|prefix| lowercase.starts_with(prefix))
    {
        return Element::of("", &in_parentheses(address));
    }

    let start = format!(
        "<a href=\"{}\" rel=\"noopener noreferrer nofollow\">",
        escaped(address)
    );
    Element::of(&start, "</a>")
}

fn in_parentheses(address: &str) -> String {
    format!(" ({})", escaped(address))
}

/// A text as it may stand in an element, or in an attribute with double quotes.
fn escaped(text: &str) -> String {
    text.render().into_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn html_of(text: &str) -> String {
        blocks(text).into_string()
    }

    #[test]
    fn blocks_are_formatted() {
        assert_eq!(
            html_of("# Order\n**two** `a<b`\nlines\n\n3. *c*\n\n- [x] paid"),
            "<h3>Order</h3><p><strong>two</strong> <code>a&lt;b</code><br>lines</p>\
             <ol start=\"3\"><li><em>c</em></li></ol><ul><li>☑ paid</li></ul>"
        );
        assert_eq!(
            html_of("| a |\n|---|\n| b |"),
            "<table aria-label=\"Table\"><thead><tr><th scope=\"col\">a</th></tr></thead><tr><td>b</td></tr></table>"
        );
    }

    #[test]
    fn raw_html_is_text() {
        assert_eq!(html_of("a <b>b</b>"), "<p>a &lt;b&gt;b&lt;/b&gt;</p>");
        assert_eq!(
            html_of("<script>alert(1)</script>"),
            "<pre>&lt;script&gt;alert(1)&lt;/script&gt;</pre>"
        );
    }

    #[test]
    fn an_image_is_its_description() {
        assert_eq!(
            html_of("![a cat](https://images.example/cat.png)"),
            "<p>image: a cat (https://images.example/cat.png)</p>"
        );
    }

    #[test]
    fn only_web_and_mail_addresses_are_links() {
        assert!(
            html_of("[a](HTTPS://shop.example/\"x)")
                .contains("href=\"HTTPS://shop.example/&quot;x\" rel=")
        );
        assert!(html_of("<ada@shop.example>").contains("href=\"mailto:ada@shop.example\""));

        for address in [
            "javascript:alert(1)",
            "java&#115;cript:x",
            "data:text/html,x",
            "/logout",
            "//shop.example",
        ] {
            let page = html_of(&format!("[a]({address})"));
            assert!(
                page.starts_with("<p>a (") && !page.contains("href"),
                "{page}"
            );
        }
    }

    #[test]
    fn a_line_has_no_blocks_and_no_links() {
        for (text, expected) in [
            ("**Print** it", "<strong>Print</strong> it"),
            ("1. Pay\n\n> now", "1. Pay  &gt; now"),
            ("# 7 in C #", "# 7 in C #"),
            ("send_the_invoice", "send_the_invoice"),
            (
                "[bill](https://shop.example) <img src=x>",
                "bill &lt;img src=x&gt;",
            ),
        ] {
            assert_eq!(inline(text).into_string(), expected);
        }
    }

    #[test]
    fn a_table_of_too_many_cells_is_not_parsed() {
        let table = format!(
            "{}\n{}\n{}",
            "|a".repeat(400),
            "|-".repeat(400),
            "b\n".repeat(400)
        );
        let page = html_of(&format!("*one*\n\n{table}"));
        assert!(page.starts_with("<p><em>one</em></p><p>|a|a"), "{page}");
    }

    #[test]
    fn a_text_that_expands_too_much_stays_as_it_was_written() {
        let text = format!(
            "{}\n\n[a]: https://shop.example/{}",
            "[a] ".repeat(3_000),
            "x".repeat(20)
        );
        assert_eq!(html_of(&text), format!("<pre>{text}</pre>"));
    }
}
