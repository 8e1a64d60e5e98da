//! Counts the answers of WorkflowService that have reached a client, for the oracle of metrics.

use std::cell::RefCell;
use std::collections::BTreeMap;

use tonic::Code;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Answers {
    pub ok: u64,
    pub not_found: u64,
}

thread_local! {
    static BY_METHOD: RefCell<BTreeMap<String, Answers>> = RefCell::default();
}

pub(super) fn count(path: &str, code: Code) {
    let Some((_, method)) = path.split_once(".WorkflowService/") else {
        return;
    };
    BY_METHOD.with_borrow_mut(|all| {
        let answers = all.entry(method.into()).or_default();
        answers.ok += u64::from(code == Code::Ok);
        answers.not_found += u64::from(code == Code::NotFound);
    });
}

pub(crate) fn all() -> BTreeMap<String, Answers> {
    BY_METHOD.with_borrow(Clone::clone)
}
