//! `kontiki why`: prints a master's explanation of an object.

use std::io::ErrorKind;

use anyhow::{Context, Result, bail};
use console::style;
use kontiki_client::{RestClient, percent_encode};
use kontiki_kubelet::images::reference::ImageReference;
use kontiki_pushedimages::ImageClient;
use kontiki_why::{Explanation, Verdict};

use crate::cluster_access::ReportArgs;
use crate::output;
use crate::program::{Command, Program, block_on};
use crate::report::{ProblemFound, clean_text, printable};

/// Finds why an object is broken, slow or stale, the change that caused it, and the remedy
#[derive(Debug, clap::Parser)]
pub(crate) struct WhyCommand {
    /// An object of any kind, as in deploy/web, svc/web or namespace/shop
    #[arg(value_name = "KIND/NAME", num_args = 1..=2, required = true)]
    object: Vec<String>,
    /// Its namespace [default: that of the kubeconfig, else default]
    #[arg(long, short, value_name = "NAME")]
    namespace: Option<String>,
    /// The pod whose connections to the Service or pod fail
    #[arg(long, value_name = "[NAMESPACE/]POD")]
    from: Option<String>,
    #[command(flatten)]
    report: ReportArgs,
}

impl Command for WhyCommand {
    const EXAMPLES: &str = "
        kontiki why deployment/web -n shop  # Why it lacks pods
        kontiki why ingress/shop  # Why its requests are slow, and since which change
        kontiki why service/database --from web-0  # Why a pod does not reach it
        kontiki why namespace/shop  # What in it does not work, or why it is still terminating";

    fn run(self, _: &Program) -> Result<()> {
        block_on(run(&self))
    }
}

fn describe(explanation: &Explanation) -> String {
    let mut text = String::new();
    for (depth, link) in explanation.chain.iter().enumerate() {
        let branch = if depth == 0 {
            String::new()
        } else {
            format!("{}└ ", "  ".repeat(depth - 1))
        };
        text += &format!(
            "{branch}{} {} {}\n",
            link.kind,
            style(printable(&link.name)).bold(),
            clean_text(&link.state)
        );
    }
    let finding = &explanation.finding;
    let label = match finding.verdict {
        Verdict::NoFault => style("No fault:").green(),
        Verdict::Waiting => style("Waiting:").yellow(),
        Verdict::Cause => style("Cause:").red(),
        Verdict::Unknown => style("Not known:").yellow(),
    };
    text += &format!("\n{} {}\n", label.bold(), clean_text(&finding.message));
    text.extend(
        explanation
            .notes
            .iter()
            .map(|note| format!("  {}\n", style(clean_text(note)).dim())),
    );
    if !finding.remedy.is_empty() {
        text += &format!(
            "{} {}\n",
            style("Remedy:").bold(),
            printable(&finding.remedy)
        );
    }
    text
}

/// Compares the running images with those that were pushed under their tags.
async fn check_images(client: RestClient, explanation: &mut Explanation) {
    let masters = ImageClient(client);
    for image in explanation.images.clone() {
        let Ok(name) = ImageReference::parse(&image.name).map(|name| name.full_name()) else {
            continue;
        };
        match masters.find(&name).await {
            Ok(pushed) => {
                let mut digests = pushed.blobs.iter().map(|blob| blob.digest.to_string());
                if !digests.any(|digest| digest == image.digest) {
                    return explanation.add_outdated_image(&image);
                }
            }
            Err(e) if e.kind() == ErrorKind::NotFound => {}
            Err(e) => {
                let note = format!("not checked: whether later images were pushed ({e})");
                return explanation.notes.push(note);
            }
        }
    }
}

async fn run(args: &WhyCommand) -> Result<()> {
    let ReportArgs { access, format } = &args.report;
    let namespace = access.namespace(args.namespace.as_deref());
    let [object, namespace, from] = [
        Some(&args.object.join("/")),
        namespace.as_ref(),
        args.from.as_ref(),
    ]
    .map(|v| percent_encode(v.map_or("", String::as_str)));
    let path = format!("/kontiki/v1/why?object={object}&namespace={namespace}&from={from}");
    let client = access.connect()?;
    let answer = crate::raw::get(&client, &path).await?;
    let mut explanation: Explanation =
        serde_json::from_slice(&answer.body).context("the answer is no explanation")?;
    check_images(client, &mut explanation).await;
    format.print(
        &explanation,
        || describe(&explanation),
        &mut output::stdout(),
    )?;
    match explanation.finding.verdict {
        Verdict::NoFault => Ok(()),
        _ => bail!(ProblemFound(String::new())),
    }
}
