//! The options about the cloud of a machine.

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use kontiki_cloud::WorkerIdentity;
use kontiki_machine::Options;
use kontiki_machine::options::Cloud;

/// The validated options.
#[derive(Clone, Debug)]
pub(crate) struct CloudOptions {
    pub(crate) name: Option<Cloud>,
    pub(crate) worker_identity: Option<WorkerIdentity>,
    pub(crate) has_external_provider: bool,
    pub(crate) provider_id: Option<String>,
    /// The configuration file of the credential providers, and the directory of their programs.
    pub(crate) credential_providers: Option<(PathBuf, PathBuf)>,
}

impl CloudOptions {
    pub(super) fn resolve(options: &Options) -> Result<CloudOptions> {
        let identity =
            |name| WorkerIdentity::new(options.cloud, name, options.cloud_api_url.clone());
        let identity = options.cloud_worker_identity.clone().map(identity);
        let file = options.image_credential_provider_config.clone();
        let dir = options.image_credential_provider_bin_dir.clone();
        ensure!(
            file.is_some() == dir.is_some(),
            "--image-credential-provider-config and --image-credential-provider-bin-dir are needed together"
        );
        Ok(CloudOptions {
            name: options.cloud,
            worker_identity: identity.transpose().context("--cloud-worker-identity")?,
            has_external_provider: match options.cloud_provider.as_deref() {
                None | Some("") => false,
                Some("external") => true,
                Some(other) => bail!(
                    "--cloud-provider {other:?} is not valid: expected external. --cloud names the cloud"
                ),
            },
            provider_id: options.provider_id.clone(),
            credential_providers: file.zip(dir),
        })
    }
}
