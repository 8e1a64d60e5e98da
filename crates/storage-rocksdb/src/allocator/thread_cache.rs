//! Freed blocks that a thread keeps for its next allocations: a stack for each size class, and 1.1 MiB in all.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ptr::null_mut;

use super::counted::CountedHeap;

/// Of every cached block. Also the smallest size.
const ALIGNMENT: usize = 16;
/// The futures of calls take several kilobytes.
const BLOCK_BYTES_MAX: usize = 16 << 10;
const CLASS_BYTES_MAX: usize = 32 << 10;
const CLASSES: usize = SizeClass::of_size(BLOCK_BYTES_MAX).index + 1;

/// Sizes that share their blocks. As in mimalloc, there are four for each power of two.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct SizeClass {
    index: usize,
    bytes: usize,
}

impl SizeClass {
    /// None if such blocks are not cached.
    #[inline(always)]
    pub(super) fn of(layout: Layout) -> Option<Self> {
        let size = layout.size();
        if size > 0 && size <= BLOCK_BYTES_MAX && layout.align() <= ALIGNMENT {
            Some(Self::of_size(size))
        } else {
            None
        }
    }

    #[inline(always)]
    const fn of_size(size: usize) -> Self {
        let units = (size - 1) / ALIGNMENT;
        let shift = (units | 4).ilog2() as usize - 2;
        let steps = units >> shift;
        Self {
            index: 4 * shift + steps,
            bytes: ((steps + 1) << shift) * ALIGNMENT,
        }
    }

    pub(super) fn layout(self) -> Layout {
        // SAFETY: the alignment is a power of two, and the size is small.
        unsafe { Layout::from_size_align_unchecked(self.bytes, ALIGNMENT) }
    }
}

/// Free blocks of one class. Each begins with the address of the next.
struct FreeList {
    head: Cell<*mut u8>,
    bytes: Cell<usize>,
}

struct ThreadCache([FreeList; CLASSES]);

thread_local! {
    static CACHE: ThreadCache =
        const { ThreadCache([const { FreeList { head: Cell::new(null_mut()), bytes: Cell::new(0) } }; CLASSES]) };
}

impl ThreadCache {
    #[inline(always)]
    fn pop(&self, class: SizeClass) -> Option<*mut u8> {
        let list = &self.0[class.index];
        if list.bytes.get() == 0 {
            return None;
        }
        let block = list.head.get();
        // SAFETY: the list owns the block, and `push` has written the link.
        list.head.set(unsafe { *block.cast() });
        list.bytes.set(list.bytes.get() - class.bytes);
        Some(block)
    }

    /// Returns whether there was room.
    #[inline(always)]
    unsafe fn push(&self, class: SizeClass, block: *mut u8) -> bool {
        let list = &self.0[class.index];
        let bytes = list.bytes.get() + class.bytes;
        if bytes > CLASS_BYTES_MAX {
            return false;
        }
        *block.cast() = list.head.replace(block);
        list.bytes.set(bytes);
        true
    }
}

impl Drop for ThreadCache {
    fn drop(&mut self) {
        for class in (ALIGNMENT..=BLOCK_BYTES_MAX)
            .step_by(ALIGNMENT)
            .map(SizeClass::of_size)
        {
            while let Some(block) = self.pop(class) {
                // SAFETY: the heap gave it with this layout.
                unsafe { CountedHeap.dealloc(block, class.layout()) };
            }
        }
    }
}

/// A block of this class, or null if there is no memory.
#[inline(always)]
pub(super) fn take(class: SizeClass) -> *mut u8 {
    match CACHE.try_with(|cache| cache.pop(class)) {
        Ok(Some(block)) => block,
        // SAFETY: no class has the size 0.
        _ => unsafe { CountedHeap.alloc(class.layout()) },
    }
}

/// Frees a block.
///
/// # Safety
/// The heap must have given it with the layout of this class, and nobody may use it any more.
#[inline(always)]
pub(super) unsafe fn put(class: SizeClass, block: *mut u8) {
    if !matches!(CACHE.try_with(|cache| cache.push(class, block)), Ok(true)) {
        CountedHeap.dealloc(block, class.layout());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_classes_fit_their_sizes_and_have_one_size_for_each_index() {
        let mut sizes = [None; CLASSES];
        for size in 1..=BLOCK_BYTES_MAX {
            let SizeClass { index, bytes } = SizeClass::of_size(size);
            assert!(
                (size..size + ALIGNMENT.max(size / 4)).contains(&bytes),
                "{size}"
            );
            assert_eq!(*sizes[index].get_or_insert(bytes), bytes, "{size}");
        }
    }
}
