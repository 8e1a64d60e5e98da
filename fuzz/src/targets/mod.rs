//! The parsers under test. Each target knows what a good input looks like, and what an answer means.

mod calendar;
mod frontend;
mod http;
mod nexus;
mod query;
mod settings;
mod stored;

use mainstay_base::Prng;

pub use frontend::Requests;

/// A parser of bytes from outside.
pub trait Target {
    /// As on the command line, and the name of its corpus.
    fn name(&self) -> &'static str;

    /// Words of its language.
    fn words(&self) -> &'static [&'static str] {
        &[]
    }

    /// Good inputs to begin with.
    fn seeds(&self) -> Vec<Vec<u8>>;

    /// A new input, if there is another way than changing known ones.
    fn generate(&mut self, _: &mut Prng) -> Option<Vec<u8>> {
        None
    }

    /// Plays an input and names the kind of its answer. An input with a new kind of answer is kept and changed further.
    ///
    /// # Errors
    /// What is wrong with the answer. A panic is wrong, too.
    fn run(&mut self, input: &[u8]) -> Result<String, String>;

    /// Begins anew, without the state that earlier inputs left.
    fn reset(&mut self) {}
}

/// All of them.
pub fn all() -> Vec<Box<dyn Target>> {
    vec![
        Box::new(query::Filters),
        Box::new(calendar::Crons),
        Box::new(calendar::Specs::default()),
        Box::new(stored::Entries),
        Box::new(stored::Records),
        Box::new(frontend::Requests::default()),
        Box::new(http::Http::default()),
        Box::new(nexus::Messages),
        Box::new(settings::Settings),
    ]
}

/// An answer without the parts that differ from run to run.
fn shape(answer: &str) -> String {
    let mut shape = String::new();
    for letter in answer.chars().take(60) {
        let letter = if letter.is_ascii_digit() { '0' } else { letter };
        if letter != '0' || !shape.ends_with('0') {
            shape.push(letter);
        }
    }
    shape
}
