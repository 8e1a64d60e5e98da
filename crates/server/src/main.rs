//! The `mainstay` binary.

use std::process::ExitCode;

use mainstay_storage_rocksdb::Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator::GLOBAL;

fn main() -> ExitCode {
    mainstay_server::main()
}
