//! The order of modules in the crates that have many: which folder of `src`, or file beside the folders, may use which.

/// The order in one crate. Its roots, `lib.rs` and `main.rs`, need no place in it: they may name all modules, and all may
/// use what they define themselves.
pub struct Crate {
    /// Its folder below `crates`; for a crate elsewhere, its path from the top of the repository.
    pub name: &'static str,
    /// Read from left to right: a module may use all that stand behind an arrow to its right, and none beside it.
    pub order: &'static str,
    /// What is allowed besides: who, whom, and why.
    pub more: &'static [(&'static str, &'static str, &'static str)],
    /// Modules that use each other, and why.
    pub circles: &'static [(&'static str, &'static str)],
}

pub const CRATES: &[Crate] = &[
    Crate {
        name: "node",
        order: "shutdown salvage memory_audit outbox_mistakes → start → service_impl peer_server → calls → cluster jobs upkeep → leader → queues
            → backup → entities nexus → lists metadata → routing → groups → node → group_opener → state_machine → state → metrics
            → namespace_registry peer_messages → service → config → feature_level clock damage discard_log evidence resources → namespace_record shed_results",
        more: &[],
        circles: &[],
    },
    Crate {
        name: "engine",
        order: "repairs → due_timers messages migration → reserved_polls → activity_commands commands batch outbound schedule task_queue_config
            → workflow standalone_activity → relations nexus → tasks → rules → state → error_codec → error failures note",
        more: &[],
        circles: &[
            (
                "state tasks",
                "when a run changes, its speculative workflow task becomes a stored one, which dispatches it",
            ),
        ],
    },
    Crate {
        name: "consensus",
        order: "salvage → group parsers offline → timing → state → peer → log → config → wire → leadership metrics scheduling → error",
        more: &[],
        circles: &[],
    },
    Crate {
        name: "server",
        order: "surface cli_reference → examples → cli error → commands → config shell → serve
            → child client data_dir first_words output processes times → durations → global_flags → telemetry",
        more: &[],
        circles: &[],
    },
    Crate {
        name: "sim/harness",
        order: "runner → play scale_out → scenario → world → shape → workload → scripts → models → worker → oracle → client
            → mutants engine_panic → fault journal ledger observations usage → conventions coverage descriptors violation",
        more: &[],
        circles: &[],
    },
];
