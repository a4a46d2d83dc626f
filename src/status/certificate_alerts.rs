//! The alert rules for the certificates of members and their clients.

use std::collections::BTreeMap;
use std::time::Duration;

use super::alerts::{Finding, machine_finding, path_argument};
use super::format::{escaped, format_duration, name_argument};
use super::view::{MemberRow, StatusView};
use crate::node::{ChainLink, NextRenewal, Revocations};

pub(super) fn expires(status: &StatusView) -> Vec<Finding> {
    let is_due_ca = |renewal: NextRenewal| renewal.due && renewal.link == ChainLink::Root;
    let mut clients = Vec::new();
    for member in &status.members {
        // The member's own alert covers a CA that it shares with its clients.
        let covers_ca = member.certificate_renewal.is_some_and(is_due_ca);
        let own = member.client_certificates.iter().map(|client| (&client.name, client.renewal()));
        clients.extend(own.filter(|(_, renewal)| !(covers_ca && is_due_ca(*renewal))));
    }
    // A client that one member has rejected may since have presented a new certificate to another.
    // A valid certificate therefore takes precedence, and among those the most urgent one.
    clients.sort_by_key(|(_, renewal)| (renewal.expires_s <= 0, renewal.urgency()));
    let mut by_name = BTreeMap::new();
    for (name, renewal) in clients {
        by_name.entry(name).or_insert(renewal);
    }
    let clients = by_name.into_iter().filter_map(|(name, renewal)| client_expires(name, renewal));
    status.members.iter().filter_map(member_expires).chain(clients).collect()
}

fn title(owner: &str, link: ChainLink, expires_s: i64) -> String {
    let when = match u64::try_from(expires_s) {
        Ok(seconds @ 1..) => {
            format!("expires in {}", format_duration(Duration::from_secs(seconds)))
        }
        _ => "has expired".to_owned(),
    };
    format!("The {} of {owner} {when}", link.noun())
}

fn remedy(link: ChainLink) -> String {
    let files = match link {
        ChainLink::Leaf | ChainLink::Intermediate => "its tls_cert and tls_key files",
        ChainLink::Root => "the CA in tls_ca on every node, and the certificates that it signed",
    };
    format!("Replace {files}. They are reloaded within 10 seconds, without a restart.")
}

fn member_expires(member: &MemberRow) -> Option<Finding> {
    let NextRenewal { link, expires_s, .. } = member.certificate_renewal.filter(|next| next.due)?;
    // `openssl x509` shows only the first certificate of a file.
    let (command, file) = match link {
        ChainLink::Leaf => ("x509 -enddate -noout -in", &member.process.tls_cert),
        ChainLink::Intermediate => ("storeutl -noout -text", &member.process.tls_cert),
        ChainLink::Root => ("storeutl -noout -text", &member.process.tls_ca),
    };
    let fix = format!("openssl {command} {}", path_argument(file.as_deref()));
    let title = title(&escaped(&member.name), link, expires_s);
    Some(machine_finding(&member.name, title, &remedy(link), fix))
}

fn client_expires(
    name: &str,
    NextRenewal { link, expires_s, due }: NextRenewal,
) -> Option<Finding> {
    due.then(|| Finding {
        node: Some(name.to_owned()),
        subject: None,
        title: title(&format!("client {}", escaped(name)), link, expires_s),
        text: format!(
            "The members reject an expired client, so it loses its leases and stops serving \
             writes. {} Run the suggested command where the CA key is.",
            remedy(link)
        ),
        fix: Some(format!("tenure cert issue --client {}", name_argument(name))),
    })
}

pub(super) fn reload(status: &StatusView) -> Vec<Finding> {
    let finding = |member: &MemberRow| {
        let error = member.reload_error.as_ref()?;
        let title = format!("{} cannot reload its certificate", escaped(&member.name));
        let text = format!(
            "The previous version remains in use: {error}. Do not restart the member, because it \
             cannot start with these files."
        );
        let ca = path_argument(member.process.tls_ca.as_deref());
        let chain = path_argument(member.process.tls_cert.as_deref());
        let fix = format!("openssl verify -CAfile {ca} -untrusted {chain} {chain}");
        Some(machine_finding(&member.name, title, &text, fix))
    };
    status.members.iter().filter_map(finding).collect()
}

/// Names each member whose list differs from the most common one, and also did ten minutes ago.
pub(super) fn revocations_differ(status: &StatusView) -> Vec<Finding> {
    let lists = || status.members.iter().filter_map(|m| Some((m, m.revocations.as_ref()?)));
    let copies = |list: &Revocations| lists().filter(|(_, own)| own.digest == list.digest).count();
    // Of lists that are equally common, the longest is the most likely to be complete. Of its
    // copies, one whose past is known can be compared.
    let rank = |list: &Revocations| (copies(list), list.count, list.earlier_digest.is_some());
    let Some((other, usual)) = lists().max_by_key(|(_, list)| rank(list)) else {
        return Vec::new();
    };
    let differs = |list: &Revocations| {
        let earlier = list.earlier_digest.as_ref().zip(usual.earlier_digest.as_ref());
        list.digest != usual.digest && earlier.is_some_and(|(own, usual)| own != usual)
    };
    let finding = |(member, list): (&MemberRow, &Revocations)| {
        let name = &member.name;
        let title = format!("{} has a different list of revoked certificates", escaped(name));
        let text = format!(
            "Its list has differed from that of {} for over ten minutes, and has {} entries \
             instead of {}. A member accepts the certificates that its own list lacks, so give all \
             members the same tls_revoked file.",
            escaped(&other.name),
            list.count,
            usual.count
        );
        match member.process.tls_revoked.as_deref() {
            None => {
                let path = other.process.tls_revoked.as_deref().unwrap_or("PATH");
                let fix = Some(format!("tls_revoked = {path}"));
                Finding { node: Some(name.clone()), subject: None, title, text, fix }
            }
            path => machine_finding(name, title, &text, format!("sort {}", path_argument(path))),
        }
    };
    lists().filter(|(_, list)| differs(list)).map(finding).collect()
}
