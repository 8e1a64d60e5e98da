//! Values that an operator may change while others read them.

use std::sync::{Arc, PoisonError, RwLock};

/// A value that all clones share.
#[derive(Debug, Default)]
pub struct Live<T>(Arc<RwLock<T>>);

impl<T: Clone> Live<T> {
    /// The value as it is now.
    #[must_use]
    pub fn get(&self) -> T {
        self.0
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Changes the value for all clones.
    pub fn set(&self, value: T) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = value;
    }
}

impl<T> Clone for Live<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> From<T> for Live<T> {
    fn from(value: T) -> Self {
        Self(Arc::new(RwLock::new(value)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_clones_hear_of_a_change() {
        let (one, other) = (Live::from(1), Live::from(1));
        let clone = one.clone();
        one.set(2);
        assert_eq!([one.get(), clone.get(), other.get()], [2, 2, 1]);
    }
}
