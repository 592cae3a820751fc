//! A machine config, or the program's settings. A valid config can be launched, and is the same
//! after it was written to disk.

use kontiki_config::machine::{diff, parse};
use kontiki_config::{HostFacts, Layers, Origin, Settings};
use kontiki_machine::LaunchSpec;

use crate::input::split;

pub(crate) fn run(input: &[u8]) {
    let text = String::from_utf8_lossy(split(input).0);
    let resolve = |settings| Layers::of(Origin::Flag, settings).resolve(&HostFacts::any());
    if let Err(errors) = Settings::parse(&text).and_then(resolve) {
        assert!(!errors.to_string().is_empty());
    }
    let config = match parse(&text) {
        Ok(config) => config,
        Err(errors) => return assert!(!errors.to_string().is_empty()),
    };
    LaunchSpec::of(&config);
    let written = parse(&config.to_yaml()).expect("a written config can be read");
    assert_eq!(written, config);
    assert!(diff::changes(&config, &written).is_empty());
}
