//! Validation of `spec.os`, of the fields that only one operating system has, and of Windows
//! options.

use kontiki_api::names::{dns1123_label_errors, dns1123_subdomain_errors};
use kontiki_model::core_v1::{OSName, PodSpec, SecurityContext, WindowsSecurityContextOptions};
use kontiki_model::{Enum, Field, Json, Report};

use crate::validation::Errors;
use crate::validation::checks::Checks;

const CREDENTIAL_SPEC_KIB_MAX: usize = 64;
const DOMAIN_BYTES_MAX: usize = 255;
const NETBIOS_CHARS_MAX: usize = 15;
const USER_BYTES_MAX: usize = 104;
const FORBIDDEN_IN_USER: &str = r#""/\:;|=,+*?<>@[]"#;

pub(super) fn validate(errors: &mut Errors, spec: Field<'_, PodSpec>) {
    validate_host_process(errors, spec);
    let os = spec.os();
    if !os.is_set() || !errors.check_not_empty(os.name()) {
        return;
    }
    let of_containers = spec
        .all_containers()
        .map(|container| container.security_context());
    let contexts = std::iter::once(spec.security_context().cast()).chain(of_containers);
    match errors.check_one_of(os.name().reported_as(os), OSName::ALL) {
        Some(OSName::Linux) => {
            for context in contexts {
                let why = "windows options cannot be set for a linux pod";
                errors.check_unset(context.windows_options(), why);
            }
        }
        Some(OSName::Windows) => {
            let fields = linux_pod_fields(spec).chain(contexts.flat_map(linux_context_fields));
            fields.for_each(|field| errors.check_unset(field, "cannot be set for a windows pod"));
        }
        None => {}
    }
}

fn linux_pod_fields(spec: Field<'_, PodSpec>) -> impl Iterator<Item = Field<'_, Json>> {
    let context = spec.security_context();
    let pointers = [
        spec.host_users().cast(),
        spec.share_process_namespace().cast(),
        context.fs_group().cast(),
        context.fs_group_change_policy().cast(),
        context.supplemental_groups().cast(),
        context.supplemental_groups_policy().cast(),
        context.se_linux_change_policy().cast(),
    ];
    let flags = [spec.host_pid(), spec.host_ipc()]
        .into_iter()
        .filter(Field::<bool>::get);
    let sysctls = (!context.sysctls().is_empty()).then(|| context.sysctls().cast());
    pointers
        .into_iter()
        .chain(flags.map(|flag| flag.cast()))
        .chain(sysctls)
}

fn linux_context_fields(context: Field<'_, SecurityContext>) -> [Field<'_, Json>; 10] {
    [
        context.app_armor_profile().cast(),
        context.se_linux_options().cast(),
        context.seccomp_profile().cast(),
        context.capabilities().cast(),
        context.read_only_root_filesystem().cast(),
        context.privileged().cast(),
        context.allow_privilege_escalation().cast(),
        context.proc_mount().cast(),
        context.run_as_user().cast(),
        context.run_as_group().cast(),
    ]
}

/// Either all containers are host processes, or none is.
fn validate_host_process(errors: &mut Errors, spec: Field<'_, PodSpec>) {
    let of_pod = spec
        .security_context()
        .windows_options()
        .host_process()
        .opt();
    let mut has_host_process = false;
    let mut has_other = false;
    for container in spec.all_containers() {
        let own = container
            .security_context()
            .windows_options()
            .host_process();
        if let Some(of_pod) = of_pod.filter(|of_pod| own.opt() == Some(!of_pod)) {
            let why = "pod hostProcess value must be identical if both are specified";
            errors.invalid(own, format!("{why}, was {of_pod}"));
        }
        let is_host_process = own.opt().or(of_pod) == Some(true);
        has_host_process |= is_host_process;
        has_other |= !is_host_process;
    }
    if has_host_process && has_other {
        let why = "If pod contains any hostProcess containers then all containers must be \
                   HostProcess containers";
        errors.invalid_showing(spec, "", why);
    }
    if has_host_process && !spec.host_network().get() {
        let why = "hostNetwork must be true if pod contains any hostProcess containers";
        errors.invalid(spec.host_network(), why);
    }
}

pub(super) fn validate_windows_options(
    errors: &mut Errors,
    options: Field<'_, WindowsSecurityContextOptions>,
) {
    errors.check_text_if_set(
        options.gmsa_credential_spec_name(),
        dns1123_subdomain_errors,
    );
    let credentials = options.gmsa_credential_spec();
    if credentials.opt() == Some("") {
        errors.invalid(credentials, "gmsaCredentialSpec cannot be an empty string");
    } else if credentials.get().len() > CREDENTIAL_SPEC_KIB_MAX * 1024 {
        let why = format!("gmsaCredentialSpec size must be under {CREDENTIAL_SPEC_KIB_MAX} KiB");
        errors.invalid(credentials, why);
    }
    errors.check_text_if_set(options.run_as_user_name(), user_name_errors);
}

/// The errors of `USER` or `DOMAIN\USER`.
fn user_name_errors(name: &str) -> Vec<String> {
    let (domain, user) = name
        .split_once('\\')
        .map_or((None, name), |(d, u)| (Some(d), u));
    let malformed = [
        (name.is_empty(), "be an empty string"),
        (
            name.contains(|c: char| c.is_ascii_control()),
            "contain control characters",
        ),
        (user.contains('\\'), "contain more than one backslash"),
    ];
    if let Some((_, why)) = malformed.iter().find(|(is_broken, _)| *is_broken) {
        return vec![format!("runAsUserName cannot {why}")];
    }
    let mut messages = Vec::new();
    let mut refuse_if = |is_broken: bool, why: &str| {
        messages.extend(is_broken.then(|| format!("runAsUserName's {why}")));
    };
    let why = "Domain length must be under 256 characters";
    refuse_if(domain.is_some_and(|d| d.len() > DOMAIN_BYTES_MAX), why);
    let why = "Domain doesn't match the NetBios nor the DNS format";
    refuse_if(domain.is_some_and(|d| !is_domain(d)), why);
    refuse_if(user.is_empty(), "User cannot be empty");
    let why = "User length must not be longer than 104 characters";
    refuse_if(user.len() > USER_BYTES_MAX, why);
    let why = "User cannot contain only periods or spaces";
    refuse_if(
        !user.is_empty() && user.trim_matches(['.', ' ']).is_empty(),
        why,
    );
    let why = format!("User cannot contain the following characters: {FORBIDDEN_IN_USER}");
    refuse_if(user.contains(|c| FORBIDDEN_IN_USER.contains(c)), &why);
    messages
}

fn is_domain(domain: &str) -> bool {
    let is_netbios = (1..=NETBIOS_CHARS_MAX).contains(&domain.chars().count())
        && !domain.starts_with('.')
        && !domain.contains(['/', ':', '*', '?', '"', '<', '>', '|']);
    let is_label = |label: &str| dns1123_label_errors(&label.to_ascii_lowercase()).is_empty();
    is_netbios || domain.split('.').all(is_label)
}
