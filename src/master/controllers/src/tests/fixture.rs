//! Starts controllers against the in-memory `FakeApi`, for all integration tests of this crate.

use crate::{Controllers, ControllersConfig};
use kontiki_base::{Metrics, Tasks};
use kontiki_reconcile::SharedInformerFactory;
use kontiki_reconcile::fake::FakeApi;

/// Starts the named controllers with new informers, and returns their task group. The names lack
/// the suffix `-controller`, and replace `config.controllers`.
pub(crate) fn start_controllers(
    fake: &FakeApi,
    names: &[&str],
    mut config: ControllersConfig,
) -> Tasks {
    config.controllers = names.iter().map(|n| format!("{n}-controller")).collect();
    let tasks = Tasks::default();
    let informers = SharedInformerFactory::new(fake.api(), tasks.clone());
    let (api, metrics) = (fake.api(), Metrics::default());
    Controllers::start(&config, &informers, &api, &metrics, &tasks).expect("known controllers");
    tasks
}
