//! Shows a rejected query with carets under the place of its syntax error.

/// As Temporal does, the server reads a filter as the end of an SQL statement. The positions in its messages count from
/// the beginning of that statement.
const STATEMENT_LENGTH: usize = "select * from table1 ".len();
/// A filter that is only `ORDER BY` or `GROUP BY` has no `where` before it.
const WHERE_LENGTH: usize = "where ".len();

/// Returns the server's message, below it the query, and below that carets if the message names a position.
pub fn at_fault(text: &str, query: &str) -> String {
    let Some((position, token)) = parse_position(text) else {
        return format!("{text}\n  {query}");
    };

    // The server counts positions in an SQL statement that ends with the query. That has no `where` if the query is
    // only an `ORDER BY` or `GROUP BY` clause.
    let beginning = query
        .trim_start()
        .get(..8)
        .unwrap_or_default()
        .to_ascii_lowercase();
    let is_only_clause = beginning == "order by" || beginning == "group by";
    let prefix_length = STATEMENT_LENGTH + if is_only_clause { 0 } else { WHERE_LENGTH };

    // A position counts bytes from 1, and lies behind the wrong token. Carets need columns.
    let end_byte = position.saturating_sub(prefix_length + 1).min(query.len());
    let end_column = query
        .char_indices()
        .take_while(|(at, _)| *at < end_byte)
        .count();
    let token_width = token.chars().count();
    let start_column = end_column.saturating_sub(token_width);

    format!(
        "{text}\n  {query}\n  {}{}",
        " ".repeat(start_column),
        "^".repeat(token_width.max(1))
    )
}

/// Reads "at position N near 'TOKEN'" from a server's message. The token is empty if the message names none.
fn parse_position(text: &str) -> Option<(usize, &str)> {
    let (_, rest) = text.rsplit_once("at position ")?;
    let digits = rest
        .find(|c: char| !c.is_ascii_digit())
        .unwrap_or(rest.len());
    let (number, rest) = rest.split_at(digits);

    let near = rest
        .strip_prefix(" near '")
        .and_then(|near| near.strip_suffix('\''))
        .unwrap_or_default();
    Some((number.parse().ok()?, near))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caret_stands_under_what_is_wrong() {
        let shown = |text: &str, query: &str| {
            at_fault(text, query)
                .lines()
                .last()
                .unwrap_or_default()
                .to_owned()
        };
        let wrong = "A = 1 xor B = 2";
        assert_eq!(
            shown("syntax error at position 37 near 'xor'", wrong),
            "        ^^^"
        );
        assert_eq!(shown("syntax error at position 32", "A = "), "      ^");
        assert_eq!(
            shown("syntax error at position 33 near 'x'", "ORDER BY é x")
                .trim_start()
                .len(),
            1
        );
        assert_eq!(
            shown("column name 'A' is not a valid search attribute", "A = 1"),
            "  A = 1"
        );
    }
}
