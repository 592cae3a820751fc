//! `kontiki why`, `doctor` and `support-bundle`, in a lab with broken objects and broken machines.

use anyhow::{Context, Result, ensure};
use kontiki_json::Value;
use kontiki_schema::yaml;
use kontiki_tests::lab::TestLab;
use kontiki_tests::lifecycle::Administrator;
use kontiki_tests::{process, wait};

const DEADLINE: std::time::Duration = std::time::Duration::from_secs(90);

/// The exit code and the output of a command.
pub(super) fn run(lab: &TestLab, line: &str) -> Result<(Option<i32>, String)> {
    let kubeconfig = format!("--kubeconfig={}", lab.lab().kubeconfig().display());
    let output = process::output(
        &lab.program().to_string_lossy(),
        &Vec::from_iter(line.split(' ').chain([&*kubeconfig])),
    )?;
    Ok((
        output.status.code(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    ))
}

fn wait_for(lab: &TestLab, line: &str, code: i32, text: &str) -> Result<()> {
    wait::until(line, DEADLINE, || {
        let found = run(lab, line)?;
        ensure!(
            found.0 == Some(code) && found.1.contains(text),
            "expected {text:?}: {found:?}"
        );
        Ok(())
    })
}

fn complete(mut object: Value) -> Value {
    object["apiVersion"] = object.get("apiVersion").cloned().unwrap_or("v1".into());
    let path = if object["kind"] == "Pod" {
        "/spec"
    } else {
        "/spec/template/spec"
    };
    if let Some(pod) = object.pointer_mut(path) {
        pod["terminationGracePeriodSeconds"] = 1.into();
        for (_, containers) in pod
            .as_object_mut()
            .into_iter()
            .flatten()
            .filter(|(field, _)| field.ends_with("ontainers"))
        {
            for container in containers
                .as_array_mut()
                .into_iter()
                .flatten()
                .filter(|c| c["image"].is_null())
            {
                container["image"] = "nginx:stable".into();
            }
        }
    }
    object
}

fn apply_all(admin: &Administrator<'_>, documents: &str) -> Result<Vec<Value>> {
    let objects = yaml::parse_documents(documents).map(|o| o.map(complete));
    let objects: Vec<Value> = objects.collect::<Result<_, _>>()?;
    admin.apply(&Vec::from_iter(objects.iter().map(Value::to_string)).join("\n"))?;
    Ok(objects)
}

#[test]
fn causes_are_named_and_a_support_bundle_has_no_secret() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "2"])?;
    let admin = Administrator::new(&lab)?;
    admin.kontiki(&format!("image push {}", xtask::artefacts::web_image()?))?;
    let objects = apply_all(&admin, include_str!("broken.yaml"))?;
    admin.kubectl("delete namespace ending --wait=false")?;
    for object in &objects {
        let text = |path: &[&str]| kontiki_api::object::text(object, path);
        let [expected, from] = ["why", "from"].map(|key| text(&["metadata", "annotations", key]));
        if !expected.is_empty() {
            let line = format!(
                "why {}/{} --from={from}",
                text(&["kind"]),
                text(&["metadata", "name"])
            );
            wait_for(
                &lab,
                &line,
                if expected == "No fault" { 0 } else { 3 },
                expected,
            )?;
        }
    }
    admin.kubectl("set image statefulset/repaired a=nginx:stable")?;
    wait_for(
        &lab,
        "why sts/repaired",
        3,
        "kubectl delete pod -n default repaired-0",
    )?;
    // Many pods have asked for the pushed image at once.
    let events = admin.kubectl("get events")?;
    ensure!(!events.contains("cannot get the pushed image"), "{events}");
    wait_for(&lab, "why machine master-1", 0, "No fault")?;
    wait_for(&lab, "why pod/absent", 1, "not found")?;
    // A user who may not list nodes learns of no problem with them.
    let viewer = lab.path().join("viewer");
    std::fs::write(
        &viewer,
        admin.kontiki("kubeconfig create viewer --role view -n default")?,
    )?;
    let status = [
        "status",
        "--ignore-other-masters",
        "--kubeconfig",
        &viewer.to_string_lossy(),
    ];
    let output = process::output(&lab.program().to_string_lossy(), &status)?;
    ensure!(output.status.code() == Some(1), "{output:?}");

    wait_for(&lab, "why pod/planted", 3, "probe with PLANTED")?;
    let token = admin.kontiki("token create")?;
    let bundle = lab.path().join("bundle.tar.gz").display().to_string();
    admin.kontiki(&format!("support-bundle {bundle}"))?;
    let (names, content) = (
        process::run("tar", &["-tzf", &bundle])?,
        process::run("tar", &["-xzOf", &bundle])?,
    );
    for file in [
        "master-1/kontiki.log",
        "master-1/metrics.txt",
        "worker-2/kontiki.log",
        "worker-2/options.yaml",
        "clusterconfigs.json",
        "doctor.txt",
    ] {
        ensure!(names.contains(file), "{file} is not in {names}");
    }
    ensure!(
        content.contains("Readiness probe failed: (left out)")
            && content.contains("the API is ready")
            && !content.contains("missing: ")
    );
    for secret in ["PLANTED", "PRIVATE KEY", &token.trim()[7..]] {
        content
            .lines()
            .find(|line| line.contains(secret))
            .map_or(Ok(()), |line| Err(anyhow::anyhow!("the bundle has {line}")))?;
    }
    broken_machines_are_found(&lab)
}

#[test]
fn a_fault_goes_when_its_remedy_is_applied() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "2"])?;
    let admin = Administrator::new(&lab)?;
    let image = xtask::artefacts::web_image()?;
    admin.kontiki(&format!("image push {image}"))?;
    // Nothing else may bring the image to this node.
    admin.kubectl("cordon worker-2")?;
    let objects = apply_all(&admin, include_str!("remedies.yaml"))?;
    let shell = |script: &str| {
        let variables = format!(
            "export KUBECONFIG={} LAB={} IMAGE={image}; kontiki() {{ {} \"$@\"; }}",
            admin.kubeconfig().display(),
            lab.path().display(),
            lab.program().display()
        );
        process::run("sh", &["-ec", &format!("{variables}\n{script}")])
    };
    let ask = |object: &Value, expected: &str| {
        let text = |path: &[&str]| kontiki_api::object::text(object, path);
        let line = format!("why {}/{}", text(&["kind"]), text(&["metadata", "name"]));
        wait::until(&line, 2 * DEADLINE, || {
            let request = text(&["metadata", "annotations", "request"]);
            if !request.is_empty() {
                let pid = lab.lab().init_pid_on_host("worker-1")?;
                shell(&format!(
                    "nsenter -t {pid} -n curl -s --noproxy '*' {request}"
                ))?;
            }
            let (_, answer) = run(&lab, &line)?;
            ensure!(answer.contains(expected), "expected {expected:?}: {answer}");
            Ok(answer)
        })
    };
    let annotation = |object: &Value, key| {
        kontiki_api::object::text(object, &["metadata", "annotations", key]).to_owned()
    };
    let broken = objects.iter().filter(|o| !annotation(o, "why").is_empty());
    for object in broken.clone() {
        let answer = ask(object, &annotation(object, "why"))?;
        match &*annotation(object, "fix") {
            "printed" => shell(answer.split('`').nth(1).context("no command")?)?,
            script => shell(script)?,
        };
    }
    for object in broken {
        ask(object, "No fault")?;
    }
    for service in ["kube-dns -n kube-system", "kubernetes", "web"] {
        wait_for(&lab, &format!("why svc/{service}"), 0, "No fault")?;
    }
    // The pods of the Service still work.
    let address = admin.kubectl("get service web -o jsonpath={.spec.clusterIP}")?;
    let nft = |script: &str| lab.run_subcommand("exec", &["worker-1", "--", "nft", script]);
    nft(&format!(
        "add table ip fault; add chain ip fault out {{ type filter hook output priority -300; }}; add rule ip fault out ip daddr {address} drop; add rule ip fault out udp dport 53 drop"
    ))?;
    wait_for(
        &lab,
        "why svc/web",
        3,
        "worker-1 does not reach their Service",
    )?;
    wait_for(
        &lab,
        "why svc/kube-dns -n kube-system",
        3,
        "on the node worker-1, the check DNS fails",
    )?;
    nft("delete table ip fault")?;
    wait_for(&lab, "why svc/web", 0, "No fault")
}

#[test]
fn what_is_slow_or_stale_is_traced_to_its_change() -> Result<()> {
    const WORK: &str = "i=0; while [ $i -lt 50000 ]; do i=$((i+1)); done";
    let lab = TestLab::start_with_masters(1, &["--workers", "1"])?;
    let admin = Administrator::new(&lab)?;
    admin.kontiki(&format!("image push {}", xtask::artefacts::web_image()?))?;
    apply_all(&admin, include_str!("shop.yaml"))?;
    let worker = lab.lab().init_pid_on_host("worker-1")?.to_string();
    wait::until("the metrics of the route", DEADLINE, || {
        let request = [
            "-t",
            &worker,
            "-n",
            "curl",
            "-sf",
            "--noproxy",
            "*",
            "127.0.0.1",
        ];
        process::run("nsenter", &request)?;
        let metrics = admin.kubectl("get --raw /api/v1/nodes/worker-1/proxy/metrics")?;
        let series =
            "kontiki_gateway_backend_duration_seconds_count{source=\"Ingress default/web\"}";
        ensure!(metrics.contains(series), "{metrics}");
        Ok(())
    })?;
    wait_for(&lab, "why ingress/web", 0, "If an application still fails")?;

    // A change within the second of a container's start is not seen.
    let mut attempt = 0;
    wait::until("a stale pod", DEADLINE, || {
        attempt += 1;
        let patch = format!(r#"{{"stringData":{{"password":"{attempt}"}}}}"#);
        admin.kubectl(&format!("patch secret db -p {patch}"))?;
        let (_, answer) = run(&lab, "why ingress/web")?;
        ensure!(
            answer.contains("changed the key password of the Secret db"),
            "{answer}"
        );
        Ok(())
    })?;

    admin.kubectl("set resources deployment/web --limits cpu=30m")?;
    let viewer = lab.path().join("viewer").display().to_string();
    let kubeconfig = admin.kontiki("kubeconfig create viewer --role view -n default")?;
    std::fs::write(&viewer, kubeconfig)?;
    wait::until("throttling, for a tenant", DEADLINE, || {
        let kubeconfig = format!("--kubeconfig={}", admin.kubeconfig().display());
        let work = [
            &*kubeconfig,
            "exec",
            "deployment/web",
            "--",
            "sh",
            "-c",
            WORK,
        ];
        process::run("kubectl", &work)?;
        let question = ["why", "service/web", "--kubeconfig", &viewer];
        let answer = process::output(&lab.program().to_string_lossy(), &question)?;
        let answer = String::from_utf8_lossy(&answer.stdout);
        for text in [
            "Cause: slow since",
            "lowered the CPU limit of the Deployment web from 1 to 30m",
            "`kontiki undo deployment/web -n default`",
            "not checked: whether the pods have the present values",
        ] {
            ensure!(answer.contains(text), "expected {text:?}: {answer}");
        }
        Ok(())
    })?;
    admin.kontiki("undo deployment/web -n default --yes")?;
    wait_for(&lab, "why ingress/web", 0, "No fault")?;

    admin.kubectl("set resources deployment/web --limits memory=512m")?;
    wait_for(&lab, "why deployment/web", 3, "Write 512Mi")
}

#[test]
fn a_support_bundle_has_no_canary_and_does_not_grow_with_the_secrets() -> Result<()> {
    let lab = TestLab::start_with_masters(1, &["--workers", "1"])?;
    let admin = Administrator::new(&lab)?;
    admin.kontiki(&format!("image push {}", xtask::artefacts::web_image()?))?;
    for object in yaml::parse_documents(include_str!("canaries.yaml")) {
        admin.apply(&complete(object?).to_string())?;
    }
    let file = lab.path().join("secret").display().to_string();
    for index in 0..8 {
        process::run(
            "sh",
            &[
                "-c",
                &format!("head -c 570000 /dev/urandom | base64 > {file}"),
            ],
        )?;
        admin.kubectl(&format!(
            "create secret generic s{index} --from-file={file}"
        ))?;
    }
    admin.wait_for("get events", "Error: PostStartHook failed")?;
    admin.wait_for("get events", "PLANTED4")?;
    admin.wait_for("get pod ended -o jsonpath={.status}", "PLANTED5")?;

    let bundle = lab.path().join("bundle.tar.gz").display().to_string();
    let mut command = std::process::Command::new(lab.program())
        .args(["support-bundle", &bundle, "--kubeconfig"])
        .arg(admin.kubeconfig())
        .spawn()?;
    let mut peak_kib = 0;
    let status = wait::until("the bundle", DEADLINE, || {
        peak_kib = process::peak_rss_kib(command.id()).unwrap_or(peak_kib);
        command.try_wait()?.context("the command still runs")
    })?;
    ensure!(status.success(), "{status}");
    let content = process::run("tar", &["-xzOf", &bundle])?;
    let has_canary = |line: &&str| line.contains("PLANTED") || line.contains("open the door");
    let leaks = Vec::from_iter(content.lines().filter(has_canary));
    ensure!(
        leaks.is_empty() && peak_kib < 256 << 10,
        "{peak_kib} KiB, {leaks:#?}"
    );
    for useful in [
        "FailedPostStartHook",
        "PostStartHook failed: (left out)",
        "cannot fetch https://git.example/(left out)",
        "\"exitCode\": 7",
        "nginx:stable",
        "the API is ready",
    ] {
        ensure!(content.contains(useful), "the bundle lacks {useful}");
    }
    Ok(())
}

fn broken_machines_are_found(lab: &TestLab) -> Result<()> {
    let in_worker =
        |script: &str| lab.run_subcommand("exec", &["worker-2", "--", "sh", "-ec", script]);
    let drop_packets = |rule: &str| {
        in_worker(&format!(
            "nft 'add table inet fault; flush table inet fault; add chain inet fault in {{ type filter hook input priority 0; }}; add rule inet fault in {rule} drop'"
        ))
    };
    wait_for(
        lab,
        "doctor",
        0,
        "1 other nodes answer through the pod network",
    )?;
    wait_for(lab, "why service/far --from=near", 0, "No fault")?;
    drop_packets("udp dport 8473 udp length gt 1200")?;
    wait_for(lab, "doctor", 3, "large packets to worker-2 are lost")?;
    drop_packets("udp dport 8473")?;
    wait_for(
        lab,
        "doctor",
        3,
        "no answer from worker-1 through the pod network",
    )?;
    wait_for(
        lab,
        "why service/far --from=near",
        3,
        "node worker-1 reports: no answer from worker-2",
    )?;
    in_worker(
        "nft 'add chain inet fault forward { type filter hook forward priority 0; policy drop; }'",
    )?;
    let before_installation = in_worker(
        "/proc/1/exe doctor --host worker --data-dir /tmp/new --config-dir /tmp/new -o json || true",
    )?;
    let checks: Value = serde_json::from_str(&before_installation)?;
    let failed = checks["worker-2"]
        .as_array()
        .context("no checks")?
        .iter()
        .filter(|check| check["result"] == "failed");
    let failed = Vec::from_iter(failed.filter_map(|check| check["name"].as_str()));
    ensure!(failed == ["ports", "firewall"], "{checks}");
    wait_for(lab, "why node/worker-2", 3, "FirewallBlocksPods=True")?;
    // The node stays ready for a while yet, and keeps that condition.
    lab.run_subcommand("kill", &["worker-2"])?;
    for object in ["pod/far", "node/worker-2"] {
        let (_, text) = run(lab, &format!("why {object}"))?;
        ensure!(
            text.contains("may be down") || text.contains("does not report"),
            "{text}"
        );
    }
    lab.run_subcommand("kill", &["master-1"])?;
    wait_for(lab, "status", 4, "no master answers")
}

#[test]
fn no_request_fails_in_the_demo() -> Result<()> {
    let (program, dir) = (process::kontiki_path()?, tempfile::tempdir()?);
    let lab = |command| {
        process::run(
            &program.to_string_lossy(),
            &[
                "lab",
                command,
                "--dir",
                &dir.path().join("lab").to_string_lossy(),
            ],
        )
    };
    let output = lab("demo");
    lab("down")?;
    let output = output?;
    ensure!(
        output.contains("has lost its power")
            && output.contains("\n0 of ")
            && output.contains("/dashboard/#"),
        "{output}"
    );
    Ok(())
}
