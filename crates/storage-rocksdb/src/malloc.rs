//! Settings of the C library's allocator, which only RocksDB uses much.

/// Has large buffers returned to the system when they are freed. By default glibc raises that threshold to the largest buffer that it
/// has seen, and then keeps hundreds of megabytes in the arenas of its threads.
///
/// To be called before other threads start.
pub fn tune_allocator() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        use std::ffi::c_int;

        const M_TRIM_THRESHOLD: c_int = -1;
        const M_MMAP_THRESHOLD: c_int = -3;
        #[expect(unsafe_code, reason = "the function takes two numbers, and checks them")]
        unsafe extern "C" {
            safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
        }
        mallopt(M_MMAP_THRESHOLD, 512 << 10);
        mallopt(M_TRIM_THRESHOLD, 1 << 20);
    }
}
