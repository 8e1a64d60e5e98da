//! A run's side of its relations to other entities: its children, the workflows that it signals or cancels, and the schedule that started it.

pub(crate) mod children;
pub(crate) mod external;
pub(crate) mod schedule;
