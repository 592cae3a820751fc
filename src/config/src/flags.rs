//! The flags of the settings, for clap.

use std::collections::HashMap;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use kontiki_json::Value;

use crate::field_error::FieldErrors;
use crate::sections::catalogue;
use crate::setting::Setting;
use crate::settings::{self, Settings};
use crate::value::text_of;

/// The heading in `--help` of the settings without a section.
const TOP_HEADING: &str = "general";

fn with_flags() -> impl Iterator<Item = (&'static Setting, &'static str)> {
    static NAMES: kontiki_cost::Lazy<Vec<Option<String>>> = kontiki_cost::Lazy::new(|| {
        catalogue()
            .settings
            .iter()
            .map(Setting::flag_name)
            .collect()
    });
    let all = catalogue().settings.iter().zip(NAMES.iter());
    all.filter_map(|(setting, name)| Some((setting, name.as_deref()?)))
}

fn parse(setting: &Setting, text: &str) -> Result<Value, FieldErrors> {
    let value = setting.flag_reader.map(|read| read(text)).transpose()?;
    setting.check(&value.unwrap_or_default())
}

/// Adds the flags of all settings, so that one list of flags serves all commands for a node. They
/// are hidden until [`show`] describes them.
impl Args for Settings {
    fn augment_args(command: Command) -> Command {
        command.args(with_flags().map(|(setting, name)| {
            Arg::new(name)
                .long(name)
                .value_name(setting.placeholder)
                .action(ArgAction::Append)
                .value_parser(move |text: &str| parse(setting, text))
                .hide(true)
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Settings::augment_args(command)
    }
}

/// A repeated flag adds to a list or a map, and replaces any other value.
fn combine(earlier: Value, later: Value) -> Value {
    match (earlier, later) {
        (Value::Array(a), Value::Array(b)) => a.into_iter().chain(b).collect(),
        (Value::Object(a), Value::Object(b)) => Value::Object(a.into_iter().chain(b).collect()),
        (_, later) => later,
    }
}

impl FromArgMatches for Settings {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Settings, clap::Error> {
        let mut settings = Settings::default();
        settings.update_from_arg_matches(matches)?;
        Ok(settings)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for (setting, name) in with_flags() {
            if let Some(values) = matches.get_many::<Value>(name) {
                self.set_value(setting, values.cloned().reduce(combine));
            }
        }
        Ok(())
    }
}

/// Shows the flags of some settings in the help of a command, under the names of their sections:
/// `#[command(mut_args = show(…))]`.
pub fn show(is_used: fn(&Setting) -> bool) -> impl Fn(Arg) -> Arg {
    let used = with_flags().filter(|(setting, _)| is_used(setting));
    let used: HashMap<&str, &Setting> = used.map(|(setting, name)| (name, setting)).collect();
    move |arg| {
        let Some(setting) = used.get(arg.get_id().as_str()) else {
            return arg;
        };
        let schema = setting.schema();
        let names = schema.get("enum").and_then(Value::as_array);
        let names = Vec::from_iter(names.into_iter().flatten().filter_map(text_of));
        let mut help = setting.help().replace('`', "");
        if names
            .iter()
            .any(|name| !setting.description().contains(name))
        {
            help += &format!(" [possible values: {}]", names.join(", "));
        }
        let heading = setting.sections().next().unwrap_or(TOP_HEADING);
        arg.hide(false).help(help).help_heading(heading)
    }
}

/// Suggests the flag of a setting in the error for one that upstream's components have for it.
pub fn suggest(mut error: clap::Error) -> clap::Error {
    if let Some(ContextValue::String(unknown)) = error.get(ContextKind::InvalidArg)
        && error.kind() == ErrorKind::UnknownArgument
        && let Some(name) = settings::with_flat_name(unknown).and_then(Setting::flag_name)
        && unknown.trim_start_matches('-') != name
    {
        error.remove(ContextKind::Suggested);
        error.insert(
            ContextKind::SuggestedArg,
            ContextValue::String(format!("--{name}")),
        );
    }
    error
}
