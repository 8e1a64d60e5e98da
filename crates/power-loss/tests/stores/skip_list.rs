//! RocksDB draws the heights of its skip lists from a generator that it seeds with the thread's address. Heights take
//! room, and so move the moment at which a write buffer is full. The C API has no way to seed it.
#![allow(unsafe_code, reason = "it calls a function of RocksDB's C++")]

unsafe extern "C" {
    /// `Random::GetTLSInstance()`. The only member of a `Random` is its state.
    #[link_name = "_ZN7rocksdb6Random14GetTLSInstanceEv"]
    safe fn generator_of_this_thread() -> *mut u32;
}

/// Makes the heights the same in every process, for what this thread writes.
pub fn fix_heights() {
    // SAFETY: the generator belongs to this thread and lives as long. Its state may be any number from 1 to 2^31 - 2.
    unsafe { generator_of_this_thread().write(301) };
}
