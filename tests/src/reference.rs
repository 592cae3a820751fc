//! [`UpstreamServer`]: runs upstream's `kube-apiserver` with a single etcd member as child
//! processes, as the reference for benchmarks and for `make apidiff`.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use kontiki_machine::options::DEFAULT_SERVICE_RANGES;
use kontiki_pki::{Ca, CertificateProfile};

use crate::bench::etcd::Member;
use crate::bench::http::ApiClientConfig;
use crate::{host, process};

/// No other server on the test host uses this port.
const PORT: u16 = 7443;

/// The running processes. Dropping it ends them and removes their files.
#[derive(Debug)]
pub struct UpstreamServer {
    program: PathBuf,
    command: Command,
    server: Child,
    etcd: Member,
    dir: tempfile::TempDir,
}

impl UpstreamServer {
    /// Starts etcd and the API server, with the same authorization and admission as Kontiki, and
    /// returns an administrator's access. The server is not ready yet.
    pub(crate) fn start(program: &Path) -> Result<(UpstreamServer, ApiClientConfig)> {
        let dir = tempfile::Builder::new()
            .prefix("kontiki-reference-")
            .tempdir()?;
        // The API server waits for etcd.
        let etcd = Member::start_alone(dir.path())?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, PORT));
        let (ca, tokens) = (Ca::create("reference")?, Ca::create("tokens")?);
        let serving = ca.issue(&CertificateProfile::server(
            "kube-apiserver",
            &[],
            &[address.ip()],
        ))?;
        let admin = ca.issue(&CertificateProfile::client("admin", "system:masters"))?;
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
                DEFAULT_SERVICE_RANGES[0]
            ))
            .arg("--allow-privileged")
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
                etcd,
                dir,
            },
            access,
        ))
    }

    pub(crate) fn versions(&self) -> Result<String> {
        let server = process::run(&self.program.to_string_lossy(), &["--version"])?;
        let etcd = process::run("etcd", &["--version"])?;
        let etcd = etcd.lines().next().unwrap_or_default();
        Ok(format!("{}, {etcd}", server.trim()))
    }

    pub(crate) fn log_tail(&self) -> String {
        process::log_tail(&self.dir.path().join("log"))
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        vec![self.etcd.process.id(), self.server.id()]
    }

    /// Ends the API server with SIGKILL.
    pub(crate) fn kill(&mut self) -> Result<()> {
        self.server.kill()?;
        self.server.wait()?;
        Ok(())
    }

    /// Starts the API server again after [`UpstreamServer::kill`].
    pub(crate) fn restart(&mut self) -> Result<()> {
        self.server = self.command.spawn()?;
        Ok(())
    }
}

impl Drop for UpstreamServer {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.kill();
    }
}
