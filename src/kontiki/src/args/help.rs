//! Arranges `--help`: each command shows the options that it uses, in groups, and examples.
//!
//! All commands for a node accept all of its options, so that one list of flags serves them all.

use clap::{Arg, Command, CommandFactory};
use kontiki_machine::options::OptionHelp;

use super::Args;

const EXIT_CODES: &str = "Exit codes:
  0  done, and nothing is wrong
  1  the command has failed
  2  the command line is not valid
  3  the command has worked, and has found a problem
  4  no master answers";

/// Which nodes an option matters to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Audience {
    All,
    Masters,
    Workers,
}

/// The first option of each group, in the order of [`kontiki_machine::Options`].
#[rustfmt::skip]
const GROUPS: [(&str, &str, Audience); 15] = [
    ("data-dir", "Directories", Audience::All),
    ("bind-address", "Node", Audience::All),
    ("secure-port", "API server", Audience::Masters),
    ("peer-port", "Store", Audience::Masters),
    ("api-virtual-ip", "API server", Audience::Masters),
    ("service-cluster-ip-range", "Cluster", Audience::Masters),
    ("profile", "Security", Audience::Masters),
    ("node-name", "Node", Audience::All),
    ("cloud", "Cloud", Audience::All),
    ("image-credential-provider-config", "Kubelet", Audience::Workers),
    ("container-runtime-endpoint", "Container runtime", Audience::Workers),
    ("cni-bin-dir", "Network", Audience::All),
    ("cgroup-root", "Kubelet", Audience::Workers),
    ("snapshot-interval", "Snapshots", Audience::Masters),
    ("log-level", "Logging", Audience::All),
];

/// Whether a command uses an option of the node. `path` is as in `snapshot list`.
fn is_used(path: &str, option: &str, audience: Audience) -> bool {
    let is_dir = matches!(option, "data-dir" | "config-dir");
    let is_runtime = matches!(option, "run-dir" | "container-runtime-endpoint");
    let is_destination = option == "snapshot-destination" || option.starts_with("snapshot-s3");
    let is_identity = matches!(
        option,
        "node-name" | "advertise-address" | "peer-address" | "peer-port"
    );
    match path {
        "up" | "join" => true,
        "server" => audience != Audience::Workers,
        "agent" => audience != Audience::Masters,
        "snapshot restore" => is_dir || is_destination || is_identity || option == "api-virtual-ip",
        "recover" => is_dir || is_identity,
        "doctor" => {
            is_dir
                || matches!(
                    option,
                    "node-ip" | "cluster-cidr" | "cni" | "pod-network-mode" | "pod-network-mtu"
                )
        }
        _ if path.starts_with("snapshot") => is_dir || is_destination,
        _ => is_dir || is_runtime,
    }
}

/// The examples of a command: pairs of a comment and a command line.
fn examples(path: &str) -> impl Iterator<Item = (&'static str, &'static str)> {
    let all = include_str!("examples.txt")
        .lines()
        .filter_map(|line| line.split_once("  # "));
    let is_own = move |line: &str| {
        line.strip_prefix("kontiki ")
            .and_then(|rest| rest.strip_prefix(path))
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    };
    all.filter(move |(line, _)| is_own(line))
        .map(|(line, comment)| (comment, line))
}

fn arrange(mut command: Command, path: &str) -> Command {
    if command.get_arguments().any(|arg| arg.get_id() == "bgp_asn") {
        let mut group = &GROUPS[0];
        for option in OptionHelp::all().iter().map(|option| &option.flag[2..]) {
            group = GROUPS
                .iter()
                .find(|(first, ..)| *first == option)
                .unwrap_or(group);
            let arrange = |arg: Arg| {
                arg.help_heading(group.1)
                    .hide(!is_used(path, option, group.2))
            };
            command = command.mut_arg(option.replace('-', "_"), arrange);
        }
    }
    let examples: String = examples(path)
        .map(|(comment, line)| format!("\n  # {comment}\n  {line}"))
        .collect();
    if !examples.is_empty() {
        command = command.after_help(format!("Examples:{examples}"));
    }
    command.mut_subcommands(|subcommand| {
        let path = format!("{path} {}", subcommand.get_name());
        arrange(subcommand, path.trim_start())
    })
}

/// The command line of the program.
pub(crate) fn command() -> Command {
    arrange(Args::command(), "").after_help(EXIT_CODES)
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
        for (path, leaf) in leaves(&command(), "") {
            assert!(
                path == "init" || examples(&path).next().is_some(),
                "{path} has no example"
            );
            for (_, line) in examples(&path) {
                let words = line
                    .split(' ')
                    .take_while(|word| !matches!(*word, ">" | "|"));
                command()
                    .try_get_matches_from(words)
                    .unwrap_or_else(|e| panic!("{line}: {e}"));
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
        for (first, ..) in GROUPS {
            assert!(
                OptionHelp::all()
                    .iter()
                    .any(|option| option.flag[2..] == *first),
                "{first}"
            );
        }
    }

    #[test]
    fn the_reference_page_is_up_to_date() {
        const MARKER: &str = "<!-- The rest is generated from the program's help. -->\n";
        let page = std::path::Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../docs/reference/commands.md");
        let old = std::fs::read_to_string(&page).expect("the page");
        let mut new = format!(
            "{}{MARKER}\n```text\n{EXIT_CODES}\n```\n",
            old.split_once(MARKER).expect("the marker").0
        );
        let mut program = command();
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
}
