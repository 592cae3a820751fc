//! Limits the resident memory of this process: that of the C library's allocator, which RocksDB
//! uses, and the pages of the program.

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

/// Undoes what mimalloc does when it starts: it turns huge pages off for the process, which all
/// children would inherit, and so all pods. It still asks for none.
pub fn allow_huge_pages() {
    // Only a kernel that lacks the flag refuses this.
    let _ = rustix::thread::disable_transparent_huge_pages(false);
}

/// Unmaps the code and the constants of the program, and marks their pages as inactive. They stay
/// in the page cache, from where those that are still used are mapped again.
///
/// A start runs much code once. Its pages would count as the working set of the node, which the
/// kubelet withholds from pods.
#[allow(unsafe_code, reason = "only libc knows the segments of the program")]
pub fn release_program_pages() {
    unsafe extern "C" fn release(
        object: *mut libc::dl_phdr_info,
        _size: usize,
        _data: *mut libc::c_void,
    ) -> libc::c_int {
        // SAFETY: the loader passes a valid description, with this many program headers.
        let (base, segments) = unsafe {
            let object = &*object;
            let segments = std::slice::from_raw_parts(object.dlpi_phdr, object.dlpi_phnum.into());
            (object.dlpi_addr, segments)
        };
        let page = page_bytes();
        for segment in segments {
            let start = (base + segment.p_vaddr).next_multiple_of(page);
            let end = (base + segment.p_vaddr + segment.p_memsz) / page * page;
            if segment.p_type != libc::PT_LOAD || segment.p_flags & libc::PF_W != 0 || end <= start
            {
                continue;
            }
            for advice in [libc::MADV_COLD, libc::MADV_DONTNEED] {
                // SAFETY: these are whole pages of a segment that nothing writes to, not even
                // relocations, so the file has the same bytes. After an error they stay mapped.
                unsafe { libc::madvise(start as _, (end - start) as _, advice) };
            }
        }
        // The program comes first, and other processes share the libraries.
        1
    }
    // SAFETY: `release` has the expected signature, and does not use the data.
    unsafe { libc::dl_iterate_phdr(Some(release), std::ptr::null_mut()) };
}

/// The resident memory of this process that no file backs; zero without `/proc`.
pub fn anonymous_bytes() -> u64 {
    let text = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let mut pages = text.split(' ').skip(1).map(|n| n.parse().unwrap_or(0_u64));
    let (resident, shared) = (pages.next().unwrap_or(0), pages.next().unwrap_or(0));
    resident.saturating_sub(shared) * page_bytes()
}

#[allow(unsafe_code, reason = "only libc has getauxval")]
fn page_bytes() -> u64 {
    // SAFETY: `getauxval` takes no pointers.
    unsafe { libc::getauxval(libc::AT_PAGESZ) }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn constants_are_unmapped_and_keep_their_values() {
        // Large, because the kernel maps up to 2 MiB around each page that is read.
        static CONSTANT: [u8; 6 << 20] = [7; 6 << 20];
        let byte = black_box(&CONSTANT[3 << 20]);
        let pagemap = std::fs::File::open("/proc/self/pagemap").expect("readable");
        let is_mapped = || {
            let mut entry = [0; 8];
            let at = std::ptr::from_ref(byte) as u64 / page_bytes() * 8;
            pagemap.read_exact_at(&mut entry, at).expect("an entry");
            u64::from_ne_bytes(entry) >> 63 == 1
        };
        assert!(*black_box(byte) == 7 && is_mapped());
        release_program_pages();
        assert!(!is_mapped());
        assert_eq!(*black_box(byte), 7);
    }
}
