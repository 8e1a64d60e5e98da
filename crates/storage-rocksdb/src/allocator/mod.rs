//! The allocator of the server's Rust code: mimalloc, behind a cache of small blocks for each thread.
//!
//! mimalloc reuses a freed block only after all others of its page, when it has left the CPU's caches. The thread cache reuses the
//! last one first. It also knows a block's size from its layout, and so touches neither mimalloc's page map nor the count of bytes.

#![expect(
    unsafe_code,
    unsafe_op_in_unsafe_fn,
    reason = "an allocator's interface is unsafe"
)]

mod counted;
mod thread_cache;

use std::alloc::{GlobalAlloc, Layout};

use counted::CountedHeap;
pub use counted::allocated_bytes;
use thread_cache::SizeClass;

/// For `#[global_allocator]`. Inlined, its methods would be repeated at every place that allocates or frees.
pub struct Allocator;

// SAFETY: a layout always maps to the same class, or to none, so a block goes back the way it came. A class's blocks fit all of its
// layouts. Nothing here unwinds.
unsafe impl GlobalAlloc for Allocator {
    #[inline(never)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        SizeClass::of(layout).map_or_else(|| CountedHeap.alloc(layout), thread_cache::take)
    }

    #[inline(never)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        CountedHeap.alloc_zeroed(SizeClass::of(layout).map_or(layout, SizeClass::layout))
    }

    #[inline(never)]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let new_layout = Layout::from_size_align_unchecked(size, layout.align());
        match (SizeClass::of(layout), SizeClass::of(new_layout)) {
            (None, None) => CountedHeap.realloc(block, layout, size),
            (old, new) if old == new => block,
            _ => {
                let new = self.alloc(new_layout);
                if !new.is_null() {
                    new.copy_from_nonoverlapping(block, layout.size().min(size));
                    self.dealloc(block, layout);
                }
                new
            }
        }
    }

    #[inline(never)]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        match SizeClass::of(layout) {
            Some(class) => thread_cache::put(class, block),
            None => CountedHeap.dealloc(block, layout),
        }
    }
}

#[cfg(test)]
#[allow(
    clippy::disallowed_methods,
    reason = "the caches belong to real threads"
)]
mod tests {
    use std::{slice, thread};

    use mainstay_base::Prng;

    use super::*;

    /// Filled with one byte, so that an overlap with another block shows.
    struct Block(*mut u8, Layout, u8);

    // SAFETY: it owns its memory.
    unsafe impl Send for Block {}

    impl Block {
        unsafe fn filled(start: *mut u8, layout: Layout, byte: u8) -> Self {
            assert!(start.addr().is_multiple_of(layout.align()));
            start.write_bytes(byte, layout.size());
            Self(start, layout, byte)
        }

        unsafe fn free(self) {
            assert_filled(self.0, self.1.size(), self.2);
            Allocator.dealloc(self.0, self.1);
        }
    }

    unsafe fn assert_filled(start: *mut u8, size: usize, byte: u8) {
        assert!(slice::from_raw_parts(start, size) == vec![byte; size]);
    }

    unsafe fn take_random_steps(seed: u64, blocks: &mut Vec<Block>) {
        let mut prng = Prng::new(seed.into());
        let mut below = |end: usize| prng.next_u64() as usize % end;
        for _ in 0..5_000 {
            let (bits, byte) = (below(17), below(256) as u8);
            let size = 1 + below(1 << bits);
            let layout = Layout::from_size_align(size, 1 << below(8)).expect("a layout");
            match below(if blocks.is_empty() { 2 } else { 4 }) {
                0 => blocks.push(Block::filled(Allocator.alloc(layout), layout, byte)),
                1 => {
                    let start = Allocator.alloc_zeroed(layout);
                    assert_filled(start, size, 0);
                    blocks.push(Block::filled(start, layout, byte));
                }
                2 => {
                    let Block(start, old, content) = blocks.swap_remove(below(blocks.len()));
                    let start = Allocator.realloc(start, old, size);
                    assert_filled(start, size.min(old.size()), content);
                    let layout = Layout::from_size_align(size, old.align()).expect("a layout");
                    blocks.push(Block::filled(start, layout, byte));
                }
                _ => blocks.swap_remove(below(blocks.len())).free(),
            }
        }
    }

    /// One test, since the count belongs to the process.
    #[test]
    fn blocks_keep_their_content_across_threads_and_all_go_back_to_the_heap() {
        let mut blocks = Vec::new();
        for seed in 0..8 {
            let steps = thread::spawn(move || {
                unsafe { take_random_steps(seed, &mut blocks) };
                blocks
            });
            blocks = steps.join().expect("no block was damaged");
        }
        let in_use = blocks.iter().map(|block| block.1.size()).sum::<usize>() as f64;
        assert!(in_use > 20e6 && (in_use..1.25 * in_use).contains(&allocated_bytes()));
        let cached = thread::spawn(move || {
            blocks.into_iter().for_each(|block| unsafe { block.free() });
            allocated_bytes()
        });
        assert!((0.5e6..1.5e6).contains(&cached.join().expect("no block was damaged")));
        assert_eq!(allocated_bytes(), 0.0);
    }
}
