//! The alert rules for how the cluster is deployed: its versions and its unsafe options.

use std::collections::{BTreeMap, BTreeSet};

use super::alerts::{Finding, command};
use super::format::{escaped, name_argument, name_list};
use super::view::{MemberRow, StatusView};
use crate::base::CollectTree;
use crate::replication::GroupStatus;

pub(super) fn version_skew(status: &StatusView) -> Vec<Finding> {
    let mut by_version = BTreeMap::<(Option<u16>, &str), Vec<&str>>::new();
    for member in &status.members {
        if let Some(version) = &member.version {
            by_version.entry((member.level, version)).or_default().push(&member.name);
        }
    }
    if by_version.len() < 2 {
        return Vec::new();
    }
    let versions: Vec<String> = by_version
        .iter()
        .map(|((_, version), names)| format!("{version} on {}", name_list(names.iter().copied())))
        .collect();
    let levels: BTreeSet<Option<u16>> = by_version.keys().map(|(level, _)| *level).collect_tree();
    let next = if levels.len() < 2 {
        "Finish the upgrade or roll it back: both versions use the same data format."
    } else {
        "Finish the upgrade or roll it back. Until then the rules of the older version apply, and \
         operations that require the newer version are rejected."
    };
    vec![Finding {
        node: None,
        subject: None,
        title: "Members are running different versions".to_owned(),
        text: format!("{}. {next}", versions.join("; ")),
        fix: command(status, "exec 'SHOW MEMBERS'"),
    }]
}

pub(super) fn upgrade_unfinished(status: &StatusView) -> Vec<Finding> {
    // `None` is the minimum, so a member that does not respond suppresses the alert.
    let supported = status.members.iter().map(|member| member.level).min().flatten();
    let in_use = status.members.iter().filter_map(|member| member.ledger_level).max();
    let (Some(supported), Some(in_use)) = (supported, in_use) else { return Vec::new() };
    if supported <= in_use {
        return Vec::new();
    }
    vec![Finding {
        node: None,
        subject: None,
        title: "The upgrade is not finished".to_owned(),
        text: format!(
            "All members support feature level {supported}, but the rules of level {in_use} still \
             apply. You can roll back until you finish the upgrade."
        ),
        fix: command(status, "member finish-upgrade"),
    }]
}

pub(super) fn unsafe_option(status: &StatusView) -> Vec<Finding> {
    let member_findings = |member: &MemberRow| {
        let name = member.name.clone();
        let finding = move |option: &String| Finding {
            node: Some(name.clone()),
            subject: None,
            title: format!("{} has an unsafe option enabled", escaped(&name)),
            text: format!("{option}."),
            fix: Some(safe_setting(option)),
        };
        member.unsafe_options.iter().map(finding).collect::<Vec<_>>()
    };
    let group_findings = |group: &GroupStatus| {
        let finding = |option: &&str| Finding {
            node: None,
            subject: Some(group.name.clone()),
            title: format!("Group {} has an unsafe option enabled", escaped(&group.name)),
            text: format!("{option}: an election may lose any number of acknowledged writes."),
            fix: command(
                status,
                &format!(
                    "group alter --no-{} {}",
                    option.replace('_', "-"),
                    name_argument(&group.name)
                ),
            ),
        };
        group.unsafe_options.iter().map(finding).collect::<Vec<_>>()
    };
    let members = status.members.iter().flat_map(member_findings);
    members.chain(status.known_groups().flat_map(group_findings)).collect()
}

/// Returns the setting change that disables an unsafe option.
fn safe_setting(option: &str) -> String {
    let setting = option.split([' ', ':']).find_map(|word| word.split_once('='));
    match setting {
        Some(("gate.mode", _)) => "gate.mode = block-write".to_owned(),
        Some((name, "true")) => format!("{name} = false"),
        _ => "tenure doctor".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsafe_option_suggests_the_safe_setting() {
        let remedies = [
            ("orders: gate.mode=log-only", "gate.mode = block-write"),
            ("orders: gate.start_open=true", "gate.start_open = false"),
            ("data_dir_create=true: a wiped", "data_dir_create = false"),
            ("fork: gates stay open", "tenure doctor"),
        ];
        for (option, remedy) in remedies {
            assert_eq!(safe_setting(option), remedy);
        }
    }
}
