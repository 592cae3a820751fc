//! `kontiki install-kubectl`.

use std::io::Write;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use kontiki_api::KubernetesVersion;
use kontiki_base::{Architecture, files};
use kontiki_host::command::find_program;
use kontiki_http::{download, shown_url};
use sha2::{Digest, Sha256};

use crate::output;
use crate::program::{Command, Program, block_on};

const PROGRAM_BYTES_MAX: u64 = 256 << 20;
const CHECKSUM_BYTES_MAX: u64 = 1024;

/// Downloads the kubectl of this release's Kubernetes version, and verifies its checksum
#[derive(Debug, clap::Parser)]
pub(crate) struct InstallKubectlCommand {
    /// The directory that gets it
    #[arg(long, value_name = "DIR", default_value = "/usr/local/bin")]
    dir: PathBuf,
    /// The site of Kubernetes' releases, or a copy of it
    #[arg(long, value_name = "URL", default_value = "https://dl.k8s.io")]
    from: String,
    /// Replaces another kubectl in that directory
    #[arg(long)]
    replace: bool,
}

impl Command for InstallKubectlCommand {
    const EXAMPLES: &str = "
        kontiki install-kubectl  # As root, for all users
        kontiki install-kubectl --dir ~/.local/bin  # For yourself";

    fn run(self, _: &Program) -> Result<()> {
        block_on(async { self.install(&mut output::stdout()).await })
    }
}

fn sha256(content: &[u8]) -> String {
    hex::encode(Sha256::digest(content))
}

impl InstallKubectlCommand {
    async fn install(&self, out: &mut dyn Write) -> Result<()> {
        let version = KubernetesVersion::newest();
        let url = format!(
            "{}/release/{version}/bin/linux/{}/kubectl",
            self.from.trim_end_matches('/'),
            Architecture::CURRENT
        );
        let path = self.dir.join("kubectl");
        let shown = path.display();
        let mut checksum = Vec::new();
        download(&format!("{url}.sha256"), CHECKSUM_BYTES_MAX, &mut checksum).await?;
        let checksum = String::from_utf8_lossy(&checksum);
        let checksum = checksum.split_whitespace().next().unwrap_or_default();
        let present = files::if_exists(std::fs::read(&path));
        let present = present.with_context(|| format!("cannot read {shown}"))?;
        if present.as_deref().map(sha256).as_deref() != Some(checksum) {
            ensure!(
                present.is_none() || self.replace,
                "{shown} is another kubectl than {version}; add --replace to replace it"
            );
            // A missing permission shows before the download.
            std::fs::create_dir_all(&self.dir)
                .and_then(|()| tempfile::tempfile_in(&self.dir))
                .with_context(|| format!("cannot write {shown}; use sudo, or another --dir"))?;
            let mut content = Vec::new();
            download(&url, PROGRAM_BYTES_MAX, &mut content).await?;
            ensure!(
                sha256(&content) == checksum,
                "{} does not match its published checksum; nothing was installed",
                shown_url(&url)
            );
            files::replace(&path, content, 0o755)
                .with_context(|| format!("cannot write {shown}"))?;
        }
        writeln!(out, "kubectl {version} is installed as {shown}.")?;
        let found = find_program("kubectl", &std::env::var_os("PATH").unwrap_or_default());
        let real = |path: &PathBuf| path.canonicalize().ok();
        if found.as_ref().and_then(real) != real(&path) {
            let dir = self.dir.display();
            writeln!(out, "To use it, put {dir} at the start of your PATH.")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    /// Serves `program`, with the checksum of `published`.
    async fn site(program: &'static str, published: &'static str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let (version, architecture) = (KubernetesVersion::newest(), Architecture::CURRENT);
        let request = format!("GET /release/{version}/bin/linux/{architecture}/kubectl");
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut lines = BufReader::new(&mut stream).lines();
                let first = lines.next_line().await.unwrap().unwrap();
                while lines
                    .next_line()
                    .await
                    .unwrap()
                    .is_some_and(|l| !l.is_empty())
                {}
                let body = match first.strip_prefix(&request).unwrap() {
                    " HTTP/1.1" => program.to_owned(),
                    _ => sha256(published.as_bytes()) + "\n",
                };
                let answer = format!("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{body}");
                stream.write_all(answer.as_bytes()).await.unwrap();
            }
        });
        url
    }

    #[tokio::test]
    async fn only_a_verified_kubectl_is_installed_and_another_is_replaced_on_request() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("bin/kubectl");
        for (program, published, replace, error, installed) in [
            ("cut", "first", false, "published checksum", None),
            ("first", "first", false, "", Some("first")),
            ("not asked for", "first", false, "", Some("first")),
            ("second", "second", false, "--replace", Some("first")),
            ("cut", "second", true, "published checksum", Some("first")),
            ("second", "second", true, "", Some("second")),
        ] {
            let command = InstallKubectlCommand {
                dir: dir.path().join("bin"),
                from: site(program, published).await,
                replace,
            };
            let outcome = command.install(&mut Vec::new()).await;
            let message = outcome.err().map_or_default(|e| format!("{e:#}"));
            assert_eq!(message.is_empty(), error.is_empty(), "{message}");
            assert!(message.contains(error), "{message}");
            assert_eq!(std::fs::read_to_string(&path).ok().as_deref(), installed);
        }
        let mode = path.metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o111, 0o111);
    }
}
