//! [`CatalogTable`]: the catalog objects and their indexes. The ledger owns the authoritative
//! table. Each host keeps a copy and updates it by replaying batches.
//!
//! A host loads its copy page by page while the catalog keeps changing. Until the host has replayed
//! the batches that were committed meanwhile, the copy can mix objects from different schema
//! versions.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use hashbrown::hash_table::Entry;
use hashbrown::{DefaultHashBuilder, HashTable};

use super::object::{CatalogEffect, CatalogObject, CatalogRecord, ObjectName};

/// The objects of a catalog.
#[derive(Clone, Debug, Default)]
pub struct CatalogTable {
    objects: BTreeMap<u64, Arc<CatalogObject>>,
    /// Name index, with one hash table per kind. It points to the objects, so names are not
    /// duplicated.
    names: BTreeMap<Box<str>, HashTable<Arc<CatalogObject>>>,
    /// Randomly seeded per table, so no result may depend on hash table iteration order.
    hasher: DefaultHashBuilder,
    /// Child index: (parent ID, child ID).
    children: BTreeSet<(u64, u64)>,
    bytes: u64,
}

impl PartialEq for CatalogTable {
    fn eq(&self, other: &CatalogTable) -> bool {
        self.objects == other.objects
    }
}

impl CatalogTable {
    /// Returns the object with this ID.
    pub fn get(&self, id: u64) -> Option<&Arc<CatalogObject>> {
        self.objects.get(&id)
    }

    /// Returns the object with this name.
    pub fn find(&self, name: &ObjectName) -> Option<&Arc<CatalogObject>> {
        self.find_in_kind(self.names.get(&name.kind)?, &name.name)
    }

    /// Returns the objects of any kind that have this name.
    pub fn find_in_all_kinds<'a>(
        &'a self,
        name: &'a str,
    ) -> impl Iterator<Item = &'a Arc<CatalogObject>> {
        self.names.values().filter_map(move |names| self.find_in_kind(names, name))
    }

    fn find_in_kind<'a>(
        &self,
        names: &'a HashTable<Arc<CatalogObject>>,
        name: &str,
    ) -> Option<&'a Arc<CatalogObject>> {
        names.find(self.hasher.hash_one(name), |object| object.name.name == name)
    }

    /// Returns the children of an object, in ID order.
    pub fn children(&self, id: u64) -> impl Iterator<Item = &Arc<CatalogObject>> {
        let ids = self.children.range((id, 0)..=(id, u64::MAX));
        ids.filter_map(|(_, child)| self.get(*child))
    }

    /// Returns the objects with an ID above `id`, in ID order.
    pub fn after(&self, id: u64) -> impl Iterator<Item = &Arc<CatalogObject>> {
        self.objects.range((Excluded(id), Unbounded)).map(|(_, object)| object)
    }

    /// Returns the kinds that have at least one object.
    pub fn kinds(&self) -> impl Iterator<Item = &str> {
        self.names.keys().map(|kind| &**kind)
    }

    /// Returns the number of objects.
    pub fn len(&self) -> usize {
        self.objects.len()
    }

    /// Returns whether there are no objects.
    pub fn is_empty(&self) -> bool {
        self.objects.is_empty()
    }

    /// Returns the size that counts towards [`super::CATALOG_MAX`].
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Inserts or replaces an object. Returns the previous object with the same ID.
    pub fn put(&mut self, object: Arc<CatalogObject>) -> Option<Arc<CatalogObject>> {
        let before = self.remove(object.id);
        let ObjectName { kind, name } = &object.name;
        let hash = |name: &str| self.hasher.hash_one(name);
        let names = self.names.entry(kind.clone()).or_default();
        match names.entry(hash(name), |o| o.name.name == *name, |o| hash(&o.name.name)) {
            // A copy that is being loaded page by page may still hold an object that had this name
            // earlier.
            Entry::Occupied(mut former) => former.get_mut().clone_from(&object),
            Entry::Vacant(free) => drop(free.insert(object.clone())),
        }
        if object.parent != 0 {
            self.children.insert((object.parent, object.id));
        }
        self.bytes += object.bytes();
        self.objects.insert(object.id, object);
        before
    }

    /// Removes and returns an object.
    pub fn remove(&mut self, id: u64) -> Option<Arc<CatalogObject>> {
        let object = self.objects.remove(&id)?;
        let ObjectName { kind, name } = &object.name;
        // In a copy that is being loaded page by page, the name may already belong to another
        // object.
        if let Some(names) = self.names.get_mut(kind)
            && let Ok(entry) = names.find_entry(self.hasher.hash_one(name.as_str()), |o| o.id == id)
        {
            drop(entry.remove());
            if names.is_empty() {
                self.names.remove(kind);
            }
        }
        self.children.remove(&(object.parent, id));
        self.bytes -= object.bytes();
        Some(object)
    }

    /// Applies the effects of a committed batch.
    pub fn apply(&mut self, record: &CatalogRecord) {
        for effect in &record.effects {
            match effect {
                CatalogEffect::Create(object) => drop(self.put(object.clone())),
                CatalogEffect::Alter { id, name, version, payload, .. } => {
                    // A copy that was loaded page by page may lack the object, because a later
                    // batch dropped the object before its page was read.
                    let Some(object) = self.get(*id) else { continue };
                    let payload = payload.as_ref().unwrap_or(&object.payload).clone();
                    let (name, version, changed) = (name.clone(), *version, record.version);
                    let (id, parent) = (object.id, object.parent);
                    let object = CatalogObject { id, name, parent, version, changed, payload };
                    self.put(Arc::new(object));
                }
                CatalogEffect::Drop { id, .. } => drop(self.remove(*id)),
            }
        }
        for changed in &record.families {
            let (version, since) = (changed.version, record.version);
            // A family stores its version in the root. Skip the root if an effect above has already
            // set that version.
            if let Some(root) = self.get(changed.family)
                && (root.version, root.changed) != (version, since)
            {
                let root = CatalogObject { version, changed: since, ..(**root).clone() };
                self.put(Arc::new(root));
            }
        }
    }

    pub(super) fn map_versions(&mut self, map: impl Fn(u64) -> u64) {
        for object in std::mem::take(self).objects.into_values() {
            let version = map(object.version);
            self.put(Arc::new(CatalogObject { version, ..(*object).clone() }));
        }
    }
}
