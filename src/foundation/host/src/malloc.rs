//! Configures the C library's allocator, which RocksDB uses.

/// Keeps glibc from holding on to freed memory. It has to be called before threads are started.
///
/// By default each of up to eight arenas for each core keeps its peak, and memtables move through
/// all of them, because whichever thread writes allocates them. With a fixed threshold their blocks
/// are mapped and unmapped instead.
#[allow(unsafe_code, reason = "only libc has mallopt")]
pub fn limit_retained_memory() {
    #[cfg(target_env = "gnu")]
    for (parameter, value) in [(libc::M_ARENA_MAX, 2), (libc::M_MMAP_THRESHOLD, 128 << 10)] {
        // SAFETY: `mallopt` takes no pointers, and refuses values that it does not support.
        unsafe { libc::mallopt(parameter, value) };
    }
}
