//! `kontiki config`: the settings of this node, and the schemas of the files that have them.

use std::io::{ErrorKind, Write};

use anyhow::{Result, ensure};
use kontiki_config::flags::show;
use kontiki_config::{Audience, catalogue, machine, schema};
use kontiki_installation::{config, host_facts};
use kontiki_json::Value;
use kontiki_membership::MembershipRecord;
use kontiki_updater::Applied;
use serde::Serialize;

use crate::node::{self, NodeReportArgs};
use crate::output;
use crate::program::{Command, Program, block_on};
use crate::report::render_table;

/// Shows the settings of this node, and prints schemas for editors
#[derive(Debug, clap::Parser)]
pub(crate) enum ConfigCommand {
    /// Prints each setting of this node with its value, and where that comes from
    #[command(mut_args = show(node::is_directory))]
    Show(Box<NodeReportArgs>),
    /// Prints the JSON Schema of config.yaml
    Schema {
        /// Prints that of the machine config instead
        #[arg(long)]
        machine_config: bool,
    },
}

impl Command for ConfigCommand {
    const EXAMPLES: &str = "
        kontiki config show  # On a node, as root
        kontiki config schema --machine-config > machine-config.schema.json  # For an editor";

    fn run(self, _: &Program) -> Result<()> {
        let schema = match self {
            ConfigCommand::Show(args) => return block_on(print_settings(&args)),
            ConfigCommand::Schema {
                machine_config: true,
            } => machine::json_schema(),
            ConfigCommand::Schema { .. } => schema::config_file(),
        };
        Ok(writeln!(output::stdout(), "{schema:#}")?)
    }
}

#[derive(Serialize)]
struct ShownSetting {
    setting: String,
    value: Option<Value>,
    origin: String,
}

async fn print_settings(args: &NodeReportArgs) -> Result<()> {
    let (local, dirs) = args.node.begin()?;
    // Without the assignment, defaults would be shown in the place of the cluster's values.
    let unreadable = dirs.check_is_readable().err();
    ensure!(
        unreadable.is_none_or(|e| e.kind() != ErrorKind::PermissionDenied),
        "what the cluster has assigned to this node cannot be read; use sudo"
    );
    let host = host_facts::read_for(&local).await;
    let config = config::resolve(&local, Applied::read(&dirs).as_ref(), &host)?;
    let is_worker = MembershipRecord::read(&dirs.data)?.is_some_and(|r| r.worker_name().is_some());
    let used = catalogue()
        .settings
        .iter()
        .filter(|setting| match setting.audience {
            Audience::All | Audience::Workers => true,
            Audience::Masters => !is_worker,
            Audience::Leader => false,
        });
    let all = Vec::from_iter(used.map(|setting| {
        let (value, origin) = config.resolved().value_of(setting);
        ShownSetting {
            setting: setting.to_string(),
            value: value.map(|value| setting.shown(&value)),
            origin: origin.to_string(),
        }
    }));
    let row = |shown: &ShownSetting| {
        let value = match &shown.value {
            Some(Value::String(text)) => text.clone(),
            Some(value) => value.to_string(),
            None => "-".to_owned(),
        };
        [shown.setting.clone(), shown.origin.clone(), value]
    };
    let table = || render_table(["SETTING", "ORIGIN", "VALUE"], all.iter().map(row));
    args.format.print(&all, table, &mut output::stdout())
}
