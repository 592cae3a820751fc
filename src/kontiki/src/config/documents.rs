//! [`Documents`]: the files that the options of a master name, parsed.

use std::path::Path;

use anyhow::{Context, Result};
use kontiki_apiserver::{AdmissionConfiguration, AuditConfig, AuthenticationConfiguration};
use kontiki_cluster::settings::ReadFile;
use kontiki_scheduler::SchedulerConfig;

use super::{KontikiConfig, profile};

/// The configuration of audit, admission, scheduler and authentication.
pub(crate) struct Documents {
    pub(crate) audit: Option<AuditConfig>,
    pub(crate) admission: AdmissionConfiguration,
    pub(crate) scheduler: SchedulerConfig,
    /// The text, which is valid.
    pub(crate) authentication: Option<String>,
}

/// Reads a file of this machine.
pub(crate) fn read_file(path: &Path) -> std::io::Result<String> {
    std::fs::read_to_string(path)
}

impl Documents {
    /// # Errors
    /// A file cannot be read, or is not valid.
    pub(crate) fn read(config: &KontikiConfig, read: ReadFile<'_>) -> Result<Documents> {
        let mut documents = Documents {
            audit: config
                .audit
                .as_ref()
                .map(|audit| audit.read(read))
                .transpose()?,
            admission: AdmissionConfiguration::default(),
            scheduler: SchedulerConfig::default(),
            authentication: None,
        };
        if let Some(path) = &config.admission_config_file {
            let text = read(path).with_context(|| format!("cannot read {}", path.display()))?;
            let invalid = || {
                format!(
                    "{} is not a valid configuration of admission",
                    path.display()
                )
            };
            documents.admission = AdmissionConfiguration::parse(&text).with_context(invalid)?;
        } else if config.has_cis_profile {
            documents.admission = AdmissionConfiguration::parse(profile::CIS_ADMISSION)?;
        }
        if let Some(path) = &config.scheduler_config {
            let name = format!("the scheduler's configuration {}", path.display());
            let text = read(path).with_context(|| format!("cannot read {name}"))?;
            let profiles = kontiki_scheduler::configuration::parse(&text);
            documents.scheduler.profiles =
                profiles.with_context(|| format!("{name} is not valid"))?;
        }
        if let Some(path) = &config.authentication_config {
            let unusable = || {
                format!(
                    "the authentication configuration {} cannot be used",
                    path.display()
                )
            };
            let text = read(path).with_context(unusable)?;
            let issuers: Vec<String> = config.token_issuer.urls().map(String::from).collect();
            AuthenticationConfiguration::parse(&text, &issuers).with_context(unusable)?;
            documents.authentication = Some(text);
        }
        Ok(documents)
    }
}
