//! Metrics of the process itself, from the operating system and from tokio.

use std::time::{SystemTime, UNIX_EPOCH};

use mainstay_platform::{Memory, Process};
use metrics::{counter, gauge};

use crate::labels::LabelStyle;

/// Sets the metrics that never change while the process runs.
pub(crate) fn record_start(style: LabelStyle, version: &str, api_version: &str) {
    let roles: &[&'static str] = match style {
        LabelStyle::Mainstay => &["server"],
        LabelStyle::Temporal => &["frontend", "history", "matching", "worker"],
    };
    for role in roles {
        counter!("restarts", "service_name" => *role).increment(1);
    }

    let labels = [
        ("build_version", version.to_owned()),
        ("server_version", api_version.to_owned()),
    ];
    gauge!("build_information", &labels).set(1.0);

    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0.0, |since| since.as_secs_f64());
    gauge!("process_start_time_seconds").set(now);
}

/// Sets the gauges of the process. One whose value the system does not provide is not exported.
pub(crate) fn measure() {
    if let Some(process) = Process::own() {
        if let Some(memory) = process.memory() {
            measure_memory(memory);
        }
        if let Some(threads) = process.threads() {
            gauge!("process_threads").set(threads as f64);
        }
        if let Some(time) = process.cpu_time() {
            // The facade's counters are integers, so this one is a gauge that only rises.
            gauge!("process_cpu_seconds_total").set(time);
        }
        if let Some(files) = process.open_files() {
            gauge!("process_open_fds").set(files as f64);
        }
        if let Some(files) = process.files_max() {
            gauge!("process_max_fds").set(files as f64);
        }
    }

    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        // Temporal's dashboards use this name, and tokio's tasks are the closest match.
        gauge!("num_goroutines").set(runtime.metrics().num_alive_tasks() as f64);
    }
}

/// Sets the memory gauges, most of which have the names of Temporal's.
fn measure_memory(memory: Memory) {
    let Memory {
        resident,
        anonymous,
        stack,
        ..
    } = memory;

    gauge!("memory_allocated").set(resident as f64);
    gauge!("process_resident_memory_bytes").set(resident as f64);
    if let Some((anonymous, stack)) = anonymous.zip(stack) {
        gauge!("memory_heap").set(anonymous as f64);
        gauge!("memory_heapinuse").set(anonymous as f64);
        gauge!("memory_stack").set(stack as f64);
        gauge!("mainstay_memory_used_bytes", "part" => "code")
            .set(resident.saturating_sub(anonymous) as f64);
    }
}

/// Sets the gauges of the memory that the allocators hold but that is not in use. `allocated` is the bytes that Rust
/// code uses; `malloc` is the total and the free bytes of the C library's heap.
pub fn measure_heaps(allocated: f64, malloc: Option<(f64, f64)>) {
    let anonymous = Process::own().and_then(|process| process.memory()?.anonymous);
    let (Some(anonymous), Some((total, free))) = (anonymous, malloc) else {
        return;
    };

    gauge!("mainstay_memory_used_bytes", "part" => "malloc_free").set(free);
    gauge!("mainstay_memory_used_bytes", "part" => "heap_free")
        .set((anonymous as f64 - total - allocated).max(0.0));
}

/// The resident memory of this process; `None` if the system does not report it.
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    Some(Process::own()?.memory()?.resident)
}
