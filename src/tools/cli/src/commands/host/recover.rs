//! `kontiki recover`: rewrites this master's store as a single-master cluster, when the other
//! masters are permanently lost.

use std::io::Write;

use anyhow::{Context, Result, bail};
use kontiki_config::HostFacts;
use kontiki_config::flags::show;
use kontiki_installation::{KontikiConfig, RunDirLock, config, host_facts};
use kontiki_membership::DiskState;
use kontiki_raft::recover::{PeerQuorumStatus, Recovery};
use kontiki_raft::{Member, MemberRole};
use kontiki_updater::epoch::PendingEpoch;

use crate::node::{self, NodeArgs};
use crate::program::{Command, Program, block_on};

/// Makes a single-master cluster from this master's disk, when the other masters are lost for
/// good
#[derive(Debug, clap::Parser)]
#[command(mut_args = show(node::identifies_master))]
pub(crate) struct RecoverCommand {
    #[command(flatten)]
    node: NodeArgs,
    /// Confirms that too many masters are permanently lost to restore a quorum
    #[arg(long)]
    others_are_lost: bool,
    /// Goes on with what remains of a database that has lost acknowledged writes
    #[arg(long)]
    accept_data_loss: bool,
}

impl Command for RecoverCommand {
    const EXAMPLES: &str = "
        kontiki recover --others-are-lost  # On the last master, while it is stopped";

    fn run(self, _: &Program) -> Result<()> {
        block_on(async {
            let layers = self.node.layers()?;
            let host = host_facts::read_for(&layers).await;
            let config = config::resolve(&layers, None, &host.or_any_address())?;
            let _lock = RunDirLock::acquire(&config.run_dir)?;
            recover(&self, &config).await
        })
    }
}

/// Recovers the cluster. The caller holds the lock of the run directory.
///
/// # Errors
/// The cluster still has a quorum, or the disk does not belong to a master. Nothing is changed
/// then.
async fn recover(args: &RecoverCommand, config: &KontikiConfig) -> Result<()> {
    let path = config.dirs().store();
    let disk = DiskState::read(&config.dirs())?;
    let Some(pki) = &disk.pki else {
        bail!(
            "the cluster's keys are not in {}: a recovered cluster needs them; restore them from a backup first",
            config.dirs().pki().display()
        );
    };
    if !disk.is_joined_master() {
        bail!(
            "{} is not the disk of a master: there is nothing to recover",
            config.data_dir.display()
        );
    }
    let open = if args.accept_data_loss {
        Recovery::open_accepting_data_loss
    } else {
        Recovery::open
    };
    let recovery = tokio::task::spawn_blocking(move || open(&path))
        .await?
        .context("cannot open the store")?;
    let peers = kontiki_installation::certificates::peer_config(config, pki)?;
    let answers = recovery.query_peer_quorum(&peers).await;
    let mut out = crate::output::stdout();
    let voters = recovery
        .members()
        .iter()
        .filter(|(.., role)| *role == MemberRole::Voter)
        .count();
    writeln!(
        out,
        "cluster {}: {voters} voters, this one at revision {} with {} entries not applied yet",
        recovery.cluster(),
        recovery.revision(),
        recovery.unapplied_entries()
    )?;
    for (member, answer) in &answers {
        writeln!(
            out,
            "  {} at {}: {}",
            member.name,
            member.address,
            describe(answer)
        )?;
    }
    check_no_quorum(&answers, args.others_are_lost)?;
    let pending = config
        .updater_dirs()
        .add_pending_epoch(PendingEpoch::default());
    pending.context("the data directory is unchanged")?;
    // Without a network it keeps its address. A start announces another one.
    let is_offline = HostFacts::any()
        .addresses
        .contains(&config.store.peer_address);
    let mut members = recovery.members().into_iter();
    let address = match members.find(|(id, ..)| *id == recovery.node_id()) {
        Some((_, own, _)) if is_offline => own.address,
        _ => config.peer_socket_address().to_string(),
    };
    let member = Member::new(config.node.name.clone(), address);
    let recovered = tokio::task::spawn_blocking(move || recovery.run(member))
        .await?
        .context("the data directory is unchanged")?;
    writeln!(
        out,
        "recovered: this master is now the only member of cluster {} (it was {}). {} entries of its log that were not known to be \
         committed are kept.",
        recovered.cluster, recovered.previous_cluster, recovered.unapplied_entries_kept
    )?;
    if config::is_node_image() {
        return Ok(writeln!(
            out,
            "reset the other masters (`kontiki machine reset`), and give them a token of `kontiki token create --role server` in their machine configs"
        )?);
    }
    writeln!(
        out,
        "start it as before, as with `systemctl start kontiki`; empty the disks of the other masters (`kontiki reset`) and join them with \
         `kontiki token create --role server --print-join-command`.\nThe store as it was before is kept in {}: remove it when \
         all is well. To go back, stop the master, move {} away, and move this one there.",
        recovered.old_data_dir.display(),
        config.dirs().store().display()
    )?;
    Ok(())
}

/// Checks the responses of the other members.
///
/// # Errors
/// The cluster has a quorum, or the loss of the other members is not confirmed.
fn check_no_quorum(answers: &[(Member, PeerQuorumStatus)], others_are_lost: bool) -> Result<()> {
    for (member, answer) in answers {
        match answer {
            PeerQuorumStatus::HasQuorum => bail!(
                "the cluster works: {} at {} answers with a quorum. Start this master as before; if it does not come \
                 back, remove it with `kontiki members remove` there and join it again with an empty disk",
                member.name,
                member.address
            ),
            PeerQuorumStatus::Removed => bail!(
                "this master has been removed from its cluster, which works ({} says so): empty its disk with `kontiki reset` \
                 and join it again",
                member.name
            ),
            PeerQuorumStatus::Refuses(_) => bail!(
                "{0} runs, but refuses this master. If it was restored or recovered and its cluster works, run `kontiki reset` here, \
                 and join this master again. Otherwise stop {0} first",
                member.name
            ),
            PeerQuorumStatus::NoQuorum(_) | PeerQuorumStatus::Unreachable(_) => {}
        }
    }
    if !answers.is_empty() && !others_are_lost {
        // Members are sorted by id, and ids are random.
        let mut names: Vec<&str> = answers.iter().map(|(m, _)| m.name.as_str()).collect();
        names.sort_unstable();
        bail!(
            "no quorum answers. This may be a network partition: if the other masters still have a quorum, a recovery creates a second \
             cluster. If {} cannot be brought back to restore a quorum, stop any that are still running and confirm with \
             --others-are-lost. Choose the master with the highest revision",
            names.join(", ")
        );
    }
    Ok(())
}

fn describe(answer: &PeerQuorumStatus) -> String {
    match answer {
        PeerQuorumStatus::HasQuorum => "works, with a quorum".into(),
        PeerQuorumStatus::Removed => "has a quorum, and has removed this master".into(),
        PeerQuorumStatus::NoQuorum(why) => format!("is running, but is not the leader ({why})"),
        PeerQuorumStatus::Refuses(why) => format!("is running, and refuses this master ({why})"),
        PeerQuorumStatus::Unreachable(why) => format!("does not answer ({why})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answers(all: &[PeerQuorumStatus]) -> Vec<(Member, PeerQuorumStatus)> {
        let member = |n: usize| Member::new(format!("m{n}"), format!("192.0.2.{n}:2380"));
        all.iter()
            .enumerate()
            .map(|(n, a)| (member(n), a.clone()))
            .collect()
    }

    #[test]
    fn a_cluster_with_a_quorum_is_never_recovered() {
        let unreachable = PeerQuorumStatus::Unreachable("timed out".into());
        for lost in [false, true] {
            let e = check_no_quorum(
                &answers(&[unreachable.clone(), PeerQuorumStatus::HasQuorum]),
                lost,
            )
            .expect_err("it works");
            assert!(
                e.to_string()
                    .contains("m1 at 192.0.2.1:2380 answers with a quorum"),
                "{e}"
            );
            let e = check_no_quorum(&answers(&[PeerQuorumStatus::Removed]), lost)
                .expect_err("it works");
            assert!(e.to_string().contains("has been removed"), "{e}");
        }
    }

    #[test]
    fn the_loss_of_unreachable_members_must_be_confirmed() {
        let all = answers(&[
            PeerQuorumStatus::Unreachable("timed out".into()),
            PeerQuorumStatus::NoQuorum("no leader".into()),
        ]);
        let e = check_no_quorum(&all, false).expect_err("not confirmed");
        assert!(
            e.to_string().contains("If m0, m1 cannot be brought back"),
            "{e}"
        );
        check_no_quorum(&all, true).expect("confirmed");
        check_no_quorum(&[], false).expect("a single master");
    }
}
