//! Generates the text of kubeconfig files with embedded credentials. No I/O.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kontiki_json::json;
use rustls_pki_types::PrivatePkcs8KeyDer;
use rustls_pki_types::pem::PemObject;
use yasna::Tag;

use crate::Identity;
use crate::pem::encode_pem;

/// A kubeconfig without a user, as in the ConfigMap `cluster-info`.
pub fn without_user(server: &str, ca_pem: &str) -> String {
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "", "cluster": {
            "server": server,
            "certificate-authority-data": STANDARD.encode(ca_pem),
        }}],
        "users": [],
        "contexts": [],
        "current-context": "",
    });
    format!("{config:#}\n")
}

/// The name of a cluster that was given none. It ends with a part of the hash of its CA.
pub fn default_cluster_name(ca_pem: &str) -> String {
    let pins = crate::ca::public_key_pins(ca_pem);
    let hash = pins.first().and_then(|pin| pin.rsplit(':').next());
    format!("kontiki-{:.8}", hash.unwrap_or_default())
}

/// The name of the cluster in the name of an entry that [`with_identity`] has written.
pub fn cluster_name_of_entry(entry: &str) -> Option<&str> {
    let (name, _server) = entry.split_once('/')?;
    let is_name = |c: char| c.is_ascii_alphanumeric() || "-.".contains(c);
    name.chars().all(is_name).then_some(name)
}

/// A kubeconfig for this server and identity, as JSON, which is valid YAML. Its context is
/// `USER@CLUSTER`.
///
/// Of entries with one name in several files, kubectl takes the first. So those of the cluster and
/// the user also have the server's address, in which a restored copy differs from its original.
pub fn with_identity(
    cluster: &str,
    server: &str,
    ca_pem: &str,
    user: &str,
    identity: &Identity,
) -> String {
    let context = format!("{user}@{cluster}");
    let cluster = &format!("{cluster}/{}", server.trim_start_matches("https://"));
    let user = &format!("{user}@{cluster}");
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": cluster, "cluster": {
            "server": server,
            "certificate-authority-data": STANDARD.encode(ca_pem),
        }}],
        "users": [{"name": user, "user": {
            "client-certificate-data": STANDARD.encode(&identity.cert_pem),
            "client-key-data": STANDARD.encode(client_key(&identity.key_pem)),
        }}],
        "contexts": [{"name": context, "context": {"cluster": cluster, "user": user}}],
        "current-context": context,
    });
    format!("{config:#}\n")
}

/// A private key as kubeconfigs have it: an EC key as `EC PRIVATE KEY` (RFC 5915). Clients in Java
/// take every other label for that of an RSA key. Other keys are returned unchanged.
pub fn client_key(key_pem: &str) -> String {
    let pkcs8 = PrivatePkcs8KeyDer::from_pem_slice(key_pem.as_bytes()).ok();
    let sec1 = pkcs8.and_then(|key| ec_private_key(key.secret_pkcs8_der()).ok());
    sec1.map_or_else(
        || key_pem.to_owned(),
        |der| encode_pem("EC PRIVATE KEY", &der),
    )
}

/// The `ECPrivateKey` in a key of PKCS #8, with its curve. Fails for a key without a named curve.
fn ec_private_key(pkcs8: &[u8]) -> yasna::ASN1Result<Vec<u8>> {
    let (curve, inner) = yasna::parse_der(pkcs8, |reader| {
        reader.read_sequence(|fields| {
            fields.next().read_u8()?;
            let curve = fields.next().read_sequence(|algorithm| {
                algorithm.next().read_oid()?;
                algorithm.next().read_oid()
            })?;
            Ok((curve, fields.next().read_bytes()?))
        })
    })?;
    let (secret, public) = yasna::parse_der(&inner, |reader| {
        reader.read_sequence(|fields| {
            fields.next().read_u8()?;
            Ok((fields.next().read_der()?, fields.next().read_der()?))
        })
    })?;
    Ok(yasna::construct_der(|writer| {
        writer.write_sequence(|fields| {
            fields.next().write_u8(1);
            fields.next().write_der(&secret);
            let parameters = fields.next();
            parameters.write_tagged(Tag::context(0), |writer| writer.write_oid(&curve));
            fields.next().write_der(&public);
        });
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ca::{Ca, CertificateProfile};

    #[test]
    fn the_key_has_the_label_of_its_algorithm_and_fits_the_certificate() {
        let ca = Ca::create("test").expect("a CA");
        let issued = ca.issue(&CertificateProfile::client("admin", "admins"));
        let mut identity = issued.expect("a certificate");
        identity.key_pem = client_key(&identity.key_pem);
        assert!(identity.key_pem.starts_with("-----BEGIN EC "));
        crate::tls::certified_key(&identity).expect("they belong together");
        assert_eq!(client_key(&identity.key_pem), identity.key_pem);
    }
}
