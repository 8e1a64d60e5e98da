//! mimalloc, and a count of the bytes in use, which it keeps only in its debug builds.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::sync::atomic::{AtomicIsize, Ordering::Relaxed};

use mimalloc::MiMalloc;

/// What a thread counts by itself, so that an allocation costs no atomic operation.
const PENDING_MAX: usize = 256 << 10;

static ALLOCATED: AtomicIsize = AtomicIsize::new(0);

struct PendingBytes(Cell<isize>);

impl Drop for PendingBytes {
    fn drop(&mut self) {
        ALLOCATED.fetch_add(self.0.take(), Relaxed);
    }
}

thread_local! {
    static PENDING: PendingBytes = const { PendingBytes(Cell::new(0)) };
}

#[inline]
fn count(change: isize) {
    let due = PENDING.try_with(|PendingBytes(pending)| {
        pending.set(pending.get() + change);
        (pending.get().unsigned_abs() > PENDING_MAX).then(|| pending.take())
    });
    if let Some(bytes) = due.unwrap_or(Some(change)) {
        ALLOCATED.fetch_add(bytes, Relaxed);
    }
}

/// What Rust code has allocated and not freed, and what the thread caches hold.
#[must_use]
pub fn allocated_bytes() -> f64 {
    ALLOCATED.load(Relaxed) as f64
}

/// Its methods are not inlined, so that the path through the thread cache stays short.
pub(super) struct CountedHeap;

// SAFETY: each method passes its arguments and its result through, and counting neither uses this allocator nor unwinds.
unsafe impl GlobalAlloc for CountedHeap {
    #[inline(never)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size().cast_signed());
        MiMalloc.alloc(layout)
    }

    #[inline(never)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size().cast_signed());
        MiMalloc.alloc_zeroed(layout)
    }

    #[inline(never)]
    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size.cast_signed() - layout.size().cast_signed());
        MiMalloc.realloc(pointer, layout, size)
    }

    #[inline(never)]
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(-layout.size().cast_signed());
        MiMalloc.dealloc(pointer, layout);
    }
}
