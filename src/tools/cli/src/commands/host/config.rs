//! `kontiki config`: the settings of this node, and the schemas of the files that have them.

use std::io::{ErrorKind, Write};

use anyhow::{Context, Result, ensure};
use kontiki_config::flags::show;
use kontiki_config::machine::{self, MachineRole};
use kontiki_config::{Config, schema};
use kontiki_installation::effective_settings::{self, EffectiveSetting};
use kontiki_installation::{config, host_facts};
use kontiki_json::Value;
use kontiki_membership::MembershipRecord;
use kontiki_updater::Applied;

use crate::node::{self, NodeReportArgs};
use crate::output;
use crate::program::{Command, Program, block_on};
use crate::report::render_table;

/// Shows the settings of this node, and prints schemas for editors
#[derive(Debug, clap::Parser)]
pub(crate) enum ConfigCommand {
    /// Prints each setting of this node with its value, and where that comes from
    #[command(mut_args = show(|s| node::is_directory(s) || *s == Config::run_dir))]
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

async fn print_settings(args: &NodeReportArgs) -> Result<()> {
    let (local, dirs) = args.node.begin()?;
    // Without the assignment, defaults would be shown in the place of the cluster's values.
    let unreadable = dirs.check_is_readable().err();
    ensure!(
        unreadable.is_none_or(|e| e.kind() != ErrorKind::PermissionDenied),
        "what the cluster has assigned to this node cannot be read; use sudo"
    );
    let running = effective_settings::of_running_node(&dirs.run);
    let running = running.context("the settings of the running node cannot be read")?;
    let all = if let Some((settings, started)) = running {
        let file = config::config_file_path(&args.node.settings, args.node.config.as_deref());
        if std::fs::metadata(&file)
            .and_then(|m| m.modified())
            .is_ok_and(|time| time > started)
        {
            tracing::warn!(
                "{} has changed, which counts from the node's next start",
                file.display()
            );
        }
        settings
    } else {
        let run_dir = dirs.run.display();
        tracing::warn!("no node runs in {run_dir}; these are the settings for its next start");
        let host = host_facts::read_for(&local).await;
        let config = config::resolve(&local, Applied::read(&dirs).as_ref(), &host)?;
        let role = match MembershipRecord::read(&dirs.data)? {
            Some(record) if record.worker_name().is_some() => MachineRole::Worker,
            _ => MachineRole::MasterWorker,
        };
        effective_settings::list(config.resolved(), role)
    };
    let row = |shown: &EffectiveSetting| {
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
