//! The C library's allocator, which only RocksDB uses much, and mimalloc, which the rest of the server uses.

#[expect(unsafe_code, reason = "this function takes only a flag")]
unsafe extern "C" {
    safe fn mi_collect(force: bool);
}

/// Returns what was freed to the system now. Neither allocator can reuse the memory of the other.
pub fn release_freed_memory() {
    mi_collect(true);
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    glibc::malloc_trim(0);
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod glibc {
    use std::ffi::{c_int, c_uint};

    pub const M_TRIM_THRESHOLD: c_int = -1;
    pub const M_MMAP_THRESHOLD: c_int = -3;

    #[repr(C)]
    pub struct Mallinfo {
        pub arena: c_uint,
        counts: [c_int; 3],
        pub hblkhd: c_uint,
        small_and_used: [c_int; 3],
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

/// Has large buffers returned to the system when they are freed. By default glibc raises that threshold to the largest buffer that it
/// has seen, and then keeps hundreds of megabytes in the arenas of its threads.
///
/// To be called before other threads start.
pub fn tune_allocator() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        glibc::mallopt(glibc::M_MMAP_THRESHOLD, 512 << 10);
        glibc::mallopt(glibc::M_TRIM_THRESHOLD, 1 << 20);
    }
}

/// The bytes that the C library has from the system, and how many of them are free. `None` where that is not known.
#[must_use]
pub fn malloc_bytes() -> Option<(f64, f64)> {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    return Some(glibc::mallinfo()).map(|info| {
        (
            f64::from(info.arena) + f64::from(info.hblkhd),
            info.fordblks.into(),
        )
    });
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
