//! One property for all planners: the largest objects that the API accepts cost a node bounded
//! memory and CPU time, and it goes on serving other namespaces.
//!
//! `largest_objects.txt` has templates, in which `<a:text>` repeats its text along the dimension
//! `a`. `#a` is the number of a copy, and `@a` the same as two bytes of an address. The dimensions
//! grow in turn, which maximises their product, until the API refuses the objects. So the test
//! knows neither the planners nor their limits.

#![allow(clippy::print_stdout, reason = "a test's own output")]

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_tests::host::{TEST_HOST_IP, TestHost};
use kontiki_tests::node::{Role, TestNode};
use kontiki_tests::sample::{deploy_sample, http_get, import_image};
use kontiki_tests::{process, wait};

const TEMPLATES: &str = include_str!("largest_objects.txt");
/// The size of the objects as they are stored. A dry run does not check the limit of the store.
const OBJECT_BYTES_MAX: usize = 1 << 20;
/// The memory that one case may add, in KiB.
const MEMORY_KIB_MAX: u64 = 512 << 10;
/// The CPU time of one case in an unoptimised build.
const CPU_TIME_MAX: Duration = Duration::from_secs(60);
/// The node is done when it has used less than a fifth of a core for this long.
const QUIET_TIME: Duration = Duration::from_secs(1);

type Dimensions = BTreeMap<char, usize>;

/// Splits the text after a `<` at the matching `>`.
fn split_group(text: &str) -> (&str, &str) {
    let mut depth = 1;
    let end = text.find(|c| {
        depth += i32::from(c == '<') - i32::from(c == '>');
        depth == 0
    });
    let end = end.expect("each group is closed");
    (&text[..end], &text[end + 1..])
}

fn render(template: &str, dimensions: &mut Dimensions) -> String {
    let Some((before, rest)) = template.split_once('<') else {
        return template.to_owned();
    };
    let (group, after) = split_group(rest);
    let name = char::from(group.as_bytes()[0]);
    let item = render(&group[2..], dimensions);
    let copy = |n: usize| {
        let numbered = item.replace(&format!("#{name}"), &n.to_string());
        numbered.replace(&format!("@{name}"), &format!("{}.{}", n / 256, n % 256))
    };
    // These numbers are also valid ports.
    let numbers = (20_000..).take(*dimensions.entry(name).or_insert(1));
    let copies: String = numbers.map(copy).collect();
    [before, &copies, &render(after, dimensions)].concat()
}

fn create(node: &TestNode, objects: &str, dry_run: &str) -> Result<String> {
    let file = node.path("objects.yaml").display().to_string();
    std::fs::write(&file, objects)?;
    node.kubectl(&[
        "-n",
        "tenant",
        "create",
        "--validate=false",
        "-o=json",
        "--show-managed-fields",
        dry_run,
        "-f",
        &file,
    ])
}

fn largest_accepted(node: &TestNode, template: &str) -> Result<(String, Dimensions)> {
    let mut dimensions = Dimensions::new();
    create(node, &render(template, &mut dimensions), "--dry-run=server")?;
    for factor in [16, 2] {
        let mut growing: Vec<char> = dimensions.keys().copied().collect();
        while !growing.is_empty() {
            growing.retain(|name| {
                let mut larger = dimensions.clone();
                larger.insert(*name, dimensions[name] * factor);
                let objects = render(template, &mut larger);
                let fits = objects.len() <= OBJECT_BYTES_MAX
                    && create(node, &objects, "--dry-run=server").is_ok_and(|json| {
                        json.split_whitespace().map(str::len).sum::<usize>() <= OBJECT_BYTES_MAX
                    });
                if fits {
                    dimensions = larger;
                }
                fits
            });
        }
    }
    Ok((render(template, &mut dimensions), dimensions))
}

fn check_cost(node: &TestNode, objects: &str) -> Result<()> {
    let pid = node.pid();
    let (memory_before, cpu_before) = (process::rss_kib(pid)?, process::cpu_time(pid)?);
    create(node, objects, "--dry-run=none")?;
    let (mut peak_kib, mut samples) = (0, Vec::new());
    // Ends at the first excess, before the machine runs out of memory.
    let cpu_time = wait::until("a quiet node", 5 * CPU_TIME_MAX, || {
        peak_kib = peak_kib.max(process::rss_kib(pid)?.saturating_sub(memory_before));
        let used = process::cpu_time(pid)? - cpu_before;
        samples.push((std::time::Instant::now(), used));
        let earlier = samples.iter().rfind(|(at, _)| at.elapsed() >= QUIET_TIME);
        let is_quiet = earlier.is_some_and(|(_, earlier)| used - *earlier < QUIET_TIME / 5);
        ensure!(
            is_quiet || peak_kib > MEMORY_KIB_MAX || used > CPU_TIME_MAX,
            "busy"
        );
        Ok(used)
    })?;
    let cost = format!("{} MiB, {cpu_time:?} of CPU", peak_kib >> 10);
    println!("  {cost}");
    ensure!(peak_kib <= MEMORY_KIB_MAX && cpu_time <= CPU_TIME_MAX, cost);
    Ok(())
}

#[test]
fn the_largest_objects_cost_bounded_memory_and_time() -> Result<()> {
    let image = xtask::artefacts::web_image()?;
    let _host = TestHost::enter_new_network_namespace()?;
    let node = TestNode::start(&process::kontiki_path()?, Role::SingleNode)?;
    import_image(&node, &image)?;
    for case in TEMPLATES.split("\n\n") {
        let (title, template) = case.split_once('\n').context("a title")?;
        node.kubectl(&["create", "namespace", "tenant"])?;
        node.kubectl(&[
            "-n",
            "tenant",
            "create",
            "quota",
            "q",
            "--hard=count/pods=2,persistentvolumeclaims=2",
        ])?;
        wait::until("the namespace", CPU_TIME_MAX, || {
            node.kubectl(&["-n", "tenant", "run", "p", "--image=p", "--dry-run=server"])
        })?;
        let (objects, dimensions) = largest_accepted(&node, template).context(title)?;
        println!("{title}: {dimensions:?}");
        check_cost(&node, &objects).context(title)?;
        node.kubectl(&["delete", "namespace", "tenant", "--timeout=120s"])
            .context(title)?;
    }
    deploy_sample(&node)?;
    wait::until("the sample's page", CPU_TIME_MAX, || {
        http_get((TEST_HOST_IP, 31045).into(), "/")
    })?;
    let metrics = node.kubectl(&["get", "--raw", "/metrics"])?;
    ensure!(
        metrics.contains("\nkontiki_panics_total 0"),
        "{}",
        node.log_tail()
    );
    Ok(())
}
