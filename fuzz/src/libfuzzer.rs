//! The target `frontend` for `cargo fuzz`.

#![no_main]
#![allow(missing_docs, reason = "the macro defines public functions")]

use std::cell::RefCell;

use mainstay_fuzz::targets::{Requests, Target};

thread_local! {
    static TARGET: RefCell<Requests> = RefCell::default();
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    TARGET.with_borrow_mut(|target| {
        let answer = target.run(input);
        // Coverage must depend on one input alone. And a server could not stop once the process is ending.
        target.reset();
        if let Err(problem) = answer {
            panic!("{problem}");
        }
    });
});
