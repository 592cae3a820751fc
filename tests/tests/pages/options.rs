//! Checks the options of every `kontiki` command in the pages, also of those that no test runs.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::Result;
use kontiki_tests::process::kontiki_path;
use regex::Regex;

#[test]
fn documented_options_exist() -> Result<()> {
    // A command ends with its code span, its line, or where the shell would end it.
    let commands = Regex::new(r"(?m)(?:`|^ *|\$ |sudo )kontiki ((?:[a-z][a-z-]* )+)([^`\n|;&#]*)")?;
    let options = Regex::new(r"(?:^| )(--[a-z][a-z0-9-]*)")?;
    let mut uses = BTreeMap::new();
    for (path, text) in super::user_pages()? {
        for command in commands.captures_iter(&text.replace("\\\n", " ")) {
            let own_arguments = format!(" {} ", &command[2]);
            let own_arguments = own_arguments.split(" -- ").next().unwrap_or_default();
            for option in options.captures_iter(own_arguments) {
                uses.insert((command[1].to_owned(), option[1].to_owned()), path.clone());
            }
        }
    }
    assert!(uses.len() > 50, "only {} options were found", uses.len());
    let mut unknown = Vec::new();
    for ((subcommand, option), path) in uses {
        // The parser reports an unknown option before `--help`, and runs nothing in either case.
        let mut kontiki = Command::new(kontiki_path()?);
        kontiki.args(subcommand.split_whitespace());
        let errors = kontiki.args([&option, "--help"]).output()?.stderr;
        if String::from_utf8_lossy(&errors).contains(&format!("unexpected argument '{option}'")) {
            unknown.push(format!("{path}: kontiki {subcommand}{option}"));
        }
    }
    assert!(unknown.is_empty(), "{unknown:#?}");
    Ok(())
}
