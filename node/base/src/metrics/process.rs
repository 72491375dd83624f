//! The standard `process_*` series of Prometheus, which have no prefix. They exist on Linux only.

use procfs::{ProcResult, process::Process};
use rustix::process::{Resource, getrlimit};
use std::fmt::{self, Write};

pub(super) fn encode(page: &mut String) -> fmt::Result {
    for (name, help, value) in read().unwrap_or_default() {
        let kind = if name.ends_with("_total") {
            "counter"
        } else {
            "gauge"
        };
        writeln!(page, "# HELP process_{name} {help}.")?;
        writeln!(page, "# TYPE process_{name} {kind}")?;
        writeln!(page, "process_{name} {value}")?;
    }
    Ok(())
}

fn read() -> ProcResult<Vec<(&'static str, &'static str, f64)>> {
    let process = Process::myself()?;
    let stat = process.stat()?;
    let seconds = |ticks: u64| ticks as f64 / procfs::ticks_per_second() as f64;
    let limit = |resource| getrlimit(resource).current.unwrap_or(u64::MAX) as f64;
    let cpu = seconds(stat.utime + stat.stime);
    let started = procfs::boot_time_secs()? as f64 + seconds(stat.starttime);
    let resident = (stat.rss * procfs::page_size()) as f64;
    let (open, most) = (process.fd_count()? as f64, limit(Resource::Nofile));
    Ok(vec![
        ("cpu_seconds_total", "User and system CPU time", cpu),
        ("start_time_seconds", "Start, in Unix time", started),
        ("resident_memory_bytes", "Resident memory", resident),
        ("virtual_memory_bytes", "Virtual memory", stat.vsize as f64),
        (
            "virtual_memory_max_bytes",
            "Virtual memory limit",
            limit(Resource::As),
        ),
        ("open_fds", "Open file descriptors", open),
        ("max_fds", "File descriptor limit", most),
        ("threads", "Threads", stat.num_threads as f64),
    ])
}
