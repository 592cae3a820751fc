//! Encrypts a recovery key for one machine. A locked machine has only the certificate of its
//! config, which others share, so the code on its console identifies it.

use kontiki_pki::SetupCode;

use super::proto::UnlockRequest;

const PURPOSE: &[u8] = b"unlock";

/// The request for the machine with this code.
pub(super) fn request(key: &str, code: &SetupCode) -> Result<UnlockRequest, kontiki_pki::Error> {
    let encrypted_key = code.encryption_key().encrypt(PURPOSE, key.as_bytes())?;
    Ok(UnlockRequest { encrypted_key })
}

/// The key of a request, on the machine that shows this code.
pub(super) fn recovery_key(
    request: &UnlockRequest,
    code: Option<&SetupCode>,
) -> Result<String, &'static str> {
    let code = code.ok_or("the state disk is not locked")?;
    let key = code
        .encryption_key()
        .decrypt(PURPOSE, &request.encrypted_key);
    let key = key.ok().and_then(|key| String::from_utf8(key).ok());
    key.ok_or("this machine shows another code on its console; check --code and --nodes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_machine_with_the_code_reads_a_recovery_key() {
        let [own, other] = [(); 2].map(|()| SetupCode::random().expect("a code"));
        let sent = request("sesame", &own).expect("encrypted");
        assert!(!String::from_utf8_lossy(&sent.encrypted_key).contains("sesame"));
        assert!(recovery_key(&sent, None).is_err());
        assert!(recovery_key(&sent, Some(&other)).is_err());
        assert!(recovery_key(&UnlockRequest::default(), Some(&own)).is_err());
        assert_eq!(recovery_key(&sent, Some(&own)).expect("read"), "sesame");
    }
}
