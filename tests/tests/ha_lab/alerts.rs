//! The alert rules and the Grafana dashboard, in Prometheus.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_json::{Value, json};
use kontiki_schema::yaml;
use kontiki_tests::lab::TestLab;
use kontiki_tests::{process, wait};

const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operate/alerts.yaml");

fn rules() -> Result<Vec<Value>> {
    let file = yaml::parse(&std::fs::read(RULES)?)?;
    file["groups"][0]["rules"]
        .as_array()
        .cloned()
        .context("there are no rules")
}

#[test]
fn each_rule_fires_and_has_a_section() -> Result<()> {
    let series: BTreeMap<String, BTreeMap<String, String>> =
        yaml::decode_leniently(include_str!("alert_series.yaml"))?;
    let mut tests = Vec::new();
    for name in rules()?.iter().filter_map(|rule| rule["alert"].as_str()) {
        ensure!(
            include_str!("../../../docs/operate/alerts.md").contains(&format!("### {name}\n")),
            "{name} has no section"
        );
        let input = series
            .get(name)
            .context(name.to_owned())?
            .iter()
            .map(|(series, values)| json!({"series": series, "values": values}));
        let firing = format!(r#"count(ALERTS{{alertname="{name}", alertstate="firing"}})"#);
        let check = json!({"expr": firing, "eval_time": "25m", "exp_samples": [{"labels": "{}", "value": 1}]});
        tests.push(json!({"interval": "1m", "input_series": Vec::from_iter(input), "promql_expr_test": [check]}));
    }
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(
        &file,
        json!({"rule_files": [RULES], "tests": tests}).to_string(),
    )?;
    let promtool = xtask::artefacts::prometheus()?.join("promtool");
    process::run(
        &promtool.to_string_lossy(),
        &["test", "rules", &file.path().to_string_lossy()],
    )
    .map(drop)
}

#[test]
fn a_healthy_lab_has_all_metrics_and_no_alert_and_a_dead_master_fires() -> Result<()> {
    let program = xtask::artefacts::prometheus()?.join("prometheus");
    let lab = TestLab::start_with_masters(3, &["--workers", "1"])?;
    lab.kubectl(&["create", "serviceaccount", "scraper"])?;
    lab.kubectl(&[
        "create",
        "clusterrolebinding",
        "scraper",
        "--clusterrole=cluster-admin",
        "--serviceaccount=default:scraper",
    ])?;
    let token = lab.kubectl(&["create", "token", "scraper"])?;
    let job = |name: &str, targets: &[&str]| {
        json!({
            "job_name": name, "scheme": "https", "tls_config": {"insecure_skip_verify": true},
            "authorization": {"credentials": token.trim()}, "static_configs": [{"targets": targets}],
        })
    };
    let jobs = [
        job(
            "apiserver",
            &["192.0.2.11:6443", "192.0.2.12:6443", "192.0.2.13:6443"],
        ),
        job("kubelet", &["192.0.2.51:10250"]),
    ];
    let dir = tempfile::tempdir()?;
    let config = json!({"global": {"scrape_interval": "15s", "evaluation_interval": "15s"}, "rule_files": [RULES], "scrape_configs": jobs});
    std::fs::write(dir.path().join("config.yaml"), config.to_string())?;
    let pid = lab.lab().init_pid_on_host("worker-1")?.to_string();
    let mut command = Command::new("nsenter");
    command
        .args(["-t", &pid, "-n"])
        .arg(program)
        .env_clear()
        .current_dir(&dir)
        .stderr(Stdio::null());
    let _prometheus = process::KillOnDrop(
        command
            .args(["--config.file=config.yaml", "--storage.tsdb.path=data"])
            .spawn()?,
    );
    let query = |query: &str| {
        let curl = [
            "-t",
            &pid,
            "-n",
            "curl",
            "-sf",
            "--noproxy",
            "*",
            "http://127.0.0.1:9090/api/v1/query",
            "--data-urlencode",
            &format!("query={query}"),
        ];
        let answer: Value = serde_json::from_str(&process::run("nsenter", &curl)?)?;
        answer["data"]["result"]
            .as_array()
            .cloned()
            .context("there is no result")
    };

    let panels: Value = serde_json::from_str(include_str!("../../../docs/operate/grafana.json"))?;
    let targets = panels["panels"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|panel| panel["targets"][0].clone());
    let metric = regex::Regex::new(r"\b(kontiki|kubeproxy|coredns|leader)_\w+")?;
    lab.run_subcommand(
        "exec",
        &[
            "worker-1",
            "--",
            "busybox",
            "nslookup",
            "-type=a",
            "kubernetes.default.svc.cluster.local",
            "10.96.0.10",
        ],
    )?;
    for expression in rules()?
        .into_iter()
        .chain(targets)
        .filter_map(|rule| rule["expr"].as_str().map(str::to_owned))
    {
        // This lab has no claims.
        let names = metric.find_iter(&expression);
        for name in names.filter(|name| !name.as_str().starts_with("kontiki_volume_")) {
            wait::until(name.as_str(), Duration::from_mins(1), || {
                query(name.as_str())?.pop().context("there is no series")
            })?;
        }
        query(&expression)?;
    }
    wait::until("no alert is pending", Duration::from_mins(1), || {
        let alerts = query("ALERTS")?;
        ensure!(alerts.is_empty(), "{alerts:?}");
        Ok(())
    })?;

    let leader = lab.leader()?;
    lab.run_subcommand("kill", &[&leader])?;
    let firing = format!(
        r#"ALERTS{{alertname="KontikiMasterUnhealthy", alertstate="firing", member="{leader}"}}"#
    );
    wait::until("the alert fires", Duration::from_mins(2), || {
        query(&firing)?.pop().context("it does not")
    })
    .map(drop)
}
