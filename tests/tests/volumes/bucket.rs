//! SeaweedFS on a machine beside the lab, and the real restic as a reader of its bucket.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use kontiki_host::testing::NetworkNamespace;
use kontiki_tests::lab::READY_DEADLINE;
use kontiki_tests::process::KillOnDrop;
use kontiki_tests::wait;
use xtask::process::Run;

pub(crate) const ENDPOINT: &str = "http://192.0.2.9:8333";
pub(crate) const DESTINATION: &str = "s3://backups/prod";
pub(crate) const CREDENTIALS: [(&str, &str); 2] = [
    ("AWS_ACCESS_KEY_ID", "id"),
    ("AWS_SECRET_ACCESS_KEY", "secret"),
];
const IDENTITIES: &str = r#"{"identities": [{"name": "test",
    "actions": ["Admin", "Read", "Write", "List"],
    "credentials": [{"accessKey": "id", "secretKey": "secret"}]}]}"#;
const VOLUME_SERVER: &str = "server -dir=. -ip=192.0.2.9 -master.volumeSizeLimitMB=1024 \
    -volume.max=64 -volume.minFreeSpace=0";
/// The filer of `weed server -s3` omits the master's second port and is redirected, after which it
/// may loop on a whole core.
const S3_SERVER: &str = "filer -defaultStoreDir=. -ip=192.0.2.9 -master=192.0.2.9:9333.19333 \
    -s3 -s3.config=s3.json";

pub(crate) struct Bucket {
    _servers: [KillOnDrop; 2],
    network: String,
    dir: tempfile::TempDir,
}

/// A command in a network namespace, without the proxies and credentials of the host.
fn command_in(network: &str, program: impl Into<PathBuf>, arguments: &str) -> Command {
    let mut command = Command::new("nsenter");
    command.env_clear().envs(CREDENTIALS);
    command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.arg(format!("--net={network}")).arg(program.into());
    command.args(arguments.split_whitespace());
    command
}

impl Bucket {
    pub(crate) fn start(machine: &NetworkNamespace) -> Result<Bucket> {
        let (dir, network) = (tempfile::tempdir()?, machine.path());
        std::fs::write(dir.path().join("s3.json"), IDENTITIES)?;
        let weed = xtask::artefacts::seaweedfs()?.join("bin/weed");
        let start = |arguments| -> Result<KillOnDrop> {
            let mut server = command_in(&network, &weed, arguments);
            server.current_dir(&dir).env("TMPDIR", dir.path());
            server.stdout(Stdio::null()).stderr(Stdio::null());
            Ok(KillOnDrop(server.spawn()?))
        };
        let servers = [start(VOLUME_SERVER)?, start(S3_SERVER)?];
        let create = format!(
            "-sSf -X PUT --aws-sigv4 aws:amz:us-east-1:s3 -u id:secret \
            -H x-amz-content-sha256:UNSIGNED-PAYLOAD {ENDPOINT}/backups"
        );
        wait::until("the bucket is created", READY_DEADLINE, || {
            command_in(&network, "curl", &create).read()
        })?;
        Ok(Bucket {
            _servers: servers,
            network,
            dir,
        })
    }

    /// Runs restic in [`Bucket::scratch`] on a repository `s3://…/CLUSTER-KEYID/VOLUME`, with the
    /// password that the manual takes from the recovery file.
    pub(super) fn restic(&self, url: &str, recovery_file: &str, line: &str) -> Result<String> {
        let path = url.strip_prefix("s3://").context("it is not in a bucket")?;
        let directory = path.rsplit('/').nth(1).unwrap_or_default();
        let password = recovery_file.lines().find_map(|line| {
            let [_, key_id, password] = Vec::from_iter(line.split(' '))[..] else {
                return None;
            };
            directory
                .ends_with(&format!("-{key_id}"))
                .then_some(password)
        });
        let password = password.with_context(|| format!("no key fits {url}"))?;
        let restic = xtask::artefacts::restic()?.join("bin/restic");
        let mut restic = command_in(&self.network, restic, &format!("--no-cache {line}"));
        restic.env("RESTIC_REPOSITORY", format!("s3:{ENDPOINT}/{path}"));
        restic.env("RESTIC_PASSWORD", password);
        restic.current_dir(self.scratch()).read()
    }

    /// A directory that goes with the bucket.
    pub(super) fn scratch(&self) -> &std::path::Path {
        self.dir.path()
    }
}
