//! Compares `--feature-gates` with the features of Kontiki, which has no switches.

/// The one record of which features Kontiki has.
const PAGE: &str = include_str!("../../../../docs/reference/feature-gates.md");

/// Why Kontiki does not behave as with this value of a gate; `None` if it does.
pub(crate) fn difference(gate: &str, is_on: bool) -> Option<String> {
    if (gate, is_on) == ("AllAlpha", false) {
        return None;
    }
    let state = PAGE.lines().find_map(|line| {
        let mut cells = line.split('|').skip(1).map(str::trim);
        (cells.next()? == gate).then(|| cells.nth(2))?
    });
    let Some(state) = state else {
        return Some("Kontiki does not know this gate".to_owned());
    };
    match (state.split(':').next().unwrap_or_default(), is_on) {
        ("no effect", _) | ("on" | "partly", true) | ("off" | "missing", false) => None,
        (_, true) => Some("Kontiki does not have this feature".to_owned()),
        (_, false) => Some("Kontiki cannot turn this feature off".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gate_is_accepted_if_kontiki_behaves_so() {
        for (gate, is_accepted_on, is_accepted_off) in [
            ("UserNamespacesSupport", true, false),
            ("CBORServingAndStorage", false, true),
            ("NativeHistograms", false, true),
            ("EtcdRangeStream", true, true),
            ("AllAlpha", false, true),
            ("UserNamespaces", false, false),
        ] {
            let is_accepted = |is_on| difference(gate, is_on).is_none();
            assert_eq!(is_accepted(true), is_accepted_on, "{gate}");
            assert_eq!(is_accepted(false), is_accepted_off, "{gate}");
        }
    }
}
