//! Figures of the process itself, from the system and from tokio.

use std::time::{SystemTime, UNIX_EPOCH};

use mainstay_platform::{Memory, Process};
use metrics::{counter, gauge};

/// Sets the metrics that never change while the process runs.
pub(crate) fn started(version: &str, api_version: &str) {
    counter!("restarts", "service_name" => "server").increment(1);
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

/// Sets the gauges. One whose value the system does not provide is not shown.
pub(crate) fn measure() {
    if let Some(own) = Process::own() {
        if let Some(memory) = own.memory() {
            measure_memory(memory);
        }
        if let Some(threads) = own.threads() {
            gauge!("process_threads").set(threads as f64);
        }
        if let Some(time) = own.cpu_time() {
            // The facade's counters are integers, so this one is a gauge that only rises.
            gauge!("process_cpu_seconds_total").set(time);
        }
        if let Some(files) = own.open_files() {
            gauge!("process_open_fds").set(files as f64);
        }
        if let Some(files) = own.files_max() {
            gauge!("process_max_fds").set(files as f64);
        }
    }
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        gauge!("num_goroutines").set(runtime.metrics().num_alive_tasks() as f64);
    }
}

fn measure_memory(
    Memory {
        resident,
        anonymous,
        stack,
        ..
    }: Memory,
) {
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

/// Sets the gauges of what the allocators keep, from the bytes that Rust code uses, and the C library's total and free bytes.
pub fn measure_heaps(allocated: f64, malloc: Option<(f64, f64)>) {
    let anonymous = Process::own().and_then(|own| own.memory()?.anonymous);
    let (Some(anonymous), Some((total, free))) = (anonymous, malloc) else {
        return;
    };
    gauge!("mainstay_memory_used_bytes", "part" => "malloc_free").set(free);
    gauge!("mainstay_memory_used_bytes", "part" => "heap_free")
        .set((anonymous as f64 - total - allocated).max(0.0));
}

/// None where the system does not tell.
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    Some(Process::own()?.memory()?.resident)
}
