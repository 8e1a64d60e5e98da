//! Scenario `one-tenant`: one tenant in an otherwise idle cluster. The seed chooses it.

use mainstay_base::Prng;

use crate::shape::Shape;

pub(super) fn draw_shape(_prng: &mut Prng, seed: u64) -> Shape {
    Shape {
        seed,
        ..Shape::default()
    }
}
