//! Pretty-printed JSON: two spaces for each level.

/// The same JSON, indented. The text must be valid; white space in it is dropped.
pub(crate) fn indented(json: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(json.len() * 2);
    let mut level = 0_usize;
    let mut bytes = json.iter().copied().peekable();

    while let Some(byte) = bytes.next() {
        match byte {
            // A string is copied as it is, whatever brackets or commas it holds.
            b'"' => {
                out.push(byte);
                while let Some(inside) = bytes.next() {
                    out.push(inside);
                    match inside {
                        b'\\' => out.extend(bytes.next()),
                        b'"' => break,
                        _ => {}
                    }
                }
            }
            b'{' | b'[' => {
                out.push(byte);
                while bytes.next_if(u8::is_ascii_whitespace).is_some() {}
                // An empty object or array stays on one line.
                if let Some(end) = bytes.next_if(|next| matches!(next, b'}' | b']')) {
                    out.push(end);
                    continue;
                }

                level += 1;
                new_line(&mut out, level);
            }
            b'}' | b']' => {
                level = level.saturating_sub(1);
                new_line(&mut out, level);
                out.push(byte);
            }
            b',' => {
                out.push(byte);
                new_line(&mut out, level);
            }
            b':' => out.extend(b": "),
            _ if byte.is_ascii_whitespace() => {}
            _ => out.push(byte),
        }
    }

    out
}

fn new_line(out: &mut Vec<u8>, level: usize) {
    out.push(b'\n');
    out.resize(out.len() + 2 * level, b' ');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_in_quotes_is_left_alone() {
        let text = br#"{"a":[1, {"b\"{":"x, \\"} ],"c":{ },"d":[]}"#;
        let expected = "{\n  \"a\": [\n    1,\n    {\n      \"b\\\"{\": \"x, \\\\\"\n    }\n  ],\n  \"c\": {},\n  \"d\": []\n}";
        assert_eq!(String::from_utf8(indented(text)).unwrap(), expected);
    }
}
