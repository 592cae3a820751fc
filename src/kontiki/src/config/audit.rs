//! Resolves the options of the audit log, and reads the audit policy file.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_apiserver::{AuditConfig, AuditLogConfig, AuditPolicy};
use kontiki_machine::Options;

const PATH_DEFAULT: &str = "/var/log/kontiki/audit.log";
const SIZE_DEFAULT_MB: u32 = 100;
const AGE_DEFAULT_DAYS: u32 = 30;
const BACKUPS_DEFAULT: usize = 10;
const DAY: Duration = Duration::from_secs(24 * 3600);

/// The location of the audit log, and the policy file that selects its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AuditOptions {
    policy: PolicySource,
    log: AuditLogConfig,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum PolicySource {
    File(PathBuf),
    /// The text of a profile's policy.
    BuiltIn(&'static str),
}

impl AuditOptions {
    /// Resolves the audit options; `None` without a policy.
    pub(super) fn resolve(
        options: &Options,
        default_policy: Option<&'static str>,
    ) -> Result<Option<AuditOptions>> {
        let file = options.audit_policy_file.clone().map(PolicySource::File);
        let Some(policy) = file.or(default_policy.map(PolicySource::BuiltIn)) else {
            if options.audit_log_path.is_some()
                || options.audit_log_maxsize.is_some()
                || options.audit_log_maxage.is_some()
                || options.audit_log_maxbackup.is_some()
            {
                bail!(
                    "nothing is written to an audit log without a policy; give --audit-policy-file"
                );
            }
            return Ok(None);
        };
        let size_mb = options.audit_log_maxsize.unwrap_or(SIZE_DEFAULT_MB);
        if size_mb == 0 {
            bail!("--audit-log-maxsize 0 is not valid; use a positive size such as 100");
        }
        let path = options.audit_log_path.clone();
        let path = path.unwrap_or_else(|| PathBuf::from(PATH_DEFAULT));
        for (flag, path) in [
            ("--audit-policy-file", options.audit_policy_file.as_ref()),
            ("--audit-log-path", Some(&path)),
        ] {
            if let Some(path) = path.filter(|path| !path.is_absolute()) {
                bail!("{flag} {} is not an absolute path", path.display());
            }
        }
        let log = AuditLogConfig {
            path,
            size_bytes_max: u64::from(size_mb) << 20,
            age_max: DAY * options.audit_log_maxage.unwrap_or(AGE_DEFAULT_DAYS),
            backups_max: options.audit_log_maxbackup.unwrap_or(BACKUPS_DEFAULT),
        };
        Ok(Some(AuditOptions { policy, log }))
    }

    /// Reads the policy.
    ///
    /// # Errors
    /// The policy file cannot be read, or is not valid.
    pub(crate) fn read(
        &self,
        read: kontiki_cluster::settings::ReadFile<'_>,
    ) -> Result<AuditConfig> {
        let (file, text) = match &self.policy {
            PolicySource::File(path) => (path.display().to_string(), read(path)),
            PolicySource::BuiltIn(text) => ("of the profile".to_owned(), Ok((*text).to_owned())),
        };
        let text = text.with_context(|| format!("cannot read the audit policy {file}"))?;
        let policy = AuditPolicy::parse(&text);
        Ok(AuditConfig {
            policy: policy.with_context(|| format!("the audit policy {file} is not valid"))?,
            log: self.log.clone(),
        })
    }
}
