//! The places that tasks come from, and which of them are slow in a run.
//!
//! A place is read from the name of a future's type. So the tasks of openraft and hyper have places too, and a new
//! task of the server has one without being listed anywhere.

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The compiler ends the type name of an `async` function or block with this.
const ASYNC_BODY: &str = "::{{closure}}";

/// A set of places.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Places {
    /// A sample of all places.
    Drawn {
        /// The seed of the sample.
        seed: u64,
        /// Each place is in it with a chance of one in so many.
        one_in: u64,
    },
    /// The places with these names.
    Named(Vec<String>),
}

impl Default for Places {
    fn default() -> Self {
        Self::Named(Vec::new())
    }
}

impl Places {
    pub(super) fn contains(&self, place: &str) -> bool {
        match self {
            Self::Drawn { seed, one_in } => {
                xxh3_64_with_seed(place.as_bytes(), *seed).is_multiple_of(*one_in)
            }
            Self::Named(names) => names.iter().any(|name| name == place),
        }
    }
}

/// Returns the path of the outermost `async` body in a type name, without generic arguments. Wrappers such as
/// `Instrumented<…>` are skipped that way. A future that has no such body is named by its own type.
pub(super) fn name_of(type_name: &str) -> String {
    // The path that is being read at each depth of angle brackets.
    let mut paths = vec![String::new()];
    // The depth and path of the outermost `async` body so far.
    let mut outermost: Option<(usize, String)> = None;

    for letter in type_name.chars() {
        let depth = paths.len() - 1;
        match letter {
            '<' => paths.push(String::new()),
            // This is the arrow of a function's type, and closes no bracket.
            '>' if paths[depth].ends_with('-') => {}
            '>' if depth > 0 => drop(paths.pop()),
            ',' | ' ' if depth > 0 => paths[depth].clear(),
            _ => {
                paths[depth].push(letter);
                let is_further_out = outermost.as_ref().is_none_or(|(known, _)| depth < *known);
                if is_further_out && let Some(function) = paths[depth].strip_suffix(ASYNC_BODY) {
                    outermost = Some((depth, function.to_owned()));
                }
            }
        }
    }

    let name = outermost.map_or_else(|| paths.swap_remove(0), |(_, function)| function);
    // A segment such as `<impl Node>` has left nothing but its colons.
    name.replace("::::", "::")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_the_function_whose_future_was_spawned() {
        for (type_name, place) in [
            ("node::follow<sim::Runtime>::{{closure}}", "node::follow"),
            (
                "node::park<a::b::{{closure}}>::{{closure}}::{{closure}}",
                "node::park",
            ),
            (
                "tracing::Instrumented<raft::Core<A, fn() -> B<C>>::main::{{closure}}>",
                "raft::Core::main",
            ),
            ("node::<impl Node<R>>::start::{{closure}}", "node::start"),
            ("hyper::H2Stream<Box<dyn Future>, Body>", "hyper::H2Stream"),
        ] {
            assert_eq!(name_of(type_name), place);
        }
    }
}
