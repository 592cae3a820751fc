//! How commands print what they have found: tables with colour on a terminal, or JSON or YAML.

use std::io::Write;

use anyhow::Result;
use comfy_table::{ContentArrangement, Table, presets};
use console::{Color, Term, style};
pub(crate) use kontiki_cluster::untrusted::{clean_text, printable};
use serde::Serialize;

/// The cells that get a colour.
const COLOURS: [(Color, &[&str]); 3] = [
    (
        Color::Green,
        &["ok", "healthy", "Ready", "UpToDate", "True"],
    ),
    (
        Color::Yellow,
        &["warning", "Pending", "Staging", "Changing", "Draining"],
    ),
    (
        Color::Red,
        &[
            "failed",
            "unhealthy",
            "BLOCKS",
            "Failed",
            "Lost",
            "Unreachable",
            "NotReady",
            "False",
            "expired",
            "revoked",
        ],
    ),
];

/// The option `--output`.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct OutputFormat {
    /// Output format
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<DataFormat>,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum DataFormat {
    Json,
    Yaml,
}

impl OutputFormat {
    /// Whether the output is text for a reader.
    pub(crate) fn is_text(self) -> bool {
        self.output.is_none()
    }

    /// Prints the data, or else the text.
    ///
    /// # Errors
    /// The output is closed.
    pub(crate) fn print(
        self,
        data: &impl Serialize,
        text: impl FnOnce() -> String,
        out: &mut dyn Write,
    ) -> Result<()> {
        let text = match self.output {
            Some(DataFormat::Json) => serde_json::to_string_pretty(data)? + "\n",
            Some(DataFormat::Yaml) => kontiki_schema::yaml::encode(data),
            None => text(),
        };
        Ok(out.write_all(text.as_bytes())?)
    }
}

/// The context of an error that only keeps a command from following its change.
pub(crate) const GOES_ON: &str =
    "the cluster has accepted the change, and goes on without this command";

/// The error of a command that has worked, and has found something wrong.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct ProblemFound(pub(crate) String);

impl ProblemFound {
    /// Fails if there is a problem.
    ///
    /// # Errors
    /// All problems.
    pub(crate) fn check(problems: &[String]) -> Result<()> {
        anyhow::ensure!(problems.is_empty(), ProblemFound(problems.join("; ")));
        Ok(())
    }
}

/// Renders a table: aligned columns with titles, two spaces apart. On a terminal, the last column
/// wraps.
pub(crate) fn render_table<const N: usize>(
    titles: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(titles);
    table.add_rows(rows.into_iter().map(|row| row.map(|cell| printable(&cell))));
    if let Some((_, columns)) = Term::stdout().size_checked() {
        table
            .set_content_arrangement(ContentArrangement::Dynamic)
            .set_width(columns);
    }
    for (index, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, 2));
        if index + 1 < N {
            column.set_constraint(comfy_table::ColumnConstraint::ContentWidth);
        }
    }
    let colour = |cell: &str| match COLOURS
        .iter()
        .find(|(_, words)| words.contains(&cell.trim()))
    {
        Some((colour, _)) => style(cell).fg(*colour).to_string(),
        None => cell.to_owned(),
    };
    let line = |(index, line): (usize, String)| match index {
        0 => format!("{}\n", style(line.trim_end()).bold()),
        _ => Vec::from_iter(line.trim_end().split("  ").map(colour)).join("  ") + "\n",
    };
    table.lines().enumerate().map(line).collect()
}
