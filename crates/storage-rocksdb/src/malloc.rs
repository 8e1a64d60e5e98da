//! Controls the two allocators of the process: the C library's, which only RocksDB uses much, and mimalloc, which the
//! rest of the server uses.

#[expect(unsafe_code, reason = "this function takes only a flag")]
unsafe extern "C" {
    safe fn mi_collect(force: bool);
}

/// Returns freed memory to the system now. This matters because neither allocator can reuse the other's memory.
pub fn release_freed_memory() {
    mi_collect(true);
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    glibc::malloc_trim(0);
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod glibc {
    use std::ffi::{c_int, c_uint};

    /// The parameter for how much free memory at the top of the heap is kept.
    pub const M_TRIM_THRESHOLD: c_int = -1;
    /// The parameter for the size from which an allocation is mapped by itself.
    pub const M_MMAP_THRESHOLD: c_int = -3;

    /// glibc's `struct mallinfo`. Fields that are not needed are grouped in arrays.
    #[repr(C)]
    pub struct Mallinfo {
        /// The bytes in arenas.
        pub arena: c_uint,
        counts: [c_int; 3],
        /// The bytes in allocations that are mapped by themselves.
        pub hblkhd: c_uint,
        small_and_used: [c_int; 3],
        /// The free bytes in arenas.
        pub fordblks: c_uint,
        keepcost: c_int,
    }

    #[expect(unsafe_code, reason = "these functions take and return only numbers")]
    unsafe extern "C" {
        pub safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
        pub safe fn malloc_trim(pad: usize) -> c_int;
        pub safe fn mallinfo() -> Mallinfo;
    }
}

/// Makes glibc return large buffers to the system when they are freed. By default it raises that threshold to the
/// largest buffer that it has seen, and then keeps hundreds of megabytes in the arenas of its threads.
///
/// Call this before other threads start.
pub fn tune_allocator() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        glibc::mallopt(glibc::M_MMAP_THRESHOLD, 512 << 10);
        glibc::mallopt(glibc::M_TRIM_THRESHOLD, 1 << 20);
    }
}

/// The bytes that the C library has obtained from the system, and how many of them are free. Returns `None` without
/// glibc.
#[must_use]
pub fn malloc_bytes() -> Option<(f64, f64)> {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        let info = glibc::mallinfo();
        let obtained = f64::from(info.arena) + f64::from(info.hblkhd);
        Some((obtained, f64::from(info.fordblks)))
    }
    #[cfg(not(all(target_os = "linux", target_env = "gnu")))]
    None
}

#[cfg(test)]
#[expect(unsafe_code, reason = "an allocator's interface is unsafe")]
mod tests {
    use std::alloc::{GlobalAlloc, Layout};

    use mimalloc::MiMalloc;

    use super::*;

    #[test]
    fn blocks_in_use_survive_the_release_of_freed_memory() {
        let layout = Layout::new::<u64>();
        let of_mimalloc = unsafe { MiMalloc.alloc(layout) }.cast::<u64>();
        unsafe { of_mimalloc.write(7) };
        let of_system = vec![7_u8; 1 << 20];

        tune_allocator();
        release_freed_memory();

        assert_eq!(unsafe { of_mimalloc.read() }, 7);
        assert!(of_system.iter().all(|byte| *byte == 7));
        assert!(malloc_bytes().is_none_or(|(total, free)| free <= total));
        unsafe { MiMalloc.dealloc(of_mimalloc.cast(), layout) };
    }
}
