//! The `kontiki` program: it composes the components, which are separate crates, and gives the
//! command line to `kontiki_cli`.
//!
//! Entry points: [`master::start`] and [`worker::start`] compose a node, and [`lifecycle::run`]
//! runs it.

// Connects a node to its Machine: what it starts with, and what it reports.
mod declared_node;
mod diagnostics;
mod idle_memory;
// Runs a master, a worker or both until a signal or a failed task stops the process.
mod lifecycle;
mod master;
mod metrics;
mod pod_programs;
mod worker;

use std::process::ExitCode;

use kontiki_base::BuildInfo;
use kontiki_cli::Program;
use kontiki_cost::CountingAllocator;
use kontiki_installation::version;

use declared_node::DeclaredNode;

#[global_allocator]
static ALLOCATOR: CountingAllocator<mimalloc::MiMalloc> = CountingAllocator(mimalloc::MiMalloc);

fn main() -> ExitCode {
    kontiki_host::malloc::limit_retained_memory();
    kontiki_host::malloc::allow_huge_pages();
    version::BUILD.get_or_init(|| BuildInfo {
        commit: env!("KONTIKI_COMMIT"),
        tree_state: env!("KONTIKI_TREE_STATE"),
        date: env!("KONTIKI_BUILD_DATE"),
    });
    kontiki_cli::main(&Program {
        run_node: |role, local| {
            Box::pin(
                async move { lifecycle::run(&DeclaredNode::prepare(role, local).await?).await },
            )
        },
        restart_if_it_helps: lifecycle::restart_if_it_helps,
    })
}
