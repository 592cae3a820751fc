//! The commands, and the command line that they form.

pub(crate) mod cluster;
pub(crate) mod host;
pub(crate) mod offline;

use anyhow::Result;
use clap::{Command, Subcommand};
use kontiki_installation::version::VERSION;

use crate::program::{self, Program};

const EXIT_CODES: &str = "Exit codes:
  0  done, and nothing is wrong
  1  the command has failed
  2  the command line is not valid
  3  the command has worked, and has found a problem
  4  no master answers";

/// Declares the enum of the commands, and what it forwards to each of them.
macro_rules! commands {
    ($($(#[$($attribute:tt)*])? $name:ident($arguments:ty),)*) => {
        #[derive(Subcommand)]
        pub(crate) enum Commands {
            $($(#[$($attribute)*])? $name($arguments),)*
        }

        const EXAMPLES: &[&str] = &[$(<$arguments as program::Command>::EXAMPLES),*];

        impl Commands {
            pub(crate) fn run(self, program: &Program) -> Result<()> {
                match self {
                    $(Commands::$name(command) => program::Command::run(command, program),)*
                }
            }
        }
    };
}

// In the order of the help.
commands! {
    Up(host::up::UpCommand),
    Server(host::server::ServerCommand),
    Join(host::join::JoinCommand),
    Agent(host::agent::AgentCommand),
    Down(host::down::DownCommand),
    Leave(host::leave::LeaveCommand),
    Recover(host::recover::RecoverCommand),
    Reset(host::reset::ResetCommand),
    #[command(subcommand)] Takeover(host::takeover::TakeoverCommand),
    #[command(subcommand)] Config(host::config::ConfigCommand),
    Doctor(host::doctor::DoctorCommand),
    #[command(subcommand)] Image(host::image::ImageCommand),
    #[command(subcommand)] Snapshot(host::snapshot::SnapshotCommand),
    GatewayProxy(host::gateway_proxy::GatewayProxyCommand),
    Init(host::init::InitCommand),
    Status(cluster::status::StatusCommand),
    Why(cluster::why::WhyCommand),
    History(cluster::history::HistoryCommand),
    Undo(cluster::undo::UndoCommand),
    Dashboard(cluster::dashboard::DashboardCommand),
    #[command(subcommand)] Certs(cluster::certs::CertsCommand),
    #[command(subcommand)] Kubeconfig(cluster::kubeconfig::KubeconfigCommand),
    Members(cluster::members::MembersCommand),
    #[command(subcommand)] Secrets(cluster::secrets::SecretsCommand),
    #[command(subcommand)] ServiceAccounts(cluster::service_accounts::ServiceAccountsCommand),
    #[command(subcommand)] Token(cluster::token::TokenCommand),
    #[command(subcommand)] Upgrade(cluster::upgrade::UpgradeCommand),
    #[command(subcommand)] Volume(cluster::volume::VolumeCommand),
    #[command(subcommand)] Namespace(cluster::namespace::NamespaceCommand),
    Apply(cluster::apply::ApplyCommand),
    Get(cluster::get::GetCommand),
    SupportBundle(cluster::support_bundle::SupportBundleCommand),
    #[command(subcommand)] Bundle(offline::bundle::BundleCommand),
    CheckIngress(offline::check_ingress::CheckIngressCommand),
    Envtest(offline::envtest::EnvtestCommand),
    #[command(subcommand)] Lab(offline::lab::LabCommand),
    #[command(subcommand)] Machine(offline::machine::MachineCommand),
    InstallKubectl(offline::install_kubectl::InstallKubectlCommand),
    Completion(offline::completion::CompletionCommand),
    Version(offline::version::VersionCommand),
}

/// The examples of the command at a path such as `snapshot list`: comments with command lines.
fn examples(path: &str) -> impl Iterator<Item = (&'static str, &'static str)> {
    let is_own = move |line: &str| {
        let rest = line
            .strip_prefix("kontiki ")
            .and_then(|rest| rest.strip_prefix(path));
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    };
    let all = EXAMPLES
        .iter()
        .flat_map(|examples| examples.lines())
        .filter_map(|line| line.trim_start().split_once("  # "));
    all.filter(move |(line, _)| is_own(line))
        .map(|(line, comment)| (comment, line))
}

fn with_examples(mut command: Command, path: &str) -> Command {
    let own = examples(path).map(|(comment, line)| format!("\n  # {comment}\n  {line}"));
    let own: String = own.collect();
    if !own.is_empty() {
        command = command.after_help(format!("Examples:{own}"));
    }
    command.mut_subcommands(|subcommand| {
        let path = format!("{path} {}", subcommand.get_name());
        with_examples(subcommand, &path)
    })
}

/// The command line of the program.
pub(crate) fn command_line() -> Command {
    Commands::augment_subcommands(Command::new("kontiki"))
        .mut_subcommands(|command| {
            let name = command.get_name().to_owned();
            with_examples(command, &name)
        })
        .bin_name("kontiki")
        .about("Kubernetes on a raft: a whole cluster in one binary")
        .version(*VERSION)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .after_help(EXIT_CODES)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each command that does something, with its path.
    fn leaves(command: &Command, path: &str) -> Vec<(String, Command)> {
        let visible = command
            .get_subcommands()
            .filter(|c| !c.is_hide_set() && c.get_name() != "help");
        let below =
            visible.flat_map(|c| leaves(c, format!("{path} {}", c.get_name()).trim_start()));
        let own =
            (!command.is_subcommand_required_set()).then(|| (path.to_owned(), command.clone()));
        own.into_iter().chain(below).collect()
    }

    #[test]
    fn each_command_has_a_valid_example_and_only_its_own_options() {
        command_line().debug_assert();
        for (path, leaf) in leaves(&command_line(), "") {
            assert!(
                path == "init" || examples(&path).next().is_some(),
                "{path} has no example"
            );
            for (_, line) in examples(&path) {
                let words = line
                    .split(' ')
                    .take_while(|word| !matches!(*word, ">" | "|"));
                command_line()
                    .try_get_matches_from(words)
                    .unwrap_or_else(|e| panic!("{line}: {e}"));
            }
            for option in leaf.get_arguments() {
                assert!(
                    option.get_long() != Some("output") && option.get_short() != Some('o')
                        || !option.get_possible_values().is_empty(),
                    "in {path}, -o or --output is not a format"
                );
            }
            let shown = leaf
                .get_arguments()
                .filter(|arg| !arg.is_hide_set())
                .count();
            assert!(
                shown < 20 || ["up", "server", "join", "agent", "machine init"].contains(&&*path),
                "{path} shows {shown} options"
            );
        }
    }

    #[test]
    fn the_reference_page_is_up_to_date() {
        const MARKER: &str = "<!-- The rest is generated from the program's help. -->\n";
        let page = std::path::Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../../docs/reference/commands.md");
        let old = std::fs::read_to_string(&page).expect("the page");
        let mut new = format!(
            "{}{MARKER}\n```text\n{EXIT_CODES}\n```\n",
            old.split_once(MARKER).expect("the marker").0
        );
        let mut program = command_line();
        program.build();
        for (path, mut leaf) in leaves(&program, "") {
            // The options of a node stand once, at `up`.
            if ["server", "join", "agent"].contains(&&*path) {
                leaf = leaf.mut_args(|arg| {
                    if arg.get_help_heading().is_some() {
                        arg.hide(true)
                    } else {
                        arg
                    }
                });
            }
            let help = leaf.render_help().to_string();
            new += &format!(
                "\n## kontiki {path}\n\n```text\n{}\n```\n",
                Vec::from_iter(help.lines().map(str::trim_end)).join("\n")
            );
        }
        if std::env::var_os("KONTIKI_REWRITE").is_some() {
            std::fs::write(&page, &new).expect("written");
        } else {
            assert!(
                old == new,
                "docs/reference/commands.md is out of date: KONTIKI_REWRITE=1 rewrites it"
            );
        }
    }

    /// The Markdown files in `directory` and below it.
    fn markdown_files(directory: &std::path::Path) -> Vec<std::path::PathBuf> {
        let mut files = Vec::new();
        for entry in std::fs::read_dir(directory).expect("a directory") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                files.extend(markdown_files(&path));
            } else if path.extension().is_some_and(|e| e == "md") {
                files.push(path);
            }
        }
        files
    }

    /// The subcommands after `kontiki` in the documentation, as in
    /// `kontiki machine init\|validate`.
    #[test]
    fn documented_subcommands_exist() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
        let mut pages = markdown_files(&root.join("docs"));
        pages.push(root.join("README.md"));
        let commands = regex::Regex::new(
            r"(?m)(?:`|^|\$ )kontiki ([a-z][a-z-]*)(?: ([a-z][a-z-]*(?:\\\|[a-z][a-z-]*)*)\b)?",
        )
        .expect("a regular expression");
        let (program, mut found) = (command_line(), 0);
        for page in pages {
            let text = std::fs::read_to_string(&page).expect("a page");
            for line in commands.captures_iter(&text) {
                let command = program.find_subcommand(&line[1]);
                let command = command.unwrap_or_else(|| panic!("{}: {}", page.display(), &line[0]));
                found += 1;
                let names = line.get(2).map_or("", |m| m.as_str());
                for name in names.split("\\|").filter(|n| !n.is_empty()) {
                    let is_known = command.get_subcommands().next().is_none()
                        || command.find_subcommand(name).is_some();
                    assert!(is_known, "{}: {}", page.display(), &line[0]);
                }
            }
        }
        assert!(found > 50, "{found} commands found");
    }
}
