//! The kernel's status of the real-time clock, as `adjtimex(2)` has it.

use std::io;
use std::time::Duration;

/// Tells the kernel that the clock is synchronised, and off by at most `error`. The kernel then
/// keeps the hardware clock up to date. The status ends with a step of the clock, or after about
/// nine hours without another call.
///
/// # Errors
/// The process may not set the clock, or the kernel still reports it as not synchronised.
#[allow(unsafe_code, reason = "rustix has no wrapper for this call")]
pub fn mark_synchronised(error: Duration) -> io::Result<()> {
    let error_us = error.as_micros().try_into().map_err(io::Error::other)?;
    // SAFETY: the struct has only integers.
    let mut request: libc::timex = unsafe { std::mem::zeroed() };
    // The status is zero, which clears `STA_UNSYNC`.
    request.modes = libc::ADJ_STATUS | libc::ADJ_MAXERROR | libc::ADJ_ESTERROR;
    request.maxerror = error_us;
    request.esterror = error_us;
    // SAFETY: `request` is valid for the read and the write.
    match unsafe { libc::adjtimex(&raw mut request) } {
        -1 => Err(io::Error::last_os_error()),
        libc::TIME_ERROR => Err(io::Error::other("the kernel does not accept the status")),
        _ => Ok(()),
    }
}
