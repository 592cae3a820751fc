//! Keeps the key that the TPM has sealed from programs that are not part of the signed image.
//!
//! The key is bound to PCR 7, the state of Secure Boot, and to the initial value of PCR 15. The
//! machine extends PCR 15 before it runs anything from a writable disk or from a client, as either
//! can be an attacker's. The TPM then releases the key only after a reboot.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;

/// The TPM 2.0 behind the kernel's resource manager.
pub(crate) const DEVICE: &str = "/dev/tpmrm0";
const CLOSING_PCR: u32 = 15;
const CLOSED_MARKER: &str = "/run/tpm-closed";

/// The argument of `systemd-cryptenroll` with the policy.
pub(crate) fn policy_argument() -> String {
    format!("--tpm2-pcrs=7+{CLOSING_PCR}:sha256={}", "0".repeat(64))
}

/// Whether the machine has a TPM that may still release a key.
pub fn is_open() -> bool {
    Path::new(DEVICE).exists() && !Path::new(CLOSED_MARKER).exists()
}

/// Makes the TPM refuse the key until the next boot. The call blocks briefly.
///
/// # Errors
/// The TPM refuses the command.
pub fn close() -> io::Result<()> {
    if !is_open() {
        return Ok(());
    }
    // TPM2_PCR_Extend: tag, size and code; the PCR; a session with an empty password; one SHA-256.
    let command = [
        &[0x80, 0x02, 0, 0, 0, 65, 0, 0, 0x01, 0x82][..],
        &CLOSING_PCR.to_be_bytes(),
        &[0, 0, 0, 9, 0x40, 0, 0, 0x09, 0, 0, 0, 0, 0],
        &[0, 0, 0, 1, 0, 0x0b],
        &[0xff; 32],
    ];
    let mut device = File::options().read(true).write(true).open(DEVICE)?;
    device.write_all(&command.concat())?;
    let mut response = [0xff; 64];
    let length = device.read(&mut response)?;
    match &response[..length] {
        [_, _, _, _, _, _, 0, 0, 0, 0, ..] => fs::write(CLOSED_MARKER, ""),
        other => Err(io::Error::other(format!("the TPM answers {other:02x?}"))),
    }
}
