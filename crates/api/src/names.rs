//! Names of enum values in running text.

/// A name of the proto files (`SOME_NAME`) as Temporal writes it in texts (`SomeName`).
#[must_use]
pub fn camel(name: &str) -> String {
    let capitalize = |word: &str| {
        let (first, rest) = word.split_at(word.len().min(1));
        first.to_ascii_uppercase() + &rest.to_ascii_lowercase()
    };
    name.split('_').map(capitalize).collect()
}

#[cfg(test)]
mod tests {
    use super::camel;

    #[test]
    fn words_begin_with_a_capital() {
        for (name, shown) in [
            ("START_TIMER", "StartTimer"),
            ("A", "A"),
            ("", ""),
            ("A__B", "AB"),
            ("rpc_2", "Rpc2"),
        ] {
            assert_eq!(camel(name), shown);
        }
    }
}
