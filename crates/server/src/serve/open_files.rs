//! The limit of open files, and how the ports share it.
//!
//! Connections and the files of the stores count against the same limit. A store cannot go on when none is left, so
//! connections are limited below what the system allows, and for each port apart: however many connections clients
//! open, probes are still answered.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors that are reserved for the stores, for state transfers, and for connections to other nodes and servers.
const RESERVE: u64 = 2_048;
/// The highest limit that is requested. It is enough for any server; some systems would allow a thousand million.
const FILES_MAX: u64 = 1 << 20;
/// macOS refuses more than its kernel allows a process, also where the hard limit is unlimited. It accepts this much.
const OPEN_MAX: u64 = 10_240;
/// The most connections of each port; the gRPC API gets what is left.
const HTTP_MAX: u64 = 1_024;
const UI_MAX: u64 = 512;
const OPS_MAX: u64 = 64;
const OUTBOUND_MAX: u64 = RESERVE / 2;

/// The connection limit of each port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    pub grpc: usize,
    pub http: usize,
    pub ui: usize,
    pub ops: usize,
    /// For Nexus calls and callbacks. They come out of the reserve.
    pub outbound: usize,
}

/// Raises the limit of open files as far as the system allows, and divides it. The usual soft limit of 1,024 is there
/// for programs that use `select`, which fails with more; other programs may raise it.
pub fn share(has_http: bool, has_ui: bool) -> ConnectionLimits {
    let limit = getrlimit(Resource::Nofile);
    let current = limit.current.unwrap_or(FILES_MAX);
    let highest = limit.maximum.unwrap_or(FILES_MAX).min(FILES_MAX);

    let try_raise = |files: &u64| {
        let raised = Rlimit {
            current: Some(*files),
            ..limit
        };
        current < *files && setrlimit(Resource::Nofile, raised).is_ok()
    };
    // macOS may refuse `highest` even if the hard limit allows it, but accepts `OPEN_MAX`.
    let files = [highest, OPEN_MAX]
        .into_iter()
        .find(try_raise)
        .unwrap_or(current);

    let limits = ConnectionLimits::of(files, has_http, has_ui);
    tracing::info!(
        component = "network",
        files,
        connections = limits.grpc,
        "files that may be open"
    );
    limits
}

impl ConnectionLimits {
    /// Divides a limit of `files` descriptors among the ports.
    fn of(files: u64, has_http: bool, has_ui: bool) -> Self {
        let available = files - RESERVE.min(files / 2);
        let share = |divisor: u64, max: u64| max.min(available / divisor).max(1);

        let http = if has_http { share(4, HTTP_MAX) } else { 0 };
        let ui = if has_ui { share(8, UI_MAX) } else { 0 };
        let ops = share(16, OPS_MAX);
        let grpc = available.saturating_sub(http + ui + ops).max(1);

        let count = |limit: u64| usize::try_from(limit).unwrap_or(usize::MAX);
        Self {
            grpc: count(grpc),
            http: count(http),
            ui: count(ui),
            ops: count(ops),
            outbound: count((files / 10).clamp(1, OUTBOUND_MAX)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stores_always_have_some_left() {
        assert_eq!(
            ConnectionLimits::of(20_000, true, true),
            ConnectionLimits {
                grpc: 16_352,
                http: 1_024,
                ui: 512,
                ops: 64,
                outbound: 1_024
            }
        );
        assert_eq!(
            ConnectionLimits::of(1_024, true, false),
            ConnectionLimits {
                grpc: 352,
                http: 128,
                ui: 0,
                ops: 32,
                outbound: 102
            }
        );
        for files in [16, 100, 256, 4_096, 1 << 20] {
            let ConnectionLimits {
                grpc,
                http,
                ui,
                ops,
                ..
            } = ConnectionLimits::of(files, true, true);
            assert!(
                ((grpc + http + ui + ops) as u64) <= files - files.min(2 * RESERVE) / 2 + 3,
                "{files}"
            );
        }
    }
}
