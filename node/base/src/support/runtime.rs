//! The threads, the allocator and the inherited signals of an `imprint` process.

use std::{io, num::NonZero, time::Duration};
use tokio::runtime::{Builder, Runtime};

/// Idle disk threads take jobs in turn, so even a light load keeps all that a burst has started unless this is short.
const IDLE_THREAD_LIFE: Duration = Duration::from_secs(1);

/// Half of the cores: disk threads and the kernel need the rest, and waking a spare worker costs more than a small append.
pub fn default_workers() -> usize {
    std::thread::available_parallelism()
        .map_or(1, NonZero::get)
        .div_ceil(2)
}

/// A node's runtime, with [`default_workers`] if `workers` is 0.
pub fn for_node(workers: u64) -> io::Result<Runtime> {
    imprint_raft::timers::start_ticks();
    let mut builder;
    match NonZero::new(workers as usize).map_or_else(default_workers, NonZero::get) {
        // It runs tasks first in, first out, so more of them share each socket write. Tasks that a finished sync wakes come
        // from the global queue, and should not wait for a whole round of the others.
        1 => {
            builder = Builder::new_current_thread();
            builder.global_queue_interval(2)
        }
        workers => {
            builder = Builder::new_multi_thread();
            builder.worker_threads(workers)
        }
    }
    .thread_keep_alive(IDLE_THREAD_LIFE)
    .enable_all()
    .build()
}

/// Has glibc reuse the buffers of large batches. By default it returns them to the kernel, which faults in and clears every page
/// again. An operator's `GLIBC_TUNABLES` takes precedence.
pub fn tune_allocator() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    if std::env::var_os("GLIBC_TUNABLES").is_none() {
        // Each arena keeps freed memory of its own.
        let arenas = i32::try_from(2 * default_workers()).unwrap_or(i32::MAX);
        #[allow(unsafe_code, reason = "mallopt has no safe wrapper")]
        // SAFETY: mallopt takes only integers, and the caller has not started a thread yet.
        unsafe {
            libc::mallopt(libc::M_MMAP_THRESHOLD, 16 << 20);
            libc::mallopt(libc::M_TRIM_THRESHOLD, 32 << 20);
            // A large calloc clears the padding that it takes from the end of the heap, which makes unused pages resident.
            libc::mallopt(libc::M_TOP_PAD, 0);
            libc::mallopt(libc::M_ARENA_MAX, arenas);
        }
    }
}

/// Returns the free pages within glibc's heap to the kernel. By itself glibc returns only those at the end. Blocks.
pub fn release_free_memory() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    #[allow(unsafe_code, reason = "malloc_trim has no safe wrapper")]
    // SAFETY: malloc_trim takes only an integer, and locks each arena.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Whether the command was started by `nohup` or the like. Listening for the signal would undo that.
#[allow(unsafe_code, reason = "a signal's disposition has no safe wrapper")]
pub fn ignores_hangup() -> bool {
    // SAFETY: `sigaction` is plain data for which zeros are valid, and without a new action the call only writes to it.
    unsafe {
        let mut current: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGHUP, std::ptr::null(), &raw mut current) == 0
            && current.sa_sigaction == libc::SIG_IGN
    }
}
