//! The alert rules for the hosts that check and apply catalog changes.

use super::alerts::{Finding, command, machine_finding};
use super::format::{escaped, list};
use super::view::{MemberRow, StatusView};
use crate::catalog::CatalogHostRow;

pub(super) fn host_stalled(status: &StatusView) -> Vec<Finding> {
    let stalled = status.hosts.iter().filter(|host| !host.stalled.is_empty());
    let finding = |host: &CatalogHostRow| Finding {
        node: Some(host.node.clone()),
        subject: None,
        title: format!("{} cannot apply a catalog change", escaped(&host.node)),
        text: format!(
            "Later changes to the same objects are blocked. The host keeps retrying: {}",
            host.stalled
        ),
        fix: command(status, "exec 'SHOW HOSTS'"),
    };
    stalled.map(finding).collect()
}

pub(super) fn check_hung(status: &StatusView) -> Vec<Finding> {
    let hanging = status.members.iter().filter(|member| !member.hung_checks.is_empty());
    let finding = |member: &MemberRow| {
        let title = format!("A catalog check is hung on {}", escaped(&member.name));
        let text = format!(
            "The host's validation of a schema change has not returned. The change is rejected in \
             the meantime, and each hung check occupies a thread until the process exits. \
             Affected objects: {}.",
            list(member.hung_checks.iter().map(String::as_str)),
        );
        let fix = format!("gdb -batch -ex 'thread apply all bt' -p {}", member.process.pid);
        machine_finding(&member.name, title, &text, fix)
    };
    hanging.map(finding).collect()
}
