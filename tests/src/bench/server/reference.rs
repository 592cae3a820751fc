//! Runs upstream's `kube-apiserver` with a single etcd member as child processes, as the reference
//! for the API server benchmark.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use kontiki_pki::{Ca, CertificateProfile};

use crate::bench::etcd::Etcd;
use crate::bench::http::ApiClientConfig;
use crate::{host, process};

/// No other server on the test host uses this port.
const PORT: u16 = 7443;

/// The running processes. Dropping it ends them and removes their files.
pub(super) struct UpstreamServer {
    program: PathBuf,
    command: Command,
    server: Child,
    etcd: Etcd,
    dir: tempfile::TempDir,
}

impl UpstreamServer {
    /// Starts etcd and the API server, with the same authorization and admission as Kontiki, and
    /// returns an administrator's access. The server is not ready yet.
    pub(super) fn start(program: &Path) -> Result<(UpstreamServer, ApiClientConfig)> {
        let dir = tempfile::Builder::new()
            .prefix("kontiki-bench-reference-")
            .tempdir()?;
        // One member, with its files below the temporary directory.
        let etcd = Etcd::start(&std::env::temp_dir(), 1)?;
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
            .arg(format!("--etcd-servers=http://{}", etcd.endpoints()[0]))
            .arg(format!("--bind-address={}", address.ip()))
            .arg(format!("--secure-port={PORT}"))
            .arg(format!("--advertise-address={}", host::TEST_HOST_IP))
            .arg("--service-account-issuer=https://kubernetes.default.svc.cluster.local")
            .arg("--service-cluster-ip-range=10.96.0.0/16")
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

    pub(super) fn versions(&self) -> Result<String> {
        let server = process::run(&self.program.to_string_lossy(), &["--version"])?;
        Ok(format!("{}, etcd {}", server.trim(), self.etcd.version()))
    }

    pub(super) fn log_tail(&self) -> String {
        process::log_tail(&self.dir.path().join("log"))
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        let mut pids = self.etcd.pids();
        pids.push(self.server.id());
        pids
    }

    /// Ends the API server with SIGKILL.
    pub(super) fn kill(&mut self) -> Result<()> {
        self.server.kill()?;
        self.server.wait()?;
        Ok(())
    }

    /// Starts the API server again after [`UpstreamServer::kill`].
    pub(super) fn restart(&mut self) -> Result<()> {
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
