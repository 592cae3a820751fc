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

/// Whether the firmware boots only signed programs.
pub(crate) fn has_secure_boot() -> bool {
    const VARIABLE: &str =
        "/sys/firmware/efi/efivars/SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c";
    fs::read(VARIABLE).is_ok_and(|value| value.last() == Some(&1))
}

/// Makes the TPM refuse the key until the next boot. The call blocks briefly.
///
/// # Errors
/// The machine has Secure Boot, and its TPM refuses the command.
pub fn close() -> io::Result<()> {
    if !is_open() {
        return Ok(());
    }
    let device = File::options().read(true).write(true).open(DEVICE);
    judge(device.and_then(extend_closing_pcr), has_secure_boot())?;
    fs::write(CLOSED_MARKER, "")
}

/// Whether the boot goes on. Without Secure Boot any system could ask for the key, so a failure
/// exposes nothing. With it, a config without encryption may be that of a thief.
fn judge(extended: io::Result<()>, has_secure_boot: bool) -> io::Result<()> {
    match extended {
        Err(error) if has_secure_boot => Err(io::Error::other(format!(
            "the TPM fails ({error}); if no disk is encrypted, disable it in the firmware"
        ))),
        Err(error) => {
            tracing::warn!(%error, "the TPM fails");
            Ok(())
        }
        Ok(()) => Ok(()),
    }
}

fn extend_closing_pcr(mut device: impl Read + Write) -> io::Result<()> {
    // TPM2_PCR_Extend: tag, size and code; the PCR; a session with an empty password; one SHA-256.
    let command = [
        &[0x80, 0x02, 0, 0, 0, 65, 0, 0, 0x01, 0x82][..],
        &CLOSING_PCR.to_be_bytes(),
        &[0, 0, 0, 9, 0x40, 0, 0, 0x09, 0, 0, 0, 0, 0],
        &[0, 0, 0, 1, 0, 0x0b],
        &[0xff; 32],
    ];
    device.write_all(&command.concat())?;
    let mut response = [0xff; 64];
    let length = device.read(&mut response)?;
    match &response[..length] {
        [_, _, _, _, _, _, 0, 0, 0, 0, ..] => Ok(()),
        other => Err(io::Error::other(format!("it answers {other:02x?}"))),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn a_tpm_that_fails_stops_only_a_machine_with_secure_boot() {
        const TPM_RC_FAILURE: u16 = 0x101;
        let close = |code: u16, has_secure_boot| {
            let (device, mut tpm) = UnixStream::pair().expect("sockets");
            let response = [&[0x80, 0x01, 0, 0, 0, 10, 0, 0][..], &code.to_be_bytes()];
            tpm.write_all(&response.concat()).expect("written");
            judge(extend_closing_pcr(device), has_secure_boot)
        };
        close(0, true).expect("closed");
        close(TPM_RC_FAILURE, false).expect("the boot goes on");
        let error = close(TPM_RC_FAILURE, true).expect_err("the key is not protected");
        assert!(error.to_string().contains("disable it"), "{error}");
    }
}
