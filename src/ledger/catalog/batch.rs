//! Atomic execution of a *batch*: a list of *steps*, such as create, alter or drop. Each step is
//! validated and applied to the table of catalog objects in turn. If a step is rejected, an undo
//! log rolls back the earlier steps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::super::acl::{Amounts, Item};
use super::super::key_range::KeyRange;
use super::super::schedules::{ScheduleRejection, ScheduleValidator};
use super::convergence::Convergence;
use super::host::CatalogHost;
use super::object::{CatalogEffect, CatalogObject, FamilyVersion, ObjectName};
use super::op::{CatalogRejection, CatalogStep, ObjectEdit};
use super::table::CatalogTable;
use super::{EFFECTS_MAX, HOST_KINDS_MAX};
use crate::base::SessionId;

type StepResult = Result<(), CatalogRejection>;

/// A batch that is being executed.
pub(super) struct BatchExecutor<'a> {
    pub(super) table: &'a mut CatalogTable,
    /// The changes that had not converged before this batch.
    pub(super) unconverged: &'a Convergence,
    pub(super) hosts: &'a BTreeMap<SessionId, CatalogHost>,
    /// The number of open hosts that support each kind.
    pub(super) supporters: &'a BTreeMap<String, usize>,
    /// The names that the caller may change; `None` if no permissions apply.
    pub(super) permitted: Option<KeyRange<'a>>,
    /// Schema version that the batch creates if it has any effect.
    pub(super) version: u64,
    /// The ID of the first object that the batch creates.
    pub(super) first_id: u64,
    /// Highest object ID issued so far.
    pub(super) last_id: u64,
    pub(super) effects: BatchEffects,
    /// Validates the steps that change schedules; `None` if the batch has none.
    pub(super) schedules: Option<ScheduleValidator<'a>>,
    /// Undo log: the ID and before-image of each modified object, in modification order.
    pub(super) undo: Vec<(u64, Option<Arc<CatalogObject>>)>,
}

#[derive(Default)]
pub(super) struct BatchEffects {
    pub(super) objects: Vec<CatalogEffect>,
    /// New version of each changed family, by family ID.
    families: BTreeMap<u64, u64>,
    /// Names freed by a drop or rename, each with the ID of the object's family.
    pub(super) former_names: BTreeMap<ObjectName, u64>,
    /// The IDs of the objects whose payload this batch has set.
    defined: BTreeSet<u64>,
    /// Object kinds whose first object was created by this batch.
    new_kinds: BTreeSet<Box<str>>,
    /// Indexes of the steps that change schedules. The undo log does not cover schedules, so these
    /// steps run only after all steps have been validated.
    pub(super) schedules: Vec<u32>,
}

impl BatchEffects {
    pub(super) fn families(&self) -> Vec<FamilyVersion> {
        let versions = self.families.iter();
        versions
            .map(|(family, version)| FamilyVersion { family: *family, version: *version })
            .collect()
    }
}

impl<'a> BatchExecutor<'a> {
    /// Executes the step at index `at`.
    ///
    /// # Errors
    /// The reason for rejecting the step.
    pub(super) fn step(&mut self, at: u32, step: &'a CatalogStep) -> StepResult {
        match step {
            CatalogStep::Create { name, parent, payload, if_not_exists } => {
                if self.table.find(name).is_some() {
                    return ignore_if(*if_not_exists, CatalogRejection::Exists);
                }
                self.create(name, parent.as_ref(), payload)
            }
            CatalogStep::Alter { name, edit, expected, if_exists } => {
                let Some(object) = self.table.find(name).cloned() else {
                    return ignore_if(*if_exists, CatalogRejection::NotFound);
                };
                let version = self.version_before(&object);
                if expected.is_some_and(|expected| expected != version) {
                    return Err(CatalogRejection::VersionMismatch { version });
                }
                self.alter(&object, edit)
            }
            CatalogStep::Drop { name, cascade, if_exists } => {
                let Some(object) = self.table.find(name).cloned() else {
                    return ignore_if(*if_exists, CatalogRejection::NotFound);
                };
                if !cascade && self.table.children(object.id).next().is_some() {
                    let count = self.table.children(object.id).take(EFFECTS_MAX).count() as u64;
                    return Err(CatalogRejection::HasChildren { count });
                }
                self.drop_object(&object)
            }
            CatalogStep::Schedule { op, exists, is_lenient, .. } => {
                let result =
                    self.schedules.as_mut().map(|schedules| schedules.validate(op, *exists));
                match result.unwrap_or(Err(ScheduleRejection::Invalid)) {
                    Ok(()) => {
                        self.effects.schedules.push(at);
                        Ok(())
                    }
                    Err(ScheduleRejection::Exists) => {
                        ignore_if(*is_lenient, CatalogRejection::Exists)
                    }
                    Err(ScheduleRejection::NotFound) => {
                        ignore_if(*is_lenient, CatalogRejection::NotFound)
                    }
                    Err(ScheduleRejection::Changed { revision }) => {
                        Err(CatalogRejection::VersionMismatch { version: revision.unwrap_or(0) })
                    }
                    Err(ScheduleRejection::Full { max }) => Err(CatalogRejection::Full { max }),
                    Err(ScheduleRejection::TooLarge) => Err(CatalogRejection::SchedulesTooLarge),
                    Err(ScheduleRejection::Invalid) => Err(CatalogRejection::InvalidSchedule),
                }
            }
        }
    }

    /// Returns the quota usage of each object and kind that the executed steps changed; 0 for a
    /// removed object or kind. Schedules are not included.
    pub(super) fn amounts(&self) -> Amounts {
        let mut amounts = Amounts::new();
        for effect in &self.effects.objects {
            let (id, kind) = (effect.id(), &effect.name().kind);
            amounts.insert(Item::CatalogObject(id), self.table.get(id).map_or(0, |o| o.bytes()));
            if !self.table.has_kind(kind) {
                amounts.insert(Item::CatalogKind(kind.clone()), 0);
            } else if !self.unconverged.has_hosts() && self.effects.new_kinds.contains(kind) {
                // A new kind counts against the quota only if no host is live. While a host is
                // live, a batch can use only the kinds that the hosts support. Those kinds fit
                // within `HOST_KINDS_MAX`, so a client cannot exhaust that limit.
                amounts.insert(Item::CatalogKind(kind.clone()), 1);
            }
        }
        amounts
    }

    /// Rolls back all executed steps.
    pub(super) fn undo(self) {
        for (id, before) in self.undo.into_iter().rev() {
            match before {
                Some(object) => self.table.put(object),
                None => self.table.remove(id),
            };
        }
    }

    fn create(
        &mut self,
        name: &ObjectName,
        parent: Option<&ObjectName>,
        payload: &Arc<[u8]>,
    ) -> StepResult {
        if self.supporters.get(&*name.kind).copied().unwrap_or(0) < self.unconverged.host_count()
            && let Some(host) = self.hosts.values().find(|h| h.is_open && !h.supports(&name.kind))
        {
            return Err(CatalogRejection::UnknownKind { host: host.session });
        }
        let is_new_kind = !self.table.has_kind(&name.kind);
        if is_new_kind && self.table.kinds().count() >= HOST_KINDS_MAX {
            return Err(CatalogRejection::Full { max: HOST_KINDS_MAX as u64 });
        }
        self.check_name_available(name)?;
        let parent = match parent {
            None => 0,
            Some(parent) => self.resolve_parent(parent)?,
        };
        if parent != 0 {
            self.check_converged(parent)?;
        }
        self.effects.new_kinds.extend(is_new_kind.then(|| name.kind.clone()));
        self.last_id += 1;
        let (id, changed) = (self.last_id, self.version);
        let (name, payload) = (name.clone(), payload.clone());
        let object = CatalogObject { id, name, parent, version: 1, changed, payload };
        let object = Arc::new(object);
        self.effects.defined.insert(id);
        self.effects.objects.push(CatalogEffect::Create(object.clone()));
        self.replace(object);
        self.bump_version(if parent == 0 { id } else { parent });
        Ok(())
    }

    fn alter(&mut self, object: &CatalogObject, edit: &ObjectEdit) -> StepResult {
        self.check_permission(self.table.get(object.parent))?;
        let mut next = self.next_version(object);
        let (mut former_name, mut new_payload) = (None, None);
        match edit {
            ObjectEdit::Payload(payload) if *payload == object.payload => return Ok(()),
            ObjectEdit::Payload(payload) => {
                next.payload.clone_from(payload);
                new_payload = Some(payload.clone());
            }
            ObjectEdit::Rename(to) if *to == object.name.name => return Ok(()),
            ObjectEdit::Rename(to) => {
                next.name.name.clone_from(to);
                if self.table.find(&next.name).is_some() {
                    return Err(CatalogRejection::Exists);
                }
                self.check_name_available(&next.name)?;
                former_name = Some(object.name.name.clone());
            }
        }
        let family = object.family();
        if new_payload.is_some() {
            self.check_first_definition(object)?;
            self.effects.defined.insert(object.id);
        }
        self.check_converged(family)?;
        if former_name.is_some() {
            self.effects.former_names.insert(object.name.clone(), family);
        }
        self.effects.objects.push(CatalogEffect::Alter {
            id: next.id,
            name: next.name.clone(),
            former_name,
            version: next.version,
            payload: new_payload,
        });
        self.replace(Arc::new(next));
        self.bump_version(family);
        Ok(())
    }

    fn drop_object(&mut self, object: &CatalogObject) -> StepResult {
        let family = object.family();
        let children: Vec<_> = self.table.children(object.id).take(EFFECTS_MAX).cloned().collect();
        self.check_permission(children.iter().chain(self.table.get(object.parent)))?;
        self.check_converged(family)?;
        if self.effects.objects.len() + children.len() >= EFFECTS_MAX {
            return Err(CatalogRejection::TooManyEffects { max: EFFECTS_MAX as u64 });
        }
        for dropped in children.iter().map(|child| &**child).chain([object]) {
            let (id, name) = (dropped.id, dropped.name.clone());
            self.effects.former_names.insert(name.clone(), family);
            self.effects.objects.push(CatalogEffect::Drop { id, name });
            let before = self.table.remove(id);
            self.undo.push((id, before));
        }
        if object.parent == 0 {
            self.effects.families.insert(family, self.next_version(object).version);
        } else {
            self.bump_version(family);
        }
        Ok(())
    }

    /// Checks the caller's permission on objects that a step affects without naming them.
    fn check_permission<'o>(
        &self,
        objects: impl IntoIterator<Item = &'o Arc<CatalogObject>>,
    ) -> StepResult {
        let has_all = |names: &KeyRange<'_>| {
            objects.into_iter().all(|object| names.has_prefix_of(object.name.name.as_bytes()))
        };
        if self.permitted.as_ref().is_none_or(has_all) {
            Ok(())
        } else {
            Err(CatalogRejection::Forbidden)
        }
    }

    /// Resolves a parent name to the ID of a root object. An empty kind matches any kind, but the
    /// match must be unique.
    fn resolve_parent(&self, name: &ObjectName) -> Result<u64, CatalogRejection> {
        if !name.kind.is_empty() {
            let parent = self.table.find(name).ok_or(CatalogRejection::NoParent)?;
            return if parent.parent == 0 {
                Ok(parent.id)
            } else {
                Err(CatalogRejection::ParentIsChild)
            };
        }
        let mut candidates = self.table.find_in_all_kinds(&name.name).filter(|o| o.parent == 0);
        match (candidates.next(), candidates.next()) {
            (Some(parent), None) => Ok(parent.id),
            (None, _) => Err(CatalogRejection::NoParent),
            (Some(_), Some(_)) => Err(CatalogRejection::AmbiguousParent),
        }
    }

    /// Rejects a name that a drop or rename has freed, until that change has converged. Some host
    /// may still use the name for the old object. For the same reason, a name that this batch has
    /// freed is rejected while any host is live.
    fn check_name_available(&self, name: &ObjectName) -> StepResult {
        let is_freed = self.effects.former_names.contains_key(name);
        if is_freed && self.unconverged.has_hosts() {
            return Err(CatalogRejection::NameFreedInBatch);
        }
        match self.unconverged.reserved_by(name) {
            Some(family) => Err(CatalogRejection::NameReserved { family }),
            None => Ok(()),
        }
    }

    /// Rejects a second definition (payload) of an object in this batch. Each definition is one
    /// stage of an online schema change. The batch is atomic, so hosts would skip the first
    /// definition. Concurrent transactions could then be two stages apart, but a schema change is
    /// safe only if they are at most one stage apart. A family that this batch has created is
    /// exempt, because no transaction uses it yet.
    fn check_first_definition(&self, object: &CatalogObject) -> StepResult {
        let is_defined = self.effects.defined.contains(&object.id);
        let is_new_family = object.family() >= self.first_id;
        if is_defined && !is_new_family && self.unconverged.has_hosts() {
            return Err(CatalogRejection::DefinedTwiceInBatch);
        }
        Ok(())
    }

    fn check_converged(&self, family: u64) -> StepResult {
        if self.unconverged.contains(family) {
            return Err(CatalogRejection::NotConverged { family });
        }
        Ok(())
    }

    /// Returns the version that the object had before this batch.
    fn version_before(&self, object: &CatalogObject) -> u64 {
        object.version - u64::from(object.changed == self.version)
    }

    /// Returns the object at its next version. A batch increments the version only once, however
    /// many of its steps modify the object.
    fn next_version(&self, object: &CatalogObject) -> CatalogObject {
        let version = self.version_before(object) + 1;
        CatalogObject { version, changed: self.version, ..object.clone() }
    }

    fn replace(&mut self, object: Arc<CatalogObject>) {
        let id = object.id;
        debug_assert!(self.table.find(&object.name).is_none_or(|o| o.id == id), "names are unique");
        debug_assert!(
            object.parent == 0 || self.table.get(object.parent).is_some_and(|p| p.parent == 0),
            "the parent is an existing root object"
        );
        let before = self.table.put(object);
        self.undo.push((id, before));
    }

    /// Increments the version of a family, unless this batch has already incremented it.
    fn bump_version(&mut self, family: u64) {
        let Some(root) = self.table.get(family).cloned() else { return };
        if root.changed != self.version {
            self.replace(Arc::new(self.next_version(&root)));
        }
        let version = self.next_version(&root).version;
        self.effects.families.insert(family, version);
    }
}

fn ignore_if(is_ignored: bool, reason: CatalogRejection) -> StepResult {
    if is_ignored { Ok(()) } else { Err(reason) }
}
