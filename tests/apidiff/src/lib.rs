//! Differential testing of the API: sends generated objects and request sequences to Kontiki and to
//! upstream's `kube-apiserver`, compares the answers, and shrinks each difference to a small case.
//!
//! `docs/internals/api-differences.md` describes its use. What is generated depends only on the
//! seed and on the answers of the servers. [`cost`] searches for costly requests with the same
//! generators.

// An answer without the values that differ from server to server.
mod answer;
mod compare;
pub mod cost;
// Namespaces with policies, and users.
mod environments;
// The differences that the documentation lists with a reason.
mod explained;
// CEL expressions, with their costs and values.
mod expressions;
// Groups differences, and prints them.
mod findings;
// Changes one field of an object, guided by its schema.
mod mutate;
// Grows objects of each kind, and updates them.
mod objects;
mod request;
// Custom resources under generated schemas.
mod schemas;
// Sequences of requests with all methods, options and media types.
mod sequences;
mod servers;
mod shrink;
// Plausible and invalid values, by type and field name.
mod values;

use std::path::PathBuf;

use anyhow::{Result, ensure};
use kontiki_json::Value;
use rand::SeedableRng;
use rand::rngs::StdRng;
use sha2::{Digest, Sha256};

use environments::{ENVIRONMENTS, Environment};
use findings::Findings;
use kontiki_tests::host::TestHost;
use servers::Servers;

/// What to compare.
#[derive(Clone, Debug)]
pub struct DiffPlan {
    /// The program `kontiki`.
    pub kontiki: PathBuf,
    /// Upstream's `kube-apiserver`. `etcd` has to be in the `PATH`.
    pub reference: PathBuf,
    /// The seed of everything that is generated.
    pub seed: u64,
    /// The number of objects, which the selected kinds share by the size of their schemas.
    pub objects: usize,
    /// The number of requests in sequences.
    pub requests: usize,
    /// The number of generated schemas of custom resources.
    pub schemas: usize,
    /// The number of generated CEL expressions.
    pub expressions: usize,
    /// Objects of built-in kinds, each with merge patches for it.
    pub cases: Vec<(Value, Vec<Value>)>,
    /// Kinds or API groups (`core` for the one without a name), in any case, or the namespaces of
    /// environments. Empty selects all.
    pub only: Vec<String>,
}

impl DiffPlan {
    fn selects(&self, names: [&str; 3]) -> bool {
        self.only.is_empty() || self.only.iter().any(|name| is_one_of(name, names))
    }

    /// A generator of its own for each part, so that a selection of kinds repeats their requests.
    fn rng(&self, part: &str) -> StdRng {
        StdRng::from_seed(Sha256::digest(format!("{} {part}", self.seed)).into())
    }
}

/// Whether a name of [`DiffPlan::only`] stands for this API group, kind or namespace.
fn is_one_of(name: &str, [group, kind, namespace]: [&str; 3]) -> bool {
    let group = group.split('.').next().filter(|g| !g.is_empty());
    let names = [group.unwrap_or("core"), kind, namespace];
    !name.is_empty() && names.iter().any(|known| name.eq_ignore_ascii_case(known))
}

/// Runs the comparison, prints its report, and returns the number of unexplained differences.
///
/// # Errors
/// The plan has an unknown name, or a server does not start or stops answering.
pub fn run(plan: &DiffPlan, print: &mut dyn FnMut(&str)) -> Result<usize> {
    let mut kinds = objects::kinds();
    let mut subjects = sequences::subjects();
    let names = |k: &objects::Kind| [k.resource.group, k.resource.kind, &k.environment.namespace];
    for name in &plan.only {
        ensure!(
            kinds.iter().any(|k| is_one_of(name, names(k)))
                || subjects
                    .iter()
                    .any(|s| is_one_of(name, [s.group(), s.kind(), ""])),
            "{name:?} is unknown; name a kind in the singular (pod), a group (apps) or an environment (quotas)"
        );
    }
    for (object, _) in &plan.cases {
        let (version, kind) = (&object["apiVersion"], &object["kind"]);
        ensure!(
            kinds.iter().any(|k| k.has(object)),
            "a case has the kind {kind} of {version}, which is not built in"
        );
    }
    kinds.retain(|k| plan.selects(names(k)));
    subjects.retain(|s| plan.selects([s.group(), s.kind(), ""]));
    let _host = TestHost::enter_new_network_namespace()?;
    let mut servers = Servers::start(&plan.kontiki, &plan.reference)?;
    let fixtures = ENVIRONMENTS.iter().flat_map(Environment::fixtures);
    servers.create_fixtures(&Vec::from_iter(fixtures.chain(sequences::fixtures())))?;
    print(&format!("seed {}, {}", plan.seed, servers.versions()?));

    let mut findings = Findings::default();
    for (object, patches) in &plan.cases {
        if let Some(kind) = kinds.iter().find(|kind| kind.has(object)) {
            kind.replay(&mut servers, &mut findings, object, patches)?;
        }
    }
    if !plan.cases.is_empty() {
        print(&findings.progress("cases from the file"));
    }
    let weights: usize = kinds.iter().map(objects::Kind::weight).sum();
    for kind in kinds.iter().filter(|_| plan.objects > 0) {
        let count = (plan.objects * kind.weight()).div_ceil(weights);
        let name = format!("{} {}", kind.resource.api_version(), kind.name);
        kind.explore(&mut servers, &mut findings, &mut plan.rng(&name), count)?;
        print(&findings.progress(&name));
    }
    for subject in subjects.iter().filter(|_| plan.requests > 0) {
        let count = plan.requests.div_ceil(subjects.len());
        let name = format!("sequences on {}", subject.kind());
        subject.explore(&mut servers, &mut findings, &mut plan.rng(&name), count)?;
        print(&findings.progress(&name));
    }
    if plan.expressions > 0 {
        let rng = &mut plan.rng("expressions");
        expressions::explore(&mut servers, &mut findings, rng, plan.expressions)?;
        print(&findings.progress("CEL expressions"));
    }
    if plan.schemas > 0 {
        let rng = &mut plan.rng("schemas");
        schemas::explore(&mut servers, &mut findings, rng, plan.schemas)?;
        print(&findings.progress("schemas of custom resources"));
    }
    findings.report(&mut servers, print)
}
