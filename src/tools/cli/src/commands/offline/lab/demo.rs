//! `kontiki lab demo`: shows that the loss of the leader costs no request.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_base::{DualStack, IpFamily};
use kontiki_client::{Kubeconfig, RestClient, RestClientConfig};
use kontiki_lab::Lab;
use kontiki_pushedimages::ImageClient;
use tokio::time::{Instant, sleep};

use crate::commands::cluster::apply::apply_text;
use crate::commands::cluster::dashboard;
use crate::commands::host::image;
use crate::report::ProblemFound;
use crate::{output, raw};

/// The image of the sample is made of this program, as a lab reaches no registry.
const BUSYBOX: &str = "/bin/busybox";
const IMAGE: &str = "localhost/busybox:demo";
const SECONDS: u32 = 12;
const KILL_SECOND: u32 = 4;
const START_TIME_MAX: Duration = Duration::from_secs(90);
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
/// A write whose answer was lost is sent again for this long, as clients of Kubernetes do.
const WRITE_TIME_MAX: Duration = Duration::from_secs(10);

/// A line for each request of the client: the pod that has answered, or `failed`.
async fn answers(client: &RestClient) -> Result<Vec<String>> {
    let log = raw::get(client, "/api/v1/namespaces/default/pods/client/log").await?;
    Ok(String::from_utf8_lossy(&log.body)
        .lines()
        .map(str::to_owned)
        .collect())
}

async fn start_sample(client: &RestClient, busybox: &[u8]) -> Result<()> {
    let _progress = output::progress("starting the sample");
    let mut file = tempfile::NamedTempFile::new()?;
    file.write_all(&kontiki_containerd::pause::single_program_image(
        IMAGE, "busybox", busybox,
    ))?;
    let (archive, images) = image::read(file.path(), None)?;
    ImageClient(client.clone())
        .push(archive.into(), &images)
        .await?;
    apply_text(
        client,
        "default",
        include_str!("demo.yaml"),
        &mut std::io::sink(),
    )
    .await?;
    let start = Instant::now();
    while !answers(client)
        .await
        .is_ok_and(|all| all.last().is_some_and(|line| line.starts_with("web")))
    {
        ensure!(
            start.elapsed() < START_TIME_MAX,
            "the sample does not answer; `kontiki why service/web` says why"
        );
        sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// Writes for a second. Returns the number of writes, and the time of the slowest.
async fn write(client: &RestClient) -> Result<(u32, Duration)> {
    let (start, mut writes, mut slowest) = (Instant::now(), 0, Duration::ZERO);
    while start.elapsed() < Duration::from_secs(1) {
        let now = jiff::Timestamp::now();
        let object = format!(
            "{{apiVersion: v1, kind: ConfigMap, metadata: {{name: demo}}, data: {{time: '{now}'}}}}"
        );
        let sent = Instant::now();
        while let Err(error) = apply_text(client, "default", &object, &mut std::io::sink()).await {
            ensure!(sent.elapsed() < WRITE_TIME_MAX, error);
            sleep(WRITE_INTERVAL).await;
        }
        (writes, slowest) = (writes + 1, slowest.max(sent.elapsed()));
        sleep(WRITE_INTERVAL).await;
    }
    Ok((writes, slowest))
}

pub(super) async fn run(dir: &Path) -> Result<()> {
    // A dynamic program names its loader at its start.
    let busybox = std::fs::read(BUSYBOX)
        .ok()
        .filter(|program| !program.windows(8).take(4096).any(|w| w == b"ld-linux"));
    let busybox = busybox.with_context(|| {
        format!("the sample needs a static {BUSYBOX}; on Debian: apt-get install busybox-static")
    })?;
    let options = kontiki_lab::LabOptions {
        dir: dir.to_owned(),
        masters: 3,
        workers: 2,
        fake_nodes: 0,
        disk_mib: 4096,
        log_level: None,
        api_virtual_ip: None,
        load_balancer_pool: None,
        ip_families: DualStack::new(IpFamily::V4, None),
    };
    let progress = output::progress("starting three masters and two workers");
    let out = &mut output::stdout();
    let status = kontiki_lab::up(&options, &mut |line| progress.set_message(line.to_string()))?;
    drop(progress);
    super::chown_to_sudo_user(&status.kubeconfig);
    super::shorten_soak(&status.kubeconfig).await?;
    writeln!(out, "{}", super::node_table(&status))?;
    let lab = Lab::open(dir)?;
    let kubeconfig = Kubeconfig::read(status.kubeconfig.as_ref())?;
    let client = RestClient::new(&RestClientConfig::from(kubeconfig))?;
    start_sample(&client, &busybox).await?;

    writeln!(
        out,
        "A pod calls a Service by its name, and this command writes to the API.\n"
    )?;
    writeln!(out, "SECOND  LEADER    REQUESTS  FAILED  WRITES  SLOWEST")?;
    let leader = || {
        let leader = lab.status()?.nodes.into_iter().find(|node| node.leader);
        anyhow::Ok(leader.map(|node| node.name))
    };
    let first = answers(&client).await?.len();
    let (mut counted, mut failures) = (first, 0);
    for second in 1..=SECONDS {
        if second == KILL_SECOND {
            let name = leader()?.context("no master leads")?;
            lab.kill(std::slice::from_ref(&name))?;
            writeln!(
                out,
                "{}",
                console::style(format!("        {name} has lost its power")).red()
            )?;
        }
        let ((writes, slowest), all) = (write(&client).await?, answers(&client).await?);
        let new = all.get(counted..).unwrap_or_default();
        let failed = new.iter().filter(|line| !line.starts_with("web")).count();
        writeln!(
            out,
            "{second:<8}{:<10}{:<10}{failed:<8}{writes:<8}{} ms",
            leader()?.unwrap_or_default(),
            new.len(),
            slowest.as_millis()
        )?;
        (counted, failures) = (all.len(), failures + failed);
    }
    lab.heal(None)?;
    lab.wait_ready(None, super::READY_TIMEOUT)?;
    writeln!(
        out,
        "\n{failures} of {} requests have failed, and no write. The master is back.\n",
        counted - first
    )?;
    writeln!(
        out,
        "  dashboard  {}",
        dashboard::link(&client, None).await?
    )?;
    writeln!(out, "  kubectl    export KUBECONFIG={}", status.kubeconfig)?;
    writeln!(out, "  remove it  kontiki lab down --dir {}", dir.display())?;
    ensure!(failures == 0, ProblemFound("requests have failed".into()));
    Ok(())
}
