//! Checks that a machine could start with a machine config.

use std::net::IpAddr;

use ipnet::IpNet;
use kontiki_base::error_chain;
use kontiki_config::machine::{self, ApiConfig, KeyPair, MachineConfig};
use kontiki_config::{FieldErrors, HostFacts, Layers, Origin};
use kontiki_pki::tls::ReloadableCertificate;
use kontiki_pki::{Ca, Identity};

/// Parses a machine config, and also checks its keys, and how its settings fit together.
///
/// # Errors
/// All errors of the first step that finds any.
pub fn parse(text: &str) -> Result<MachineConfig, FieldErrors> {
    let config = machine::parse(text)?;
    if let Some(api) = &config.machine_api {
        ReloadableCertificate::new(&api_identity(api))
            .map_err(|e| FieldErrors::at("machineAPI", error_chain(&e)))?;
    }
    if let Some(pair) = config.cluster.init.as_ref().and_then(|i| i.ca.as_ref()) {
        check_ca(pair, config.cluster.ca_pin.as_deref())?;
    }
    // The machine may not exist yet.
    let mut host = HostFacts::any();
    let links = config.network.links.iter();
    let addresses: Vec<IpAddr> = links.flat_map(|l| &l.addresses).map(IpNet::addr).collect();
    host.addresses.splice(..0, addresses);
    Layers::of(Origin::Flag, config.process_settings()).resolve(&host)?;
    Ok(config)
}

/// Checks that a key pair is a CA with this pin (the hash of the CA's public key).
///
/// # Errors
/// The key pair is not usable, or has another pin.
pub fn check_ca(pair: &KeyPair, pin: Option<&str>) -> Result<(), FieldErrors> {
    let actual = Ca::from_pem(&pair.certificate, pair.key.expose())
        .and_then(|ca| ca.public_key_pin())
        .map_err(|e| FieldErrors::at("cluster.init.ca", error_chain(&e)))?;
    match pin.filter(|wanted| wanted.to_lowercase() != actual) {
        Some(wanted) => Err(FieldErrors::at(
            "cluster.caPin",
            format!("{wanted} is not the pin of `cluster.init.ca`, which is {actual}"),
        )),
        None => Ok(()),
    }
}

/// The serving certificate of the machine API.
pub fn api_identity(api: &ApiConfig) -> Identity {
    Identity {
        cert_pem: api.certificate.clone(),
        key_pem: api.key.expose().to_owned(),
    }
}
