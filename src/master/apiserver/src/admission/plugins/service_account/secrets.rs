//! Checks the Secrets of a pod against those that its ServiceAccount lists, if the account has the
//! annotation `kubernetes.io/enforce-mountable-secrets`. No I/O.

use std::collections::HashSet;

use kontiki_api::object::name;
use kontiki_json::Value;
use kontiki_model::core_v1::{Container, Pod, ServiceAccount};
use kontiki_model::{Field, List, metadata};

const ENFORCE_ANNOTATION: &str = "kubernetes.io/enforce-mountable-secrets";

/// A reference of a pod to a Secret.
pub(super) struct SecretUse<'a> {
    secret: &'a str,
    source: SecretUseSource<'a>,
}

/// The part of a pod that names a Secret.
enum SecretUseSource<'a> {
    Volume,
    /// A variable of a container; `None` stands for `envFrom`.
    Environment {
        container_type: &'static str,
        container: &'a str,
        variable: Option<&'a str>,
    },
    /// The item of `imagePullSecrets` with this index.
    ImagePull(usize),
}

/// The references that a write adds: with a subresource those of the ephemeral containers,
/// otherwise all others. As in upstream, projected volumes are not among them.
pub(super) fn secret_uses<'a>(pod: &'a Value, subresource: &str) -> Vec<SecretUse<'a>> {
    let (spec, mut uses) = (Pod::of(pod).spec(), Vec::new());
    if !subresource.is_empty() {
        add_environment(
            &mut uses,
            spec.ephemeral_containers().cast(),
            "ephemeral container",
        );
        return uses;
    }
    for volume in spec.volumes().iter() {
        let name = volume.secret().present().map(|s| s.secret_name().get());
        add(&mut uses, name, SecretUseSource::Volume);
    }
    add_environment(&mut uses, spec.init_containers(), "init container");
    add_environment(&mut uses, spec.containers(), "container");
    for (index, secret) in spec.image_pull_secrets().iter().enumerate() {
        add(
            &mut uses,
            Some(secret.name().get()),
            SecretUseSource::ImagePull(index),
        );
    }
    uses
}

fn add<'a>(uses: &mut Vec<SecretUse<'a>>, secret: Option<&'a str>, source: SecretUseSource<'a>) {
    uses.extend(secret.map(|secret| SecretUse { secret, source }));
}

fn add_environment<'a>(
    uses: &mut Vec<SecretUse<'a>>,
    containers: Field<'a, List<Container>>,
    container_type: &'static str,
) {
    for container in containers.iter() {
        let place = |variable| SecretUseSource::Environment {
            container_type,
            container: container.name().get(),
            variable,
        };
        for variable in container.env().iter() {
            let secret = variable.value_from().secret_key_ref().present();
            let secret = secret.map(|s| s.name().get());
            add(uses, secret, place(Some(variable.name().get())));
        }
        for source in container.env_from().iter() {
            let secret = source.secret_ref().present();
            add(uses, secret.map(|s| s.name().get()), place(None));
        }
    }
}

/// Upstream's message for the first reference that the account does not allow; `None` if it allows
/// all.
pub(super) fn disallowed_reference_error(
    uses: &[SecretUse<'_>],
    account: &Value,
) -> Option<String> {
    let enforces = metadata(account)
        .annotations()
        .entry(ENFORCE_ANNOTATION)
        .get();
    if !matches!(enforces, "1" | "t" | "T" | "true" | "TRUE" | "True") {
        return None;
    }
    let listed = ServiceAccount::of(account);
    let secrets: HashSet<_> = listed.secrets().iter().map(|s| s.name().get()).collect();
    let pull_secrets: HashSet<_> = listed
        .image_pull_secrets()
        .iter()
        .map(|s| s.name().get())
        .collect();
    let SecretUse {
        secret,
        source: place,
    } = uses.iter().find(|used| match used.source {
        SecretUseSource::ImagePull(_) => !pull_secrets.contains(used.secret),
        _ => !secrets.contains(used.secret),
    })?;
    let (reference, noun) = match place {
        SecretUseSource::Volume => (
            format!("volume with secret.secretName={secret:?}"),
            "secret",
        ),
        SecretUseSource::Environment {
            container_type,
            container,
            variable,
        } => {
            let source =
                variable.map_or_else(|| "envFrom".to_owned(), |name| format!("envVar {name}"));
            let reference = format!(
                "{container_type} {container} with {source} referencing secret.secretName={secret:?}"
            );
            (reference, "secret")
        }
        SecretUseSource::ImagePull(index) => (
            format!("imagePullSecrets[{index}].name={secret:?}"),
            "imagePullSecret",
        ),
    };
    let account = name(account);
    Some(format!(
        "{reference} is not allowed because service account {account} does not reference that {noun}"
    ))
}
