//! This crate has no code. Its build script says in one sentence which tools are missing to compile RocksDB, before
//! that fails with pages of output.
//!
//! The script must run early. Cargo first builds the crates that most others wait for, and more of them wait for
//! `mainstay-tls` than for RocksDB. So `mainstay-tls` depends on this crate.
