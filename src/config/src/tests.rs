mod checks;
mod sources;

use crate::{FieldErrors, HostFacts, Layers, Origin, Resolved, Settings};

/// Parses lines such as `api.port: 1`, which are split at ` & `.
fn settings(lines: &str) -> Result<Settings, FieldErrors> {
    let mut all = Settings::default();
    for line in lines.split(" & ").filter(|line| !line.is_empty()) {
        let (path, value) = line.split_once(": ").expect("PATH: VALUE");
        let nest = |inner, name| format!("{{{name}: {inner}}}");
        all = all.or(&Settings::parse(
            &path.rsplit('.').fold(value.to_owned(), nest),
        )?);
    }
    Ok(all)
}

fn resolve_on(lines: &str, host: &HostFacts) -> Result<Resolved, FieldErrors> {
    Layers::of(Origin::Flag, settings(lines)?).resolve(host)
}

fn resolve(lines: &str) -> Result<Resolved, FieldErrors> {
    resolve_on(lines, &HostFacts::fake())
}
