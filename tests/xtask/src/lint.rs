//! Checks of the repository's structure. Each is a pure function from files to findings.

mod cycles;
mod errors;
mod links;
mod modules;
mod promises;
mod sizes;
mod string_paths;
mod tiers;
mod workspace;

use anyhow::{Result, ensure};

use workspace::{read_files, read_members};

/// Runs all checks, and prints their findings.
pub(crate) fn check_all() -> Result<()> {
    let files = read_files()?;
    let members = read_members()?;
    let mut findings = tiers::check(&files, &members)?;
    let mut all_modules = Vec::new();
    for root in members.iter().flat_map(|member| &member.roots) {
        let modules = modules::read(&files, root)?;
        findings.extend(cycles::check(&files, &modules));
        all_modules.extend(modules);
    }
    findings.extend(string_paths::check(&all_modules));
    findings.extend(errors::check(&files, &all_modules)?);
    findings.extend(crate::features::check()?);
    findings.extend(sizes::check(&files));
    findings.extend(links::check(&files));
    findings.extend(promises::check(&files));
    report(&findings)
}

/// Runs only the check of the Markdown files.
pub(crate) fn check_links() -> Result<()> {
    report(&links::check(&read_files()?))
}

/// Prints where the string paths are that `check_all` counts.
pub(crate) fn print_string_paths() -> Result<()> {
    let files = read_files()?;
    for root in read_members()?.iter().flat_map(|member| &member.roots) {
        for (file, line, column) in string_paths::places(&modules::read(&files, root)?) {
            println!("{file}:{line}:{}", column + 1);
        }
    }
    Ok(())
}

fn report(findings: &[String]) -> Result<()> {
    for finding in findings {
        println!("{finding}");
    }
    ensure!(findings.is_empty(), "findings: {}", findings.len());
    Ok(())
}
