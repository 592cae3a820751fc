//! Encrypts a recovery key for one machine. A locked machine has only the certificate of its
//! config, which others share, so the code on its console identifies it.

use kontiki_pki::SetupCode;

use super::proto::UnlockRequest;

const PURPOSE: &[u8] = b"unlock";

/// The request for the machine with this code; without one, for whichever machine answers.
pub(super) fn request(
    key: String,
    code: Option<&SetupCode>,
) -> Result<UnlockRequest, kontiki_pki::Error> {
    let mut request = UnlockRequest::default();
    match code {
        Some(code) => {
            request.encrypted_key = code.encryption_key().encrypt(PURPOSE, key.as_bytes())?;
        }
        None => request.key = key,
    }
    Ok(request)
}

/// The key of a request, on the machine that shows this code.
pub(super) fn recovery_key(
    request: UnlockRequest,
    code: Option<&SetupCode>,
) -> Result<String, &'static str> {
    if request.encrypted_key.is_empty() {
        return Ok(request.key);
    }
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
        let sent = request("sesame".into(), Some(&own)).expect("encrypted");
        assert!(sent.key.is_empty());
        assert!(recovery_key(sent.clone(), None).is_err());
        assert!(recovery_key(sent.clone(), Some(&other)).is_err());
        let earlier = request("sesame".into(), None).expect("a request");
        for accepted in [sent, earlier] {
            assert_eq!(recovery_key(accepted, Some(&own)).expect("read"), "sesame");
        }
    }
}
