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
        // Coverage must depend on this input alone.
        target.reset();
        if let Err(problem) = target.run(input) {
            panic!("{problem}");
        }
    });
});
