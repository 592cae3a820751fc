//! [`LargeRequests`]: limits the memory of concurrent requests for large objects. Seats count
//! requests, whatever their size, and controllers take none.

use std::sync::Arc;

use kontiki_api::ApiError;
use kontiki_cost::ProcessMemory;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A write whose body and stored object have at most this size together does not wait.
const SMALL_WRITE_BYTES_MAX: usize = 64 << 10;
/// The parts into which the memory for large writes is divided.
const PERMITS: u32 = 1024;
/// A write holds about eight copies of its object, and all get an eighth of the memory.
const MEMORY_DIVISOR: u64 = 64;
/// More concurrent writes would only wait for the store, and the smallest master has to apply them.
const WRITES_BYTES_MAX: u64 = 32 << 20;

pub(crate) struct LargeRequests {
    memory: Arc<ProcessMemory>,
    writes: Arc<Semaphore>,
}

impl LargeRequests {
    pub(super) fn new(memory: Arc<ProcessMemory>) -> LargeRequests {
        let writes = Arc::new(Semaphore::new(PERMITS as usize));
        LargeRequests { memory, writes }
    }

    /// Waits for the turn of a write of so many bytes. While the memory is exhausted, large writes
    /// run one after the other: a decoded object can be thirty times its size.
    pub(crate) async fn admit_write(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        if bytes <= SMALL_WRITE_BYTES_MAX {
            return None;
        }
        let all_bytes = (self.memory.limit_bytes() / MEMORY_DIVISOR).clamp(1, WRITES_BYTES_MAX);
        let part = (bytes as u64 * u64::from(PERMITS)).div_ceil(all_bytes);
        let permits = match u32::try_from(part) {
            Ok(part) if !self.memory.is_exhausted() => part.min(PERMITS),
            _ => PERMITS,
        };
        self.writes.clone().acquire_many_owned(permits).await.ok()
    }

    /// Refuses to read large objects while the memory is exhausted. A read cannot wait for the
    /// others, which end only when their clients take the responses.
    pub(crate) fn admit_read(&self, is_large: bool) -> Result<(), ApiError> {
        if is_large && self.memory.is_exhausted() {
            let why = "this master is short of memory for large objects, please try again later";
            return Err(ApiError::too_many_requests(why, 1));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn concurrent_writes(memory: ProcessMemory, bytes: usize) -> usize {
        let requests = LargeRequests::new(Arc::new(memory));
        let admitted = (0..100).map_while(|_| requests.admit_write(bytes).now_or_never());
        Vec::from_iter(admitted).len()
    }

    #[test]
    fn large_writes_share_a_part_of_the_memory() {
        let idle = || ProcessMemory::measured_by(1 << 30, || 0);
        assert_eq!(concurrent_writes(idle(), 1 << 20), 16);
        assert_eq!(concurrent_writes(idle(), 100 << 20), 1);
        let exhausted = || ProcessMemory::measured_by(1 << 30, || 900 << 20);
        assert_eq!(concurrent_writes(exhausted(), 1 << 20), 1);
        assert_eq!(concurrent_writes(exhausted(), 1000), 100);
    }
}
