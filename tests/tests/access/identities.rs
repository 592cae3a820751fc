//! Cluster tests of identities that must not follow from copied or changed bytes.

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kontiki_pki::{CertificateSummary, ecdsa, tls};
use kontiki_tests::host::TestHost;
use kontiki_tests::master::TestMaster;
use kontiki_tests::{process, wait};

use super::{DEADLINE, create_user_kubeconfig, path_string};

#[test]
fn the_data_directory_of_a_master_has_no_private_key() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let mut master = TestMaster::new(&process::kontiki_path()?, 1)?;
    master.start(&["server", "--controllers", "*"])?;
    master.kubectl(&[
        "create",
        "secret",
        "generic",
        "s",
        "--from-literal=k=open-sesame!",
    ])?;
    let files_with_keys = |dir: &str| -> Result<String> {
        let pattern = "BEGIN [A-Z ]*PRIVATE KEY|open-sesame!|b3Blbi1zZXNhbWUh";
        let found = process::output("grep", &["-rlaE", pattern, &path_string(&master, dir)])?;
        Ok(String::from_utf8(found.stdout)?)
    };
    ensure!(files_with_keys("config")?.contains("peer.key"));
    let found = files_with_keys("data")?;
    ensure!(found.is_empty(), "{found}");
    Ok(())
}

#[test]
fn a_revoked_certificate_does_not_return_with_another_signature() -> Result<()> {
    let _host = TestHost::enter_new_network_namespace()?;
    let mut master = TestMaster::new(&process::kontiki_path()?, 1)?;
    master.start(&["server", "--controllers", "*"])?;
    let config = create_user_kubeconfig(&master)?;
    let jane =
        |args: &[&str]| process::run("kubectl", &[&["--kubeconfig", &config], args].concat());
    let issued = tls::certificates(&std::fs::read_to_string(master.path("jane.crt"))?)?.remove(0);
    let negated = STANDARD.encode(ecdsa::with_negated_signature(&issued).context("not ECDSA")?);
    let pem = format!("-----BEGIN CERTIFICATE-----\n{negated}\n-----END CERTIFICATE-----\n");
    jane(&[
        "config",
        "set",
        "users.jane.client-certificate-data",
        &STANDARD.encode(pem),
    ])?;
    jane(&["get", "--raw", "/api"])?;

    let summary = CertificateSummary::from_der(&issued).context("not a certificate")?;
    wait::until("the revocation", DEADLINE, || {
        master.run_kontiki(&["certs", "revoke", "--fingerprint", &summary.fingerprint])
    })?;
    wait::until("the refusal", DEADLINE, || {
        let answer = jane(&["get", "--raw", "/api"]);
        ensure!(format!("{answer:?}").contains("logged in"), "{answer:?}");
        Ok(())
    })
}
