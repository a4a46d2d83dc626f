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

use hashbrown::DefaultHashBuilder;

use super::object::{CatalogEffect, CatalogObject, CatalogRecord, ObjectName};

/// The objects of a catalog.
#[derive(Clone, Debug, Default)]
pub struct CatalogTable {
    objects: BTreeMap<u64, Arc<CatalogObject>>,
    /// Name index, by (hash of the name, hash of the kind, ID). Unlike a hash table, a tree never
    /// moves all of its entries in one step.
    names: BTreeMap<(u64, u64, u64), Arc<CatalogObject>>,
    /// The number of entries in `names` for each kind.
    kinds: BTreeMap<Box<str>, usize>,
    /// Randomly seeded per table, so no result may depend on the order of the hashes.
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
        let (name_hash, kind_hash) = self.hash(name);
        let candidates = self.names.range((name_hash, kind_hash, 0)..);
        let candidates = candidates.take_while(|(key, _)| (key.0, key.1) == (name_hash, kind_hash));
        candidates.map(|(_, object)| object).find(|object| object.name == *name)
    }

    /// Returns the objects of any kind that have this name, in no particular order.
    pub fn find_in_all_kinds<'a>(
        &'a self,
        name: &'a str,
    ) -> impl Iterator<Item = &'a Arc<CatalogObject>> {
        let hash = self.hasher.hash_one(name);
        let candidates = self.names.range((hash, 0, 0)..).take_while(move |(key, _)| key.0 == hash);
        candidates.map(|(_, object)| object).filter(move |object| object.name.name == name)
    }

    fn hash(&self, name: &ObjectName) -> (u64, u64) {
        (self.hasher.hash_one(name.name.as_str()), self.hasher.hash_one(&*name.kind))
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
        self.kinds.keys().map(|kind| &**kind)
    }

    pub(super) fn has_kind(&self, kind: &str) -> bool {
        self.kinds.contains_key(kind)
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
        let before = self.objects.insert(object.id, object.clone());
        if let Some(before) = &before {
            self.unindex(before);
        }
        let (name_hash, kind_hash) = self.hash(&object.name);
        // A copy that is being loaded page by page may still hold an object that had this name
        // earlier.
        if let Some(former) = self.find(&object.name).map(|former| former.id) {
            self.names.remove(&(name_hash, kind_hash, former));
        } else if let Some(count) = self.kinds.get_mut(&object.name.kind) {
            *count += 1;
        } else {
            self.kinds.insert(object.name.kind.clone(), 1);
        }
        if object.parent != 0 {
            self.children.insert((object.parent, object.id));
        }
        self.bytes += object.bytes();
        self.names.insert((name_hash, kind_hash, object.id), object);
        before
    }

    /// Removes and returns an object.
    pub fn remove(&mut self, id: u64) -> Option<Arc<CatalogObject>> {
        let object = self.objects.remove(&id)?;
        self.unindex(&object);
        Some(object)
    }

    fn unindex(&mut self, object: &CatalogObject) {
        let (name_hash, kind_hash) = self.hash(&object.name);
        // In a copy that is being loaded page by page, the name may already belong to another
        // object.
        if self.names.remove(&(name_hash, kind_hash, object.id)).is_some() {
            match self.kinds.get_mut(&object.name.kind) {
                Some(count @ 2..) => *count -= 1,
                _ => drop(self.kinds.remove(&object.name.kind)),
            }
        }
        self.children.remove(&(object.parent, object.id));
        self.bytes -= object.bytes();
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
