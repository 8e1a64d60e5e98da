//! The allocator of the server's Rust code: mimalloc, and a count of the bytes in use for the memory gauges. mimalloc itself
//! keeps that count only in its debug builds.
//!
//! `cargo xtask sanitize` compiles this file by itself, so it must use no other module of this crate.

#![expect(unsafe_code, reason = "an allocator's interface is unsafe")]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::sync::atomic::{AtomicIsize, Ordering};

use mimalloc::MiMalloc;

/// How many bytes a thread counts by itself before it adds them to [`ALLOCATED`]. So most allocations cost no atomic
/// operation.
const PENDING_BYTES_MAX: usize = 256 << 10;

/// The bytes in use by all threads, without those that are pending.
static ALLOCATED: AtomicIsize = AtomicIsize::new(0);

/// The bytes that a thread has allocated and not yet reported. They are negative if it has freed more than it allocated.
struct PendingBytes(Cell<isize>);

impl Drop for PendingBytes {
    fn drop(&mut self) {
        ALLOCATED.fetch_add(self.0.take(), Ordering::Relaxed);
    }
}

thread_local! {
    static PENDING: PendingBytes = const { PendingBytes(Cell::new(0)) };
}

/// Counts an allocation, or with a negative `change` a deallocation. It neither allocates nor panics.
#[inline]
fn count(change: isize) {
    let counted = PENDING.try_with(|PendingBytes(pending)| {
        pending.set(pending.get() + change);
        if pending.get().unsigned_abs() > PENDING_BYTES_MAX {
            ALLOCATED.fetch_add(pending.take(), Ordering::Relaxed);
        }
    });

    // A thread that ends may still free memory after its counter was dropped.
    if counted.is_err() {
        ALLOCATED.fetch_add(change, Ordering::Relaxed);
    }
}

/// The bytes that Rust code has allocated and not freed. Each thread's part is exact to 256 KiB.
#[must_use]
pub fn allocated_bytes() -> f64 {
    ALLOCATED.load(Ordering::Relaxed) as f64
}

/// Passes each call to a heap, and counts its bytes for [`allocated_bytes`].
pub struct Allocator<Heap = MiMalloc>(Heap);

impl Allocator {
    /// The value for `#[global_allocator]`.
    pub const GLOBAL: Self = Self(MiMalloc);
}

// The methods are not inlined, or they would be repeated at every place that allocates or frees.
// SAFETY: each method passes its arguments and its result through, and counting neither allocates nor unwinds.
unsafe impl<Heap: GlobalAlloc> GlobalAlloc for Allocator<Heap> {
    #[inline(never)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size().cast_signed());
        unsafe { self.0.alloc(layout) }
    }

    #[inline(never)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size().cast_signed());
        unsafe { self.0.alloc_zeroed(layout) }
    }

    #[inline(never)]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        count(new_size.cast_signed() - layout.size().cast_signed());
        unsafe { self.0.realloc(block, layout, new_size) }
    }

    #[inline(never)]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(-layout.size().cast_signed());
        unsafe { self.0.dealloc(block, layout) }
    }
}

#[cfg(test)]
#[allow(
    clippy::disallowed_methods,
    unsafe_op_in_unsafe_fn,
    reason = "the counters belong to real threads, and nearly each step is unsafe"
)]
mod tests {
    use std::alloc::System;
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

        unsafe fn free(self, allocator: &impl GlobalAlloc) {
            assert_filled(self.0, self.1.size(), self.2);
            allocator.dealloc(self.0, self.1);
        }
    }

    unsafe fn assert_filled(start: *mut u8, size: usize, byte: u8) {
        assert!(slice::from_raw_parts(start, size) == vec![byte; size]);
    }

    unsafe fn take_random_steps(allocator: &impl GlobalAlloc, seed: u64, blocks: &mut Vec<Block>) {
        let mut prng = Prng::new(seed.into());
        let mut below = |end: usize| prng.next_u64() as usize % end;
        for _ in 0..5_000 {
            let (bits, byte) = (below(17), below(256) as u8);
            let size = 1 + below(1 << bits);
            let layout = Layout::from_size_align(size, 1 << below(8)).expect("a layout");
            match below(if blocks.is_empty() { 2 } else { 4 }) {
                0 => blocks.push(Block::filled(allocator.alloc(layout), layout, byte)),
                1 => {
                    let start = allocator.alloc_zeroed(layout);
                    assert_filled(start, size, 0);
                    blocks.push(Block::filled(start, layout, byte));
                }
                2 => {
                    let Block(start, old, content) = blocks.swap_remove(below(blocks.len()));
                    let start = allocator.realloc(start, old, size);
                    assert_filled(start, size.min(old.size()), content);
                    let layout = Layout::from_size_align(size, old.align()).expect("a layout");
                    blocks.push(Block::filled(start, layout, byte));
                }
                _ => blocks.swap_remove(below(blocks.len())).free(allocator),
            }
        }
    }

    fn check_across_threads(allocator: &'static (impl GlobalAlloc + Sync)) {
        let mut blocks = Vec::new();
        for seed in 0..8 {
            let steps = thread::spawn(move || {
                unsafe { take_random_steps(allocator, seed, &mut blocks) };
                blocks
            });
            blocks = steps.join().expect("no block was damaged");
        }

        // The threads have ended, so none of their bytes is pending.
        let in_use = blocks.iter().map(|block| block.1.size()).sum::<usize>() as f64;
        assert!(in_use > 20e6);
        assert_eq!(allocated_bytes(), in_use);

        let freeing = thread::spawn(move || {
            for block in blocks {
                unsafe { block.free(allocator) };
            }
            allocated_bytes()
        });
        let uncounted = freeing.join().expect("no block was damaged");
        assert!(uncounted <= PENDING_BYTES_MAX as f64);
        assert_eq!(allocated_bytes(), 0.0);
    }

    /// One test, since the count belongs to the process.
    #[test]
    fn blocks_keep_their_content_across_threads_and_all_go_back_to_the_heap() {
        check_across_threads(&Allocator::GLOBAL);

        // The address sanitizer knows the bounds only of the system's blocks.
        check_across_threads(&Allocator(System));
    }
}
