//! [`Documents`]: the settings of a master that are documents of upstream, parsed.

use std::fmt::Display;
use std::time::Duration;

use kontiki_apiserver::{
    AdmissionConfiguration, AnonymousAccess, AuditConfig, AuditLogConfig, AuditPolicy,
    AuthenticationConfiguration,
};
use kontiki_config::{
    AdmissionSettings, AuditSettings, AuthenticationSettings, Config, Document, FieldErrors,
    PodSecurity, SchedulerSettings, SecurityProfile, Setting,
};
use kontiki_scheduler::SchedulerConfig;

use super::profile;

/// The configuration of audit, admission, scheduler and authentication.
pub(crate) struct Documents {
    pub(crate) audit: Option<AuditConfig>,
    pub(crate) admission: AdmissionConfiguration,
    pub(crate) scheduler: SchedulerConfig,
    /// The text, which is valid.
    pub(crate) authentication: Option<String>,
    pub(crate) anonymous_access: AnonymousAccess,
}

fn parse<T, E: Display>(
    setting: &Setting,
    text: Option<&str>,
    parse: impl Fn(&str) -> Result<T, E>,
) -> Result<Option<T>, FieldErrors> {
    text.map(parse)
        .transpose()
        .map_err(|e| FieldErrors::at(setting, e))
}

impl Documents {
    /// The security profile gives those that are not set.
    ///
    /// # Errors
    /// One is not valid.
    pub(crate) fn of(config: &Config) -> Result<Documents, FieldErrors> {
        let is_cis = config.profile == SecurityProfile::Cis;
        let audit = &config.audit;
        let text = audit.policy.as_ref().map(Document::text);
        let text = text
            .as_deref()
            .or(is_cis.then_some(profile::CIS_AUDIT_POLICY));
        let policy = parse(&AuditSettings::policy, text, AuditPolicy::parse)?;
        let log = AuditLogConfig {
            path: audit.path.clone(),
            size_bytes_max: u64::from(audit.max_size_mb) << 20,
            age_max: Duration::from_hours(24) * audit.max_age_days,
            backups_max: audit.max_backups as usize,
        };

        let text =
            (config.admission.pod_security.as_ref()).map(PodSecurity::admission_configuration);
        let text = text.as_deref().or(is_cis.then_some(profile::CIS_ADMISSION));
        let admission = parse(
            &AdmissionSettings::pod_security,
            text,
            AdmissionConfiguration::parse,
        )?;

        let mut scheduler = SchedulerConfig::default();
        let text = config.scheduler.configuration.as_ref().map(Document::text);
        let profiles = kontiki_scheduler::configuration::parse;
        if let Some(profiles) = parse(&SchedulerSettings::configuration, text.as_deref(), profiles)?
        {
            scheduler.profiles = profiles;
        }

        let authentication = config
            .authentication
            .configuration
            .as_ref()
            .map(Document::text);
        parse(
            &AuthenticationSettings::configuration,
            authentication.as_deref(),
            |text| {
                AuthenticationConfiguration::parse(
                    text,
                    &config.authentication.service_account_issuers,
                )
            },
        )?;
        Ok(Documents {
            audit: policy.map(|policy| AuditConfig { policy, log }),
            admission: admission.unwrap_or_default(),
            scheduler,
            authentication,
            anonymous_access: match is_cis {
                true => profile::cis_anonymous_access(),
                false => AnonymousAccess::Allowed,
            },
        })
    }
}
