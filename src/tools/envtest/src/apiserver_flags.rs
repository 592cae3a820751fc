//! [`ApiServerFlags`]: the flags of kube-apiserver, as the configuration of Kontiki's API server.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net};
use kontiki_apiserver::{
    AdmissionConfiguration, AnonymousAccess, ApiServerConfig, AuditConfig, AuditLogConfig,
    AuditPolicy, TokenIssuer,
};
use kontiki_base::BuildInfo;
use kontiki_pki::ca::FRONT_PROXY_COMMON_NAME;
use kontiki_pki::tls::ReloadableCertificate;
use kontiki_pki::{Ca, CertificateProfile, Identity, RevocationList};

use crate::arguments::{Arguments, read};
use crate::{Error, Extras, feature_gates, runtime_config};

pub(crate) const IGNORE_UNSUPPORTED_FLAG: &str = "kontiki-ignore-unsupported";

/// Flags that tune upstream's implementation, and change no response.
const TUNING_FLAGS: [&str; 20] = [
    "alsologtostderr",
    "contention-profiling",
    "default-watch-cache-size",
    "delete-collection-workers",
    "enable-aggregator-routing",
    "enable-priority-and-fairness",
    "endpoint-reconciler-type",
    "etcd-prefix",
    "kubelet-preferred-address-types",
    "logging-format",
    "logtostderr",
    "max-mutating-requests-inflight",
    "max-requests-inflight",
    "profiling",
    "shutdown-send-retry-after",
    "shutdown-watch-termination-grace-period",
    "storage-media-type",
    "v",
    "vmodule",
    "watch-cache",
];

/// Flags of which Kontiki has one value.
const FIXED_FLAGS: [(&str, &str); 6] = [
    ("allow-privileged", "true"),
    ("audit-log-format", "json"),
    ("enable-garbage-collector", "true"),
    ("insecure-port", "0"),
    ("service-account-lookup", "true"),
    ("storage-backend", "etcd3"),
];

/// The flags of kube-apiserver.
#[derive(Debug)]
pub struct ApiServerFlags {
    pub(crate) config: ApiServerConfig,
    pub(crate) etcd_url: String,
    pub(crate) serving_certificate_pem: String,
    pub(crate) extras: Extras,
    /// The flags that have no effect, or not their whole effect.
    pub warnings: Vec<String>,
}

/// The flags that remain, and those that were not honoured.
struct FlagReader {
    arguments: Arguments,
    unsupported: Vec<String>,
    warnings: Vec<String>,
}

impl ApiServerFlags {
    /// The answer to `--help`. envtest gives `--insecure-port` if a line begins with it.
    pub const HELP: &str = "Kontiki's stand-in for kube-apiserver in envtest. \
        The page \"Testing an operator\" of its documentation lists the flags.\n";

    /// Parses the flags, and reads their files.
    ///
    /// # Errors
    /// A flag is missing or not valid, or asks for what Kontiki does not have.
    pub fn parse(words: &[String]) -> Result<ApiServerFlags, Error> {
        let mut reader = FlagReader {
            arguments: Arguments::parse(words)?,
            unsupported: Vec::new(),
            warnings: Vec::new(),
        };
        let serving = reader.serving_identity()?;
        let config = reader.config(&serving)?;
        reader.check_features()?;
        let FlagReader {
            mut arguments,
            mut unsupported,
            mut warnings,
        } = reader;
        let etcd_url = arguments.take_required("etcd-servers")?;
        let extras = Extras::take(&mut arguments)?;
        let ignores_unsupported = arguments.take(IGNORE_UNSUPPORTED_FLAG)?.unwrap_or(false);
        for name in arguments.into_names() {
            match TUNING_FLAGS.contains(&name.as_str()) {
                true => warnings.push(format!("--{name} has no effect")),
                false => unsupported.push(format!("--{name}: Kontiki does not have this flag")),
            }
        }
        if !unsupported.is_empty() && !ignores_unsupported {
            return Err(Error::Unsupported(unsupported));
        }
        warnings.extend(unsupported);
        Ok(ApiServerFlags {
            config,
            etcd_url,
            serving_certificate_pem: serving.cert_pem,
            extras,
            warnings,
        })
    }
}

impl FlagReader {
    fn serving_identity(&mut self) -> Result<Identity, Error> {
        let dir: Option<String> = self.arguments.take("cert-dir")?;
        let mut file = |flag, name| match (self.arguments.take_file(flag)?, &dir) {
            (Some(text), _) => Ok(text),
            (None, Some(dir)) => read("cert-dir", &format!("{dir}/{name}")),
            (None, None) => Err(Error::flag("cert-dir", "it is required")),
        };
        Ok(Identity {
            cert_pem: file("tls-cert-file", "apiserver.crt")?,
            key_pem: file("tls-private-key-file", "apiserver.key")?,
        })
    }

    fn config(&mut self, serving: &Identity) -> Result<ApiServerConfig, Error> {
        let unusable = || Error::cannot("make the certificate for extension servers");
        let new_ca = |name| Ca::create(name).map_err(unusable());
        let front_proxy_ca = new_ca("front-proxy-ca")?;
        let front_proxy = front_proxy_ca
            .issue(&CertificateProfile::client(FRONT_PROXY_COMMON_NAME, ""))
            .and_then(|identity| ReloadableCertificate::new(&identity));
        let client_ca_pem = match self.arguments.take_file("client-ca-file")? {
            Some(pem) => pem,
            // The key is dropped, so no client has a certificate of this CA.
            None => new_ca("no-clients")?.cert_pem().to_owned(),
        };
        let localhost = IpAddr::from(Ipv4Addr::LOCALHOST);
        let address = self.arguments.take("bind-address")?.unwrap_or(localhost);
        let port = self.arguments.take("secure-port")?.unwrap_or(6443);
        let default_range = IpNet::from(Ipv4Net::new_assert([10, 0, 0, 0].into(), 24));
        let service_cidr = self.arguments.take("service-cluster-ip-range")?;
        let node_ports = self.node_ports()?;
        Ok(ApiServerConfig {
            served_version: kontiki_api::ServedVersion::default(),
            history_retention: tokio::sync::watch::channel(Duration::ZERO).1,
            listen: vec![SocketAddr::new(address, port)],
            advertise_address: self.arguments.take("advertise-address")?.unwrap_or(address),
            serving_certificate: ReloadableCertificate::new(serving)
                .map_err(Error::cannot("use the serving certificate"))?,
            client_ca_pem,
            retired_cas_pem: Vec::new(),
            revocations: RevocationList::default(),
            recent_clients: Arc::default(),
            service_account_key_pem: self.service_account_key()?,
            rotated_service_account_keys: None,
            service_account_issuer: self.token_issuer()?,
            anonymous_access: match self.arguments.take("anonymous-auth")? {
                Some(false) => AnonymousAccess::Denied,
                _ => AnonymousAccess::Allowed,
            },
            authentication_config: self.arguments.take_file("authentication-config")?,
            instance_authenticator: None,
            has_node_authorizer: self.has_node_authorizer(),
            kubelet_credentials: None,
            front_proxy_certificate: front_proxy.map_err(unusable())?,
            front_proxy_ca_pem: front_proxy_ca.cert_pem().to_owned(),
            never_dials_tunnelled_nodes: false,
            service_cidr: service_cidr.unwrap_or(default_range.into()),
            node_ports,
            admission: self.admission()?,
            custom_endpoints: None,
            dashboard: None,
            explain: None,
            audit: self.audit()?,
            memory: Arc::default(),
            build: BuildInfo::default(),
        })
    }

    fn node_ports(&mut self) -> Result<(u16, u16), Error> {
        const FLAG: &str = "service-node-port-range";
        let Some(text) = self.arguments.take::<String>(FLAG)? else {
            return Ok((30000, 32767));
        };
        let ends = text.split_once('-');
        let range = ends.and_then(|(first, last)| Some((first.parse().ok()?, last.parse().ok()?)));
        let range = range.filter(|(first, last)| 0 < *first && first <= last);
        range.ok_or_else(|| Error::flag(FLAG, format!("{text:?} is not FIRST-LAST")))
    }

    fn service_account_key(&mut self) -> Result<String, Error> {
        const SIGNING: &str = "service-account-signing-key-file";
        const VERIFYING: &str = "service-account-key-file";
        let key_pem = read(SIGNING, &self.arguments.take_required::<String>(SIGNING)?)?;
        for path in self.arguments.take_all(VERIFYING) {
            let pair = Identity {
                cert_pem: read(VERIFYING, &path)?,
                key_pem: key_pem.clone(),
            };
            if pair.cert_pem != key_pem && ReloadableCertificate::new(&pair).is_err() {
                self.warnings.push(format!(
                    "--{VERIFYING}={path} has no effect: tokens are verified with the signing key"
                ));
            }
        }
        Ok(key_pem)
    }

    fn token_issuer(&mut self) -> Result<TokenIssuer, Error> {
        const FLAG: &str = "service-account-issuer";
        let mut urls = self.arguments.take_all(FLAG).into_iter();
        let issuer = TokenIssuer {
            url: urls
                .next()
                .ok_or_else(|| Error::flag(FLAG, "it is required"))?,
            other_urls: urls.collect(),
            jwks_uri: self.arguments.take("service-account-jwks-uri")?,
        };
        for audience in self.arguments.take_list("api-audiences") {
            if !issuer.names_this_cluster(&audience) {
                self.unsupported.push(format!(
                    "--api-audiences={audience}: the audiences of Kontiki are its issuers"
                ));
            }
        }
        Ok(issuer)
    }

    fn has_node_authorizer(&mut self) -> bool {
        let modes = self.arguments.take_list("authorization-mode");
        let has = |name| modes.iter().any(|mode| mode == name);
        if !has("RBAC") || modes.iter().any(|mode| mode != "RBAC" && mode != "Node") {
            self.unsupported.push(format!(
                "--authorization-mode={}: Kontiki has RBAC and Node,RBAC",
                modes.join(",")
            ));
        }
        has("Node")
    }

    fn admission(&mut self) -> Result<AdmissionConfiguration, Error> {
        const FILE: &str = "admission-control-config-file";
        let mut admission = match self.arguments.take_file(FILE)? {
            Some(text) => AdmissionConfiguration::parse(&text).map_err(|e| Error::flag(FILE, e))?,
            None => AdmissionConfiguration::default(),
        };
        admission.use_upstreams_default_plugins();
        let enabled = self.arguments.take_list("enable-admission-plugins");
        let disabled = self.arguments.take_list("disable-admission-plugins");
        for (flag, names, is_enabled) in [
            ("enable-admission-plugins", &enabled, true),
            ("disable-admission-plugins", &disabled, false),
        ] {
            for name in names {
                if is_enabled && disabled.contains(name) {
                    // envtest disables ServiceAccount unless the suite removes that flag.
                    let reason = format!("{name} is in --disable-admission-plugins too");
                    return Err(Error::flag(flag, reason));
                }
                if let Err(e) = admission.set_plugin_enabled(name, is_enabled) {
                    self.unsupported.push(format!("--{flag}={name}: {e}"));
                }
            }
        }
        Ok(admission)
    }

    fn audit(&mut self) -> Result<Option<AuditConfig>, Error> {
        let arguments = &mut self.arguments;
        let policy = arguments.take_file("audit-policy-file")?;
        let path: Option<PathBuf> = arguments.take("audit-log-path")?;
        let size_mb = arguments.take("audit-log-maxsize")?.filter(|mb| *mb > 0);
        let age_days: u32 = arguments.take("audit-log-maxage")?.unwrap_or(0);
        let backups_max = arguments.take("audit-log-maxbackup")?.unwrap_or(0);
        // Upstream too logs nothing unless it has both.
        let (Some(policy), Some(path)) = (policy, path) else {
            return Ok(None);
        };
        if path.as_os_str() == "-" {
            let reason = "--audit-log-path=-: Kontiki writes the audit log only to a file";
            self.unsupported.push(reason.to_owned());
            return Ok(None);
        }
        Ok(Some(AuditConfig {
            policy: AuditPolicy::parse(&policy).map_err(|e| Error::flag("audit-policy-file", e))?,
            log: AuditLogConfig {
                path,
                size_bytes_max: u64::from(size_mb.unwrap_or(100_u32)) << 20,
                age_max: Duration::from_hours(24) * age_days,
                backups_max,
            },
        }))
    }

    /// Takes the flags for which Kontiki has no switches, and compares them with its behaviour.
    fn check_features(&mut self) -> Result<(), Error> {
        for (flag, fixed) in FIXED_FLAGS {
            if let Some(value) = self.arguments.take::<String>(flag)?.filter(|v| v != fixed) {
                let reason = format!("--{flag}={value}: Kontiki has only {fixed}");
                self.unsupported.push(reason);
            }
        }
        for (gate, is_on) in self.arguments.take_switches("feature-gates")? {
            let difference = feature_gates::difference(&gate, is_on);
            let reason = |why| format!("--feature-gates={gate}={is_on}: {why}");
            self.unsupported.extend(difference.map(reason));
        }
        for (key, is_on) in self.arguments.take_switches("runtime-config")? {
            let reason = format!(
                "--runtime-config={key}={is_on}: Kontiki serves all stable API versions, and no others"
            );
            // Suites give `api/all=true` in case that they need it.
            if is_on && runtime_config::is_wildcard(&key) {
                self.warnings.push(reason);
            } else if is_on != runtime_config::is_served(&key) {
                self.unsupported.push(reason);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses envtest's flags and further ones.
    fn parse(more: &str) -> Result<ApiServerFlags, Error> {
        let dir = tempfile::tempdir().unwrap();
        for (name, ca) in ["apiserver", "sa"].map(|name| (name, Ca::create(name).unwrap())) {
            std::fs::write(dir.path().join(format!("{name}.crt")), ca.cert_pem()).unwrap();
            std::fs::write(dir.path().join(format!("{name}.key")), ca.key_pem()).unwrap();
        }
        let line = format!(
            "--allow-privileged=true --authorization-mode=RBAC --bind-address=127.0.0.1 \
             --cert-dir=DIR --disable-admission-plugins=ServiceAccount --secure-port=4001 \
             --etcd-servers=http://127.0.0.1:4000 --service-account-issuer=https://127.0.0.1:4001/ \
             --service-account-key-file=DIR/sa.crt --service-account-signing-key-file=DIR/sa.key \
             --service-cluster-ip-range=10.0.0.0/24 {more}"
        );
        let line = line.replace("DIR", dir.path().to_str().unwrap());
        ApiServerFlags::parse(&Vec::from_iter(line.split(' ').map(String::from)))
    }

    #[test]
    fn flags_that_are_honoured_are_not_reported() {
        let flags = parse("").unwrap();
        assert!(flags.warnings.is_empty() && !flags.config.has_node_authorizer);
        assert_eq!(flags.extras, Extras::default());
        let flags = parse(
            "--authorization-mode=Node --service-node-port-range=100-200 \
             --feature-gates=UserNamespacesSupport=true --runtime-config=batch/v1,api/alpha=false \
             --enable-admission-plugins=NodeRestriction --disable-admission-plugins=AlwaysPullImages",
        );
        let flags = flags.unwrap();
        assert!(flags.warnings.is_empty() && flags.config.has_node_authorizer);
        assert_eq!(flags.config.node_ports, (100, 200));
    }

    #[test]
    fn flags_without_effect_are_reported() {
        for flag in [
            "--v",
            "--runtime-config=api/all=true",
            "--service-account-key-file=DIR/apiserver.crt",
        ] {
            let warnings = parse(flag).unwrap().warnings;
            let name = flag.split('=').next().unwrap();
            assert!(
                matches!(&warnings[..], [only] if only.starts_with(name)),
                "{warnings:?}"
            );
        }
    }

    #[test]
    fn missing_behaviour_is_refused_unless_the_user_accepts_it() {
        for flag in [
            "--token-auth-file",
            "--allow-privileged=false",
            "--feature-gates=CBORServingAndStorage=true",
            "--runtime-config=resource.k8s.io/v1beta1=true",
            "--runtime-config=batch/v1=false",
            "--enable-admission-plugins=AlwaysPullImages",
            "--disable-admission-plugins=RbacEscalation",
            "--api-audiences=api",
        ] {
            let Err(Error::Unsupported(reasons)) = parse(flag) else {
                panic!("{flag} is not refused");
            };
            assert!(
                matches!(&reasons[..], [only] if only.starts_with(flag)),
                "{reasons:?}"
            );
            let accepted = parse(&format!("{flag} --{IGNORE_UNSUPPORTED_FLAG}"));
            assert_eq!(accepted.unwrap().warnings, reasons);
        }
        for flag in [
            "--authorization-mode=Webhook",
            "--secure-port=https",
            "--client-ca-file=DIR/missing",
            "--enable-admission-plugins=ServiceAccount",
        ] {
            let message = parse(flag).unwrap_err().to_string();
            assert!(
                message.starts_with(flag.split('=').next().unwrap()),
                "{message}"
            );
        }
    }
}
