//! Catalog objects, and the records of committed batches.

use std::sync::Arc;

use super::OBJECT_BYTES;
use crate::base::tagged::{self, Decode, Encode};
use crate::base::{Error, Result};

/// Qualified name of an object. Names are unique within a kind.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ObjectName {
    /// Kind of the object, such as `collection`.
    #[n(0)]
    pub kind: Box<str>,
    /// Name within the kind.
    #[n(1)]
    pub name: String,
}

impl ObjectName {
    /// Creates a qualified name.
    pub fn new(kind: &str, name: &str) -> ObjectName {
        ObjectName { kind: kind.into(), name: name.to_owned() }
    }
}

/// Formats the name as it appears in SQL statements.
impl std::fmt::Display for ObjectName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let space = if self.kind.is_empty() { "" } else { " " };
        write!(f, "{}{space}{:?}", self.kind, self.name)
    }
}

/// A schema object, such as a collection or an index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct CatalogObject {
    /// Object ID. IDs start at 1 and are never reused.
    #[n(0)]
    pub id: u64,
    /// Qualified name.
    #[n(1)]
    pub name: ObjectName,
    /// ID of the parent; 0 for a root object.
    #[n(2)]
    pub parent: u64,
    /// Object version, starting at 1. Incremented by each batch that changes the object or one of
    /// its children.
    #[n(3)]
    pub version: u64,
    /// Schema version at which the object last changed.
    #[n(4)]
    pub changed: u64,
    /// The object's definition, in a format chosen by the host.
    #[cbor(n(5), with = "tagged::adapted")]
    pub payload: Arc<[u8]>,
}

impl CatalogObject {
    /// Returns the family ID, which is the ID of the family's root object.
    pub fn family(&self) -> u64 {
        if self.parent == 0 { self.id } else { self.parent }
    }

    /// Returns the size that counts towards [`super::CATALOG_MAX`].
    pub(super) fn bytes(&self) -> u64 {
        (self.name.kind.len() + self.name.name.len() + self.payload.len()) as u64 + OBJECT_BYTES
    }
}

/// A specific version of a family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FamilyVersion {
    /// ID of the family's root object.
    #[n(0)]
    pub family: u64,
    /// Version of the root object.
    #[n(1)]
    pub version: u64,
}

/// Effect of a batch on one object. A parent is created before its children and dropped after them.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CatalogEffect {
    /// The object was created.
    #[n(0)]
    Create(#[cbor(n(0), with = "tagged::adapted")] Arc<CatalogObject>),
    /// The object was modified.
    #[n(1)]
    Alter {
        /// Object ID.
        #[n(0)]
        id: u64,
        /// Name after the change.
        #[n(1)]
        name: ObjectName,
        /// Previous name within the same kind; `None` if the object was not renamed.
        #[n(2)]
        former_name: Option<String>,
        /// New version.
        #[n(3)]
        version: u64,
        /// New payload; `None` if unchanged.
        #[cbor(n(4), with = "tagged::adapted")]
        payload: Option<Arc<[u8]>>,
    },
    /// The object was dropped.
    #[n(2)]
    Drop {
        /// Object ID.
        #[n(0)]
        id: u64,
        /// Name of the dropped object.
        #[n(1)]
        name: ObjectName,
    },
}

impl CatalogEffect {
    /// Returns the ID of the object.
    pub fn id(&self) -> u64 {
        match self {
            CatalogEffect::Create(object) => object.id,
            CatalogEffect::Alter { id, .. } | CatalogEffect::Drop { id, .. } => *id,
        }
    }

    /// Returns the name of the object.
    pub fn name(&self) -> &ObjectName {
        match self {
            CatalogEffect::Create(object) => &object.name,
            CatalogEffect::Alter { name, .. } | CatalogEffect::Drop { name, .. } => name,
        }
    }
}

/// Record of a committed batch that had at least one effect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct CatalogRecord {
    /// Schema version that the batch created.
    #[n(0)]
    pub version: u64,
    /// Batch ID, chosen by the committing node.
    #[cbor(n(1), with = "tagged::adapted")]
    pub id: u128,
    /// Name of the committing session; empty if none.
    #[n(2)]
    pub by: String,
    /// Commit time on the ledger clock, in ms.
    #[n(3)]
    pub clock_ms: u64,
    /// Effects, in step order.
    #[n(4)]
    pub effects: Vec<CatalogEffect>,
    /// New versions of the changed families.
    #[n(5)]
    pub families: Vec<FamilyVersion>,
}

/// A host's position in the catalog history. The host persists the position atomically with the
/// host's own data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct CatalogPosition {
    /// Incarnation: a random ID of the catalog, replaced after a forced recovery of the cluster.
    #[cbor(n(0), with = "tagged::adapted")]
    pub incarnation: u128,
    /// Last schema version that the host has applied.
    #[n(1)]
    pub version: u64,
}

impl CatalogPosition {
    /// Length of the serialized position, in bytes.
    pub const LENGTH: usize = 24;

    /// Serializes the position.
    pub fn to_bytes(self) -> [u8; CatalogPosition::LENGTH] {
        let mut bytes = [0; CatalogPosition::LENGTH];
        bytes[..16].copy_from_slice(&self.incarnation.to_le_bytes());
        bytes[16..].copy_from_slice(&self.version.to_le_bytes());
        bytes
    }

    /// Deserializes a position. Returns `None` for empty input.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] if the input is neither empty nor
    /// [`CatalogPosition::LENGTH`] bytes long.
    pub fn from_bytes(bytes: &[u8]) -> Result<Option<CatalogPosition>> {
        if bytes.is_empty() {
            return Ok(None);
        }
        let Some((incarnation, version)) = bytes.split_first_chunk::<16>() else {
            return Err(wrong_length(bytes));
        };
        let version = version.try_into().map_err(|_| wrong_length(bytes))?;
        let (incarnation, version) =
            (u128::from_le_bytes(*incarnation), u64::from_le_bytes(version));
        Ok(Some(CatalogPosition { incarnation, version }))
    }
}

fn wrong_length(bytes: &[u8]) -> Error {
    let length = CatalogPosition::LENGTH;
    Error::invalid("position", format_args!("must be 0 or {length} bytes, got {}", bytes.len()))
}
