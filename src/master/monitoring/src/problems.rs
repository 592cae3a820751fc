//! Describes what is wrong with the members.

use kontiki_raft::{MemberProblem, MemberRole, MemberStatus};

fn refuses(status: &MemberStatus) -> bool {
    matches!(status.problem, Some(MemberProblem::Refuses(_)))
}

/// What is wrong with a member, and what to do about it; `None` if it works.
pub fn member_problem(status: &MemberStatus) -> Option<String> {
    let name = &status.member.name;
    let is_running = refuses(status) || status.problem == Some(MemberProblem::Rejoining);
    if !status.healthy && !is_running {
        return Some(format!(
            "master {name} does not answer: start it, or remove it with `kontiki members remove {name}` and join another"
        ));
    }
    status
        .problem
        .as_ref()
        .map(|problem| format!("master {name} {problem}"))
}

/// That too few voters answer, and what to do about it. It replaces the [`member_problem`] of the
/// silent ones, whose remedy needs a quorum.
pub fn quorum_problem(members: &[MemberStatus]) -> Option<String> {
    let voters = || members.iter().filter(|m| m.role == MemberRole::Voter);
    let silent = voters().filter(|m| !m.healthy);
    let mut silent = Vec::from_iter(silent.map(|m| m.member.name.as_str()));
    silent.sort_unstable();
    let all = voters().count();
    let answering = all - silent.len();
    (all > 0 && answering <= all / 2).then(|| {
        if let Some(problem) = voters().find(|m| refuses(m)).and_then(member_problem) {
            return format!("there is no quorum: {problem}");
        }
        format!(
            "there is no quorum: this master reaches {answering} of {all} voters. Pods and Services go on, but this master can change nothing. \
             If it is only cut off, use another master. Start or reconnect {}. \
             Only if they are lost for good, stop the remaining masters and run `kontiki recover` on one \
             (on the node image, `kontiki machine recover`)",
            silent.join(", ")
        )
    })
}
