//! Converts a snapshot of format 0. A number in this file is that of a variant or a field there.

use std::collections::BTreeMap;

use crate::base::codec::{self, Decode, Encode, EnvelopeKind, Reader};
use crate::base::tagged::{Embedded, Raw, Tagged};
use crate::base::{Error, FeatureLevel, Result, SessionId, Status};
use crate::ledger::acl::Acl;
use crate::ledger::catalog::ObjectName;
use crate::ledger::component::Component;
use crate::ledger::replication::{GroupProgress, ReplicationImage, Task};
use crate::ledger::schedules::TargetNodes;
use crate::ledger::sessions::OutcomeCache;
use crate::ledger::snapshot::{SnapshotDigest, SnapshotPart, unpack_liveness};

const SESSIONS_PART: u32 = 0;
const COMPONENT_PART: u32 = 4;
const END_PART: u32 = 6;
const LEVEL_PART: u32 = 7;

const SCHEDULES: u32 = 1;
const ACL: u32 = 2;
const REPLICATION: u32 = 3;
const CLAIMS: u32 = 4;
const CATALOG: u32 = 7;

/// The fields of a struct.
type Fields = Vec<Raw>;
/// The number and the fields of an enum's variant.
type Variant = (u32, Fields);

#[derive(Encode, Decode)]
struct Session {
    id: SessionId,
    liveness: u64,
    ttl: u32,
    secret: u128,
    name: String,
    outcomes: OutcomeCache,
    cancelled: Vec<u64>,
}

/// Returns whether a ledger's snapshot states its feature level, as all do above the first.
pub(crate) fn is_numbered(snapshot: &[u8]) -> bool {
    let second = codec::envelopes(snapshot).nth(1);
    second.is_some_and(|part| part.and_then(open).is_ok_and(|(kind, _)| kind == LEVEL_PART))
}

fn open(part: &[u8]) -> Result<(u32, Reader<'_>)> {
    let mut reader = Reader::open(EnvelopeKind::SnapshotPart, part)?;
    Ok((reader.read()?, reader))
}

/// Returns a ledger's snapshot in format 1. The caller has verified the checksum of the whole.
///
/// # Errors
/// Any error shows that the snapshot is not of format 0.
pub(crate) fn convert_snapshot(snapshot: &[u8]) -> Result<Vec<u8>> {
    let mut envelopes = codec::envelopes(snapshot);
    let mut converter = Converter::default();
    converter.parts.extend(envelopes.next().transpose()?.map(<[u8]>::to_vec));
    for envelope in envelopes {
        let envelope = envelope?;
        match open(envelope)? {
            (SESSIONS_PART, mut reader) => converter.sessions(reader.read()?)?,
            (COMPONENT_PART, mut reader) => {
                let Embedded { value: (component, (image,)), .. } = reader.read()?;
                converter.component(component, image)?;
            }
            (END_PART, _) => {}
            _ => converter.parts.push(envelope.to_vec()),
        }
    }
    converter.catalog_hosts()?;
    let mut digest = SnapshotDigest::new();
    converter.parts.iter().for_each(|part| digest.add(part));
    converter.write(&SnapshotPart::End { digest: digest.0 })?;
    Ok(converter.parts.concat())
}

fn field(fields: &mut [Raw], number: usize) -> Result<&mut Raw> {
    fields.get_mut(number).ok_or_else(|| Error::new(Status::DataCorrupt, "a field is missing"))
}

/// Decodes a field, changes it, and encodes it again.
fn edit<T: Tagged>(
    fields: &mut [Raw],
    number: usize,
    change: impl FnOnce(&mut T) -> Result<()>,
) -> Result<()> {
    let field = field(fields, number)?;
    let mut value = field.decode()?;
    change(&mut value)?;
    *field = Raw::of(&value)?;
    Ok(())
}

/// Changes each row of an image, whose first field is a list of them.
fn edit_rows<T: Tagged>(image: &mut [Raw], change: impl FnMut(&mut T) -> Result<()>) -> Result<()> {
    edit(image, 0, |rows: &mut Vec<T>| rows.iter_mut().try_for_each(change))
}

/// Adds the field `number` to a row that must end before it.
fn append(fields: &mut Fields, number: usize, value: &impl Tagged) -> Result<()> {
    if fields.len() != number {
        return Err(Error::new(Status::DataCorrupt, "a row has other fields"));
    }
    fields.push(Raw::of(value)?);
    Ok(())
}

#[derive(Default)]
struct Converter {
    parts: Vec<Vec<u8>>,
    /// The ACL precedes the servers, whose permissions derive from it.
    acl: Acl,
    workers: u64,
    hosts: Vec<Fields>,
    /// The version of each family that has an unconverged change, and its schema version.
    families: BTreeMap<u64, (u64, u64)>,
    /// The names that those changes have freed, by family.
    freed_names: BTreeMap<u64, Vec<ObjectName>>,
}

impl Converter {
    fn write(&mut self, part: &impl Encode) -> Result<()> {
        self.parts.push(codec::encode(EnvelopeKind::SnapshotPart, part)?);
        Ok(())
    }

    fn write_image(&mut self, component: u32, image: &impl Tagged) -> Result<()> {
        let value = (component, (image,));
        self.write(&(COMPONENT_PART, Embedded { level: FeatureLevel::FIRST, value }))
    }

    fn sessions(&mut self, sessions: Vec<Session>) -> Result<()> {
        // The last renewal of a terminated session is unknown. A later time ends no grant early.
        let with_renewal = |session: Session| {
            let last_renewal = unpack_liveness(session.liveness).terminated_at();
            (session, last_renewal)
        };
        self.write(&(SESSIONS_PART, Vec::from_iter(sessions.into_iter().map(with_renewal))))
    }

    fn component(&mut self, component: u32, (variant, mut image): Variant) -> Result<()> {
        match (component, variant) {
            (SCHEDULES, 1) => edit_rows(&mut image, count_listed_names)?,
            (SCHEDULES, 5) => edit_rows(&mut image, |item| self.number_worker(item))?,
            (ACL, _) => self.acl.load_snapshot_part(Raw::of(&(variant, &image))?.decode()?),
            (REPLICATION, 0) => edit_rows(&mut image, |row| self.derive_permissions(row))?,
            (REPLICATION, 1) => self.group_timers(field(&mut image, 0)?.decode()?)?,
            (CLAIMS, 0) => edit_rows(&mut image, |(_, job): &mut (Raw, _)| append(job, 4, &false))?,
            (CATALOG, 2..=4) => return self.collect_catalog_rows(variant, field(&mut image, 0)?),
            _ => {}
        }
        self.write_image(component, &(variant, image))
    }

    /// Gives each worker its own version. Every registration has raised the state's version.
    fn number_worker(&mut self, (variant, item): &mut Variant) -> Result<()> {
        if *variant != 0 {
            return Ok(());
        }
        self.workers += 1;
        edit(item, 0, |worker| append(worker, 14, &self.workers))
    }

    fn derive_permissions(&self, (variant, row): &mut Variant) -> Result<()> {
        if *variant != 1 {
            return Ok(());
        }
        edit(row, 0, |server: &mut Fields| {
            // Trailing fields that are `None` are not stored.
            if server.len() > 8 {
                let (name, client): (String, _) = (server[0].decode()?, server[7].decode()?);
                server[8] = Raw::of(&self.acl.server_table().server_permissions(&name, client))?;
            }
            Ok(())
        })
    }

    /// Format 0 rebuilt the timers from the groups' rows.
    fn group_timers(&mut self, groups: Vec<GroupProgress>) -> Result<()> {
        let timer = |progress: &GroupProgress| Some((progress.timer?, Task::Timer(progress.group)));
        let tasks = ReplicationImage::Tasks(groups.iter().filter_map(timer).collect());
        self.write_image(REPLICATION, &tasks)
    }

    fn collect_catalog_rows(&mut self, variant: u32, rows: &Raw) -> Result<()> {
        match variant {
            2 => self.hosts.extend(rows.decode::<Vec<Fields>>()?),
            3 => self.families.extend(rows.decode::<Vec<(u64, (u64, u64))>>()?),
            _ => {
                for (name, family) in rows.decode::<Vec<(ObjectName, u64)>>()? {
                    self.freed_names.entry(family).or_default().push(name);
                }
            }
        }
        Ok(())
    }

    /// Writes the unconverged changes, and then the hosts, which now refer to those that they pin.
    fn catalog_hosts(&mut self) -> Result<()> {
        let mut changes = BTreeMap::new();
        for (&family, &(version, schema_version)) in &self.families {
            let names = self.freed_names.remove(&family).unwrap_or_default();
            changes.insert((schema_version, family), (version, names));
        }
        let mut hosts = std::mem::take(&mut self.hosts);
        for host in &mut hosts {
            edit(host, 2, |kinds: &mut Vec<String>| {
                kinds.sort();
                kinds.dedup();
                Ok(())
            })?;
            let used: BTreeMap<u64, u64> = field(host, 8)?.decode()?;
            host[8] = Raw::of(&used.len())?;
            let pinned = changes.iter().filter(|((_, family), (version, _))| {
                used.get(family).is_some_and(|used| used < version)
            });
            append(host, 12, &Vec::from_iter(pinned.map(|(id, _)| *id)))?;
        }
        self.write_image(CATALOG, &(3, (Vec::from_iter(changes),)))?;
        self.write_image(CATALOG, &(2, (hosts,)))
    }
}

fn count_listed_names(schedule: &mut Fields) -> Result<()> {
    edit(schedule, 15, |listing: &mut Fields| {
        let targets: Option<TargetNodes> = field(listing, 0)?.decode()?;
        let names: usize = targets.iter().flatten().map(|(_, nodes)| 1 + nodes.len()).sum();
        append(listing, 5, &names)
    })
}
