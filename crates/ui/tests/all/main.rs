//! The router as a browser sees it, on servers that are made up.

#![allow(clippy::unwrap_used)]

mod grpc;
mod login;
mod pages;
mod trouble;
