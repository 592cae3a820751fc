//! [`UpstreamServer`]: runs upstream's `kube-apiserver` with a single etcd member as child
//! processes, as the reference for benchmarks and for `make apidiff`.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use kontiki_config::{Layers, NetworkSettings};
use kontiki_pki::{Ca, CertificateProfile};

use crate::etcd::Member;
use crate::http::ApiClientConfig;
use crate::{host, process};

/// No other server on the test host uses this port.
const PORT: u16 = 7443;
const CONTROLLER_MANAGER: &str = "kube-controller-manager";
const SCHEDULER: &str = "kube-scheduler";

/// The running processes. Dropping it ends them and removes their files.
#[derive(Debug)]
pub struct UpstreamServer {
    program: PathBuf,
    command: Command,
    server: Child,
    /// The controller manager and the scheduler, if they run.
    controllers: Vec<Child>,
    etcd: Member,
    dir: tempfile::TempDir,
}

impl UpstreamServer {
    /// Starts etcd and the API server, with the same authorization and admission as Kontiki, and
    /// returns an administrator's access. The server is not ready yet.
    pub fn start(program: &Path) -> Result<(UpstreamServer, ApiClientConfig)> {
        let dir = tempfile::Builder::new()
            .prefix("kontiki-reference-")
            .tempdir()?;
        // The API server waits for etcd.
        let etcd = Member::start_cluster(dir.path(), 1)?.remove(0);
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, PORT));
        let (ca, tokens) = (Ca::create("reference")?, Ca::create("tokens")?);
        let serving = ca.issue(&CertificateProfile::server(
            "kube-apiserver",
            &[],
            &[address.ip()],
        ))?;
        let admin = ca.issue(&CertificateProfile::client("admin", "system:masters"))?;
        let kubeconfig = kontiki_pki::kubeconfig::with_identity(
            "reference",
            &UpstreamServer::url(),
            ca.cert_pem(),
            "admin",
            &admin,
        );
        std::fs::write(dir.path().join("kubeconfig"), kubeconfig)?;
        std::fs::write(
            dir.path().join("ca.pem"),
            [ca.cert_pem(), ca.key_pem()].concat(),
        )?;
        let mut command = Command::new(program);
        for (flag, pem) in [
            ("client-ca-file", ca.cert_pem()),
            ("tls-cert-file", serving.cert_pem.as_str()),
            ("tls-private-key-file", serving.key_pem.as_str()),
            ("service-account-key-file", tokens.cert_pem()),
            ("service-account-signing-key-file", tokens.key_pem()),
        ] {
            let path = dir.path().join(flag);
            std::fs::write(&path, pem)?;
            command.arg(format!("--{flag}={}", path.display()));
        }
        command
            .arg(format!("--etcd-servers=http://{}", etcd.client_address))
            .arg(format!("--bind-address={}", address.ip()))
            .arg(format!("--secure-port={PORT}"))
            .arg(format!("--advertise-address={}", host::TEST_HOST_IP))
            .arg("--service-account-issuer=https://kubernetes.default.svc.cluster.local")
            .arg(format!(
                "--service-cluster-ip-range={}",
                Layers::default().get(NetworkSettings::service_cidr)
            ))
            .arg("--allow-privileged")
            .arg("--kubelet-preferred-address-types=InternalIP")
            .arg("--authorization-mode=Node,RBAC")
            .arg("--enable-admission-plugins=NodeRestriction")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(dir.path().join("log"))?);
        let access = ApiClientConfig::new(address, ca.cert_pem(), &admin)?;
        let server = command
            .spawn()
            .with_context(|| format!("cannot run {}", program.display()))?;
        let program = program.to_owned();
        Ok((
            UpstreamServer {
                program,
                command,
                server,
                controllers: Vec::new(),
                etcd,
                dir,
            },
            access,
        ))
    }

    /// The URL of the API server.
    pub fn url() -> String {
        format!("https://{}:{PORT}", Ipv4Addr::LOCALHOST)
    }

    /// The kubeconfig of an administrator.
    pub fn kubeconfig(&self) -> PathBuf {
        self.dir.path().join("kubeconfig")
    }

    /// The file with the certificate and the key of the CA.
    pub fn ca_file(&self) -> PathBuf {
        self.dir.path().join("ca.pem")
    }

    /// Starts the controller manager and the scheduler, without the rate limits of their clients.
    /// The API server has to be ready.
    pub fn start_controllers(&mut self) -> Result<()> {
        let root_ca = format!(
            "--root-ca-file={}",
            self.dir.path().join("client-ca-file").display()
        );
        let of_manager = [
            "--allocate-node-cidrs",
            "--cluster-cidr=10.224.0.0/11",
            &root_ca,
        ];
        for (name, options) in [(CONTROLLER_MANAGER, &of_manager[..]), (SCHEDULER, &[])] {
            let child = Command::new(self.program.with_file_name(name))
                .arg(format!("--kubeconfig={}", self.kubeconfig().display()))
                .args([
                    "--leader-elect=false",
                    "--secure-port=0",
                    "--kube-api-qps=5000",
                    "--kube-api-burst=5000",
                ])
                .args(options)
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(self.create_log(name)?)
                .spawn();
            self.controllers
                .push(child.with_context(|| format!("cannot run {name}"))?);
        }
        Ok(())
    }

    /// Creates a file for the log of a process, beside that of the API server.
    pub fn create_log(&self, name: &str) -> Result<File> {
        Ok(File::create(self.dir.path().join(name))?)
    }

    /// The versions of the API server and of etcd.
    pub fn versions(&self) -> Result<String> {
        let server = process::run(&self.program.to_string_lossy(), &["--version"])?;
        let etcd = process::run("etcd", &["--version"])?;
        let etcd = etcd.lines().next().unwrap_or_default();
        Ok(format!("{}, {etcd}", server.trim()))
    }

    /// The last lines of the API server's log.
    pub fn log_tail(&self) -> String {
        process::log_tail(&self.dir.path().join("log"))
    }

    /// The ids of all its processes.
    pub fn pids(&self) -> Vec<u32> {
        let all = [&self.etcd.process, &self.server].into_iter();
        all.chain(&self.controllers).map(Child::id).collect()
    }

    /// Ends the API server with SIGKILL.
    pub fn kill(&mut self) -> Result<()> {
        self.server.kill()?;
        self.server.wait()?;
        Ok(())
    }

    /// Starts the API server again after [`UpstreamServer::kill`].
    pub fn restart(&mut self) -> Result<()> {
        self.server = self.command.spawn()?;
        Ok(())
    }
}

impl Drop for UpstreamServer {
    fn drop(&mut self) {
        for process in self.controllers.iter_mut().chain([&mut self.server]) {
            // The process may have exited already.
            let _ = process.kill().and_then(|()| process.wait());
        }
    }
}
