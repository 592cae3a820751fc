//! `kontiki machine init`: generates the secrets of a new cluster, and writes its machine configs
//! and admin kubeconfig to a directory.
//!
//! Only the file for `kontiki machine bootstrap` contains the CA key. That file stays with the
//! administrator: the key is never in machine configs or cloud user data.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use kontiki_backup::Upload;
use kontiki_config::machine::{
    ApiConfig, ClusterConfig, InitConfig, KeyPair, MachineConfig, MachineRole,
};
use kontiki_json::{Value, json};
use kontiki_pki::encryption::{self, EncryptionKey, RECOVERY_FILE};
use kontiki_pki::files::{self, ReadableBy};
use kontiki_pki::{BootstrapToken, Ca, CertificateProfile, Identity, Lifetime, kubeconfig};
use kontiki_snapshot::transfer;

use super::restore::{FoundSnapshot, SnapshotAccess};

/// The file for `machine bootstrap`.
pub(super) const BOOTSTRAP_FILE: &str = "bootstrap.yaml";
/// The variables of the terraform modules. Terraform loads files with this suffix automatically.
pub(super) const TERRAFORM_VARIABLES_FILE: &str = "kontiki.auto.tfvars.json";

/// Options of `machine init`.
#[derive(Debug, clap::Args)]
pub(crate) struct MachineInit {
    /// The address of the first master, of each master, or of a load balancer in front of the
    /// masters
    #[arg(long, value_name = "HOST:PORT", required_unless_present = "terraform")]
    endpoint: Vec<String>,
    /// Runs pods on masters too
    #[arg(long, conflicts_with = "terraform")]
    pods_on_masters: bool,
    /// Writes the secrets as variables of the terraform modules, which create the machine configs
    #[arg(long, conflicts_with = "endpoint")]
    terraform: bool,
    /// The directory to write to; existing files are not overwritten
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Writes the configs for new machines of this snapshot's cluster, on which `kontiki machine
    /// bootstrap` restores it. A directory or s3://BUCKET/PREFIX stands for its newest whole
    /// snapshot
    #[arg(long, value_name = "SNAPSHOT")]
    from_snapshot: Option<String>,
    #[command(flatten)]
    access: SnapshotAccess,
}

/// The snapshot that belongs to a file for `machine bootstrap`.
pub(super) fn snapshot_beside(bootstrap_file: &Path) -> PathBuf {
    bootstrap_file.with_extension("snapshot")
}

/// The secrets of a new cluster.
struct Secrets {
    ca: Ca,
    master_token: BootstrapToken,
    worker_token: BootstrapToken,
    /// The initial serving certificate of the machine API of workers.
    api_identity: Identity,
    /// That of masters. Workers never get it.
    master_api_identity: Identity,
}

impl Secrets {
    /// `api_lifetime` is the lifetime of the certificate in the machine configs. Machines that have
    /// joined get certificates from the cluster.
    fn create(ca: Ca, api_lifetime: Lifetime) -> Result<Secrets> {
        Ok(Secrets {
            api_identity: ca.issue(&CertificateProfile::machine_api(api_lifetime))?,
            master_api_identity: ca
                .issue(&CertificateProfile::machine_api(api_lifetime).for_master())?,
            ca,
            master_token: BootstrapToken::random()?,
            worker_token: BootstrapToken::random()?,
        })
    }

    /// The administrator's kubeconfig.
    fn admin_kubeconfig(&self, server: &str) -> Result<String> {
        let user = "kubernetes-admin";
        let identity = self.ca.issue(&CertificateProfile::client(
            user,
            kontiki_api::user::CLUSTER_ADMINS,
        ))?;
        let ca = self.ca.cert_pem();
        Ok(kubeconfig::with_identity(
            &kubeconfig::default_cluster_name(ca),
            server,
            ca,
            user,
            &identity,
        ))
    }

    /// The part of a machine config that creates a cluster: CA and initial tokens.
    fn bootstrap_config(&self) -> MachineConfig {
        let init = InitConfig {
            ca: Some(KeyPair {
                certificate: self.ca.cert_pem().to_owned(),
                key: self.ca.key_pem().into(),
            }),
            master_token: Some(self.master_token.text().into()),
            worker_token: Some(self.worker_token.text().into()),
        };
        MachineConfig {
            cluster: ClusterConfig {
                init: Some(init),
                ..ClusterConfig::default()
            },
            ..MachineConfig::new(MachineRole::Master)
        }
    }

    /// The machine configs of masters and of workers.
    fn machine_configs(
        &self,
        endpoints: &[String],
        pods_on_masters: bool,
    ) -> Result<[MachineConfig; 2]> {
        let master = if pods_on_masters {
            MachineRole::MasterWorker
        } else {
            MachineRole::Master
        };
        let pin = self.ca.public_key_pin()?;
        let config = |role, token: &BootstrapToken, identity: &Identity| MachineConfig {
            cluster: ClusterConfig {
                endpoints: endpoints.to_vec(),
                token: Some(token.text().into()),
                ca_pin: Some(pin.clone()),
                init: None,
            },
            machine_api: Some(ApiConfig {
                ca: self.ca.cert_pem().to_owned(),
                certificate: identity.cert_pem.clone(),
                key: identity.key_pem.as_str().into(),
            }),
            ..MachineConfig::new(role)
        };
        Ok([
            config(master, &self.master_token, &self.master_api_identity),
            config(MachineRole::Worker, &self.worker_token, &self.api_identity),
        ])
    }

    /// The variable `secrets` of the terraform modules.
    fn terraform_variables(&self) -> Result<Value> {
        Ok(json!({"secrets": {
            "api_certificate": self.api_identity.cert_pem,
            "api_key": self.api_identity.key_pem,
            "ca_certificate": self.ca.cert_pem(),
            "ca_pin": self.ca.public_key_pin()?,
            "master_api_certificate": self.master_api_identity.cert_pem,
            "master_api_key": self.master_api_identity.key_pem,
            "master_token": self.master_token.text(),
            "worker_token": self.worker_token.text(),
        }}))
    }
}

pub(super) async fn run(args: &MachineInit) -> Result<String> {
    let Some(snapshot) = &args.from_snapshot else {
        args.access.ensure_is_unused()?;
        return write_files(args, None);
    };
    let found = args.access.find(snapshot, Path::new(".")).await?;
    // The snapshot comes first, so that no crash leaves configs that bootstrap an empty cluster.
    let file = snapshot_beside(&args.dir.join(BOOTSTRAP_FILE));
    refuse_existing(&args.dir.join(BOOTSTRAP_FILE))?;
    std::fs::create_dir_all(&args.dir)?;
    let upload = Upload::to_file(&file).await?;
    transfer::copy(found.location.read().await?, upload, drop).await?;
    let mut out = write_files(args, Some(&found))?;
    writeln!(
        out,
        "{}: the cluster as it was at {}, which `kontiki machine bootstrap` restores",
        file.display(),
        transfer::snapshot_name(&found.verified.summary.header).time
    )?;
    if !args.pods_on_masters && !args.terraform {
        out += "These masters run no pods. If the former ones did, repeat this with --pods-on-masters and another --dir.\n";
    }
    Ok(out)
}

fn refuse_existing(file: &Path) -> Result<()> {
    if file.exists() {
        bail!(
            "{} already exists; a cluster may depend on it, so choose another directory with --dir",
            file.display()
        );
    }
    Ok(())
}

fn write_files(args: &MachineInit, snapshot: Option<&FoundSnapshot>) -> Result<String> {
    let (ca, recovery_file) = if let Some(found) = snapshot {
        let keys = &found.verified.section.keys;
        let ca = Ca::from_pem(&keys.ca_cert_pem, &keys.ca_key_pem)?;
        let mut recovery_keys = found.keys.clone();
        // A cluster from before the recovery file starts with the key that follows from its CA.
        if found.verified.authenticated_by.is_none() {
            recovery_keys =
                recovery_keys.with_key(EncryptionKey::first_recovery_key(ca.key_pem())?);
        }
        (ca, recovery_keys.file_text())
    } else {
        refuse_existing(&snapshot_beside(&args.dir.join(BOOTSTRAP_FILE)))?;
        // The argument is the common name of the CA.
        let ca = Ca::create("kubernetes")?;
        let key = EncryptionKey::first_recovery_key(ca.key_pem())?;
        (ca, encryption::file_text(&[key]))
    };
    // On clouds, every process on a machine can read its user data.
    let api_lifetime = if args.terraform {
        Lifetime::Week
    } else {
        Lifetime::SameAsCa
    };
    let secrets = Secrets::create(ca, api_lifetime)?;
    let (server, mut outputs) = if args.terraform {
        let text = format!("{:#}\n", secrets.terraform_variables()?);
        let purpose = "the machines' secrets, which terraform reads from here";
        // `terraform apply` sets the address.
        (
            "https://127.0.0.1:6443".to_owned(),
            vec![(TERRAFORM_VARIABLES_FILE, purpose, text)],
        )
    } else {
        let configs = secrets.machine_configs(&args.endpoint, args.pods_on_masters)?;
        let [master, worker] = configs.map(|c| c.to_yaml());
        // Validates the endpoints before any file is written.
        kontiki_config::machine::parse(&worker)?;
        let outputs = vec![
            ("master.yaml", "each master", master),
            ("worker.yaml", "each worker", worker),
        ];
        (format!("https://{}", args.endpoint[0]), outputs)
    };
    let bootstrap = secrets.bootstrap_config().to_yaml();
    let admin = secrets.admin_kubeconfig(&server)?;
    outputs.extend([
        (
            BOOTSTRAP_FILE,
            "the cluster's initial secrets, for `kontiki machine bootstrap`",
            bootstrap,
        ),
        ("admin.kubeconfig", "the administrator's access", admin),
        (
            RECOVERY_FILE,
            "opens the cluster's snapshots; keep it in a safe place",
            recovery_file,
        ),
    ]);
    for (name, _, text) in &outputs {
        let path = args.dir.join(name);
        // The recovery file may be the one that has opened the snapshot.
        if files::read(&path)?.as_ref() != Some(text) {
            refuse_existing(&path)?;
        }
    }
    let mut out = String::new();
    for (name, purpose, text) in outputs {
        let path = args.dir.join(name);
        files::write(&path, &text, ReadableBy::Owner)?;
        writeln!(out, "{}: {purpose}", path.display())?;
    }
    Ok(out)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn run_machine_init(dir: &Path, terraform: bool) -> Result<String> {
        let endpoint = if terraform {
            vec![]
        } else {
            vec!["192.0.2.1:6443".to_owned()]
        };
        let args = MachineInit {
            endpoint,
            pods_on_masters: true,
            terraform,
            dir: dir.to_owned(),
            from_snapshot: None,
            access: SnapshotAccess::default(),
        };
        write_files(&args, None)
    }

    #[test]
    fn the_machine_configs_are_valid_and_have_common_secrets() {
        let dir = tempfile::tempdir().expect("a directory");
        let out = run_machine_init(dir.path(), false).expect("written");
        assert_eq!(out.lines().count(), 5, "{out}");
        let machine_config = |name: &str| {
            crate::commands::offline::machine::read_machine_config(&dir.path().join(name))
                .expect(name)
        };
        let [bootstrap, master, worker] =
            [BOOTSTRAP_FILE, "master.yaml", "worker.yaml"].map(machine_config);
        let init = bootstrap
            .cluster
            .init
            .expect("the bootstrap file has `cluster.init`");
        assert_eq!(
            (master.cluster.token, worker.cluster.token),
            (init.master_token, init.worker_token)
        );
        assert_eq!(master.cluster.ca_pin, worker.cluster.ca_pin);
        assert_eq!(
            (master.role, worker.role),
            (MachineRole::MasterWorker, MachineRole::Worker)
        );
        // The secrets of a cluster are not overwritten.
        let e = run_machine_init(dir.path(), false).expect_err("there already");
        assert!(e.to_string().contains("already exists"), "{e}");
    }

    #[test]
    fn machine_configs_do_not_have_the_key_of_the_ca() {
        let dir = tempfile::tempdir().expect("a directory");
        let read = |dir: &Path, name: &str| std::fs::read_to_string(dir.join(name)).expect(name);
        let (config_dir, terraform) = (dir.path().join("a"), dir.path().join("b"));
        for (output_dir, is_terraform, files) in [
            (&config_dir, false, &["master.yaml", "worker.yaml"][..]),
            (&terraform, true, &[TERRAFORM_VARIABLES_FILE][..]),
        ] {
            run_machine_init(output_dir, is_terraform).expect("written");
            let bootstrap = crate::commands::offline::machine::read_machine_config(
                &output_dir.join(BOOTSTRAP_FILE),
            )
            .expect("valid");
            let ca = bootstrap.cluster.init.and_then(|i| i.ca).expect("a CA");
            let line = ca.key.expose().lines().nth(1).expect("a key").to_owned();
            assert!(read(output_dir, BOOTSTRAP_FILE).contains(&line));
            for name in files {
                assert!(!read(output_dir, name).contains(&line), "{name}");
            }
        }
        let variables: Value =
            serde_json::from_str(&read(&terraform, TERRAFORM_VARIABLES_FILE)).expect("JSON");
        let secrets = variables["secrets"].as_object().expect("an object");
        assert_eq!(secrets.len(), 8);
        let is_for_master = |name: &str| {
            let config =
                crate::commands::offline::machine::read_machine_config(&config_dir.join(name));
            let certificate = config
                .expect("valid")
                .machine_api
                .expect("an API")
                .certificate;
            let names = kontiki_pki::ca::subject_alt_names(&certificate).expect("names");
            names
                .dns_names
                .iter()
                .any(|n| n == kontiki_pki::MASTER_API_DNS_NAME)
        };
        assert_eq!(
            ["master.yaml", "worker.yaml"].map(is_for_master),
            [true, false]
        );
    }
}
