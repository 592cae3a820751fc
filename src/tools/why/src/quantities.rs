//! Amounts whose unit is not the one that their author has meant, such as `512m` of memory.

use kontiki_api::Quantity;
use kontiki_model::Field;

use crate::inquiry::{Finding, Outcome};
use crate::objects::Pod;
use crate::suspects::Suspect;

/// No container starts with less memory, or works with less storage.
const BYTES_MIN: i64 = 1 << 20;
/// A number without a unit is taken to mean Gi below this, and else Mi.
const GIBIBYTES_MAX: i64 = 32;
/// A request for so many CPUs is taken to mean thousandths.
const CPUS_MAX: i64 = 100;

/// For an amount that is too small: what it means, and the amount that may have been meant.
fn misread_bytes(amount: Field<'_, Quantity>) -> Option<(String, String)> {
    let text = amount.json()?.as_str()?;
    let quantity = amount.opt()?;
    let bytes = quantity.to_int_rounded_up();
    if quantity.is_zero() || bytes >= BYTES_MIN {
        return None;
    }
    let number = text.trim_end_matches(char::is_alphabetic);
    let meaning = match &text[number.len()..] {
        "m" => format!(
            "{} bytes: m means thousandths, not megabytes",
            quantity.millis() as f64 / 1000.0
        ),
        "" => format!("{bytes} bytes, as it has no unit"),
        _ => format!("only {bytes} bytes"),
    };
    let unit = if number == text && bytes <= GIBIBYTES_MAX {
        "Gi"
    } else {
        "Mi"
    };
    Some((
        format!("{text}, which is {meaning}"),
        format!("{number}{unit}"),
    ))
}

fn too_small(what: &str, (meaning, meant): &(String, String)) -> Finding {
    Finding::cause(
        format!("{what} is {meaning}"),
        format!("Write {meant}, if you meant that."),
    )
}

/// For a pod that is not ready.
pub(crate) fn check(pod: &Pod) -> Outcome {
    let is_scheduled = !pod.node_name().is_empty();
    let is_evicted = pod.status().reason().get() == "Evicted";
    let own = pod.containers().map(|c| (c.name().get(), c.resources()));
    for (name, resources) in own.chain([("", pod.spec().resources())]) {
        let of = match name {
            "" => "the pod".to_owned(),
            name => format!("the container {name}"),
        };
        for (resource, applies) in [("memory", is_scheduled), ("ephemeral-storage", is_evicted)] {
            let misread = misread_bytes(resources.limits().entry(resource));
            if let Some(misread) = misread.filter(|_| applies) {
                let finding = too_small(&format!("the {resource} limit of {of}"), &misread);
                return Err(finding.suspecting([Suspect::limit(pod, name, resource)]));
            }
        }
    }
    for volume in pod.spec().volumes().iter().filter(|_| is_evicted) {
        if let Some(misread) = misread_bytes(volume.empty_dir().size_limit()) {
            let name = volume.name().get();
            let suspect = Suspect::pod_spec(pod, &[&format!("volumes[{name}]")]);
            let finding = too_small(&format!("the sizeLimit of the volume {name}"), &misread);
            return Err(finding.suspecting([suspect]));
        }
    }
    Ok(())
}

/// A request that is too small starts the container, but reserves nothing for it.
pub(crate) fn note_on_requests(pod: &Pod) -> Option<String> {
    pod.containers().find_map(|container| {
        let (meaning, meant) = misread_bytes(container.resources().requests().entry("memory"))?;
        let name = container.name().get();
        Some(format!(
            "the memory request of the container {name} is {meaning}; did you mean {meant}?"
        ))
    })
}

/// The remedy for a pod whose CPU request fits no node, if that has probably lost its unit.
pub(crate) fn remedy_for_cpus(pod: &Pod) -> Option<String> {
    pod.containers().find_map(|container| {
        let cpus = container.resources().requests().entry("cpu").get();
        (cpus >= Quantity::from_units(CPUS_MAX)).then(|| {
            format!(
                "The CPU request of the container {} is {} whole CPUs. Write {}m, if you meant thousandths.",
                container.name().get(),
                cpus.to_int_rounded_up(),
                cpus.to_string().trim_end_matches('M').replace('k', "000")
            )
        })
    })
}
