//! The alert rules for the certificates of members and their clients.

use std::collections::BTreeMap;
use std::time::Duration;

use super::alerts::{Finding, machine_finding, path_argument};
use super::format::{escaped, format_duration, name_argument};
use super::view::{MemberRow, StatusView};
use crate::node::{ChainLink, ClientCertificate, EXPIRY_WARNING_S};

pub(super) fn expires(status: &StatusView) -> Vec<Finding> {
    let mut clients: Vec<&ClientCertificate> = Vec::new();
    for member in &status.members {
        // The member's own alert covers a CA that it shares with its clients.
        let is_covered = |client: &ClientCertificate| {
            client.link == ChainLink::Root
                && member.certificate_link == Some(ChainLink::Root)
                && member.certificate_expires_s.is_some_and(|seconds| seconds < EXPIRY_WARNING_S)
        };
        clients.extend(member.client_certificates.iter().filter(|client| !is_covered(client)));
    }
    // A client that one member has rejected may since have presented a new certificate to another.
    // A valid certificate therefore takes precedence, and among those the one that expires first.
    clients.sort_by_key(|client| (client.expires_s <= 0, client.expires_s));
    let mut by_name = BTreeMap::new();
    for client in clients {
        by_name.entry(&client.name).or_insert(client);
    }
    let expiring = by_name.into_values().filter(|client| client.expires_s < EXPIRY_WARNING_S);
    status.members.iter().filter_map(member_expires).chain(expiring.map(client_expires)).collect()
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
    let expires_s = member.certificate_expires_s.filter(|seconds| *seconds < EXPIRY_WARNING_S)?;
    let link = member.certificate_link.unwrap_or(ChainLink::Leaf);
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

fn client_expires(ClientCertificate { name, expires_s, link }: &ClientCertificate) -> Finding {
    Finding {
        node: Some(name.clone()),
        subject: None,
        title: title(&format!("client {}", escaped(name)), *link, *expires_s),
        text: format!(
            "The members reject an expired client, so it loses its leases and stops serving \
             writes. {} Run the suggested command where the CA key is.",
            remedy(*link)
        ),
        fix: Some(format!("tenure cert issue --client {}", name_argument(name))),
    }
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
