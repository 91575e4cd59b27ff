//! Returns freed memory to the operating system.
//!
//! By itself, glibc's allocator shrinks a heap only from its end. One live allocation there keeps all the memory that a
//! backlog has used. Only glibc has `malloc_trim`, so this does nothing on macOS.

use std::time::Duration;

use tokio::task::{JoinError, spawn_blocking};
use tokio_util::sync::CancellationToken;

/// A busy process soon needs the returned pages again, and pays a page fault for each.
const TRIM_INTERVAL: Duration = Duration::from_secs(15);

/// Returns the allocator's free pages at intervals, until `shutdown`.
pub async fn return_freed_memory(shutdown: CancellationToken) -> Result<(), JoinError> {
    while shutdown.run_until_cancelled(tokio::time::sleep(TRIM_INTERVAL)).await.is_some() {
        spawn_blocking(trim).await?;
    }
    Ok(())
}

fn trim() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    #[expect(unsafe_code, reason = "the standard library has no function for this")]
    // SAFETY: The function takes no pointer, and locks each arena while it works on it.
    unsafe {
        libc::malloc_trim(0);
    }
}
