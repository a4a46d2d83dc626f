//! The callbacks of a catalog host, and their arguments.
//!
//! A step is one operation that a change requests. An effect is what a committed change did to one
//! object. The host receives effects in batches. With each batch it stores a position, which
//! identifies the last change that the host has applied.

use std::ffi::c_void;
use std::sync::Arc;

use tenure::base::{Error, Result, Status};
use tenure::catalog::{
    CatalogBatch, CatalogEffect, CatalogStep, ObjectEdit, ObjectName, SchemaHost,
};

use crate::args::{borrow, bytes, out_of_range, reserved, text};
use crate::base::{tenure_bytes, tenure_error};
use crate::callback::HostCallback;
use crate::host_slot::HostSlot;
use crate::schedule::reject_unused;

pub(crate) const CATALOG_OPTS_MIN_SIZE: usize = size_of::<tenure_catalog_opts>();

/// Maximum length of a step's strings. The ledger enforces tighter limits.
pub(crate) const TEXT_MAX: usize = 4096;

const DEFINITION_MAX: usize = 64 << 10;

const CREATE: i32 = tenure_catalog_action::Create as i32;

const ALTER: i32 = tenure_catalog_action::Alter as i32;

const RENAME: i32 = tenure_catalog_action::Rename as i32;

const DROP: i32 = tenure_catalog_action::Drop as i32;

/// Adapts the C callbacks to [`SchemaHost`].
pub(crate) struct CatalogCallbacks {
    pub(crate) host: Arc<HostSlot<tenure_catalog_opts>>,
    has_check: bool,
}

/// Action of a step or an effect.
#[repr(i32)]
pub enum tenure_catalog_action {
    /// Creates an object.
    Create = 1,
    /// Replaces the definition. As an effect, it may also rename the object.
    Alter = 2,
    /// Renames an object. Only steps have this action.
    Rename = 3,
    /// Drops an object.
    Drop = 4,
}

/// Step flag: `IF NOT EXISTS` for a create, and `IF EXISTS` for other actions.
pub const TENURE_CATALOG_CONDITIONAL: u32 = 1;

/// Step flag: a drop also drops the children, instead of failing.
pub const TENURE_CATALOG_CASCADE: u32 = 2;

/// One step of a change. The size of this struct never changes. Initialize the struct with
/// TENURE_CATALOG_STEP_INIT.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_catalog_step {
    /// A #tenure_catalog_action.
    pub action: i32,
    /// TENURE_CATALOG_CONDITIONAL and TENURE_CATALOG_CASCADE, as needed.
    pub flags: u32,
    /// Object kind, such as `collection`: 1 to 32 characters from `a-z` and `_`.
    pub kind: tenure_bytes,
    /// Object name, 1 to 255 bytes.
    pub name: tenure_bytes,
    /// For a create: kind of the parent; empty for any.
    pub parent_kind: tenure_bytes,
    /// For a create: name of the parent; empty for none.
    pub parent: tenure_bytes,
    /// For a create or alter: the definition, at most 64 KiB.
    pub payload: tenure_bytes,
    /// For a rename: the new name.
    pub new_name: tenure_bytes,
    /// For an alter or rename: the required current version; 0 for any.
    pub expected: u64,
    /// Must be 0.
    pub reserved: [u64; 3],
}

/// Effect of a batch on one object. The size of this struct never changes.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_catalog_effect {
    /// A #tenure_catalog_action.
    pub action: i32,
    /// Must be 0.
    pub reserved0: u32,
    /// Object ID, never reused.
    pub id: u64,
    /// For a create: ID of the parent, or 0.
    pub parent: u64,
    /// Version, from 1; 0 for a drop.
    pub version: u64,
    /// Object kind.
    pub kind: tenure_bytes,
    /// Object name after the effect.
    pub name: tenure_bytes,
    /// For an alter: the previous name; empty if unchanged.
    pub former_name: tenure_bytes,
    /// For a create or alter: the definition. `ptr` is NULL if it is unchanged.
    pub payload: tenure_bytes,
    /// Must be 0.
    pub reserved: [u64; 2],
}

/// Effects that a host applies atomically. Valid until the callback returns.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_catalog_batch {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// 1 if the batch is a full snapshot, so the host must first drop all its objects; otherwise 0.
    pub is_reset: i32,
    /// The host's position after the batch, 24 bytes. Store it in the same transaction as the
    /// effects.
    pub position: tenure_bytes,
    /// The effects in order: parents are created before their children and dropped after them.
    pub effects: *const tenure_catalog_effect,
    /// Number of effects. May be 0.
    pub effect_count: usize,
}

/// Applies a batch. Returns #TENURE_OK once the effects and the position have been persisted in one
/// atomic write. After any other status, the batch is retried with a backoff from 0.1 s to 10 s,
/// and operators see `err->message`.
///
/// Calls are serialized on a library thread. Blocking functions return #TENURE_ERR_WOULD_DEADLOCK
/// there. The callback must not throw, call longjmp or exit its thread.
pub type tenure_catalog_apply_fn = Option<
    unsafe extern "C-unwind" fn(
        user: *mut c_void,
        batch: *const tenure_catalog_batch,
        err: *mut tenure_error,
    ) -> i32,
>;

/// Validates a change before it is committed. Any status except #TENURE_OK rejects the change, and
/// is returned to the committer with `err->message`.
///
/// Each change, including a change made by a DDL statement, is validated by one host. Normally that
/// host is in the process that starts the change or receives the change from a client. If that
/// process has no catalog host, the host of another member validates the change. A host that runs
/// on a client node validates only its own changes. If the callback does not return within
/// `request_timeout_ms`, the change fails with #TENURE_ERR_UNAVAILABLE.
///
/// For changes committed through this catalog handle, the callback runs on the committing thread.
/// For other changes, it runs on up to 16 library threads concurrently, possibly twice per change.
/// Blocking functions return #TENURE_ERR_WOULD_DEADLOCK there. The callback must not throw, call
/// longjmp or exit its thread.
pub type tenure_catalog_check_fn = Option<
    unsafe extern "C-unwind" fn(
        user: *mut c_void,
        steps: *const tenure_catalog_step,
        step_count: usize,
        err: *mut tenure_error,
    ) -> i32,
>;

/// Options and callbacks of a catalog host.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_catalog_opts {
    /// Size of this struct in bytes.
    pub struct_size: u32,
    /// Must be 0.
    pub reserved0: u32,
    /// The position that the host has stored; empty if it has no data.
    pub position: tenure_bytes,
    /// Supported object kinds, such as `collection,index`. No other kind can be created while the
    /// host runs.
    pub kinds: tenure_bytes,
    /// Passed to every callback.
    pub user: *mut c_void,
    /// Required.
    pub apply_batch: tenure_catalog_apply_fn,
    /// May be NULL.
    pub check_batch: tenure_catalog_check_fn,
    /// Called once with `user`, after the last callback has returned. See tenure_catalog_free().
    /// Not called if the library rejects this struct, nor in a forked child. May be NULL.
    pub free: Option<unsafe extern "C-unwind" fn(user: *mut c_void)>,
    /// Must be 0.
    pub reserved: [u64; 4],
}

/// Converts a step.
///
/// # Safety
/// All strings of the step must satisfy [`text`].
pub(crate) unsafe fn read_step(input: &tenure_catalog_step) -> Result<CatalogStep> {
    reserved("step", &input.reserved)?;
    // SAFETY: guaranteed by the caller.
    let read = |input, argument| unsafe { text(input, argument, TEXT_MAX) };
    let name = ObjectName::new(read(input.kind, "kind")?, read(input.name, "name")?);
    let (kind, parent) = (read(input.parent_kind, "parent_kind")?, read(input.parent, "parent")?);
    let new_name = read(input.new_name, "new_name")?;
    // SAFETY: guaranteed by the caller.
    let payload = unsafe { bytes(input.payload, "payload", DEFINITION_MAX)? };
    let cascade = input.flags & TENURE_CATALOG_CASCADE != 0;
    let is_conditional = input.flags & TENURE_CATALOG_CONDITIONAL != 0;
    let known =
        TENURE_CATALOG_CONDITIONAL | if input.action == DROP { TENURE_CATALOG_CASCADE } else { 0 };
    if input.flags & !known != 0 {
        return Err(Error::invalid(
            "step",
            format_args!("flags {:#x} are unknown or do not apply to the action", input.flags),
        ));
    }
    let uses = |actions: &[i32]| actions.contains(&input.action);
    reject_unused(
        "the action",
        &[
            ("parent", !uses(&[CREATE]) && !parent.is_empty()),
            ("parent_kind", parent.is_empty() && !kind.is_empty()),
            ("payload", !uses(&[CREATE, ALTER]) && !payload.is_empty()),
            ("new_name", !uses(&[RENAME]) && !new_name.is_empty()),
            ("expected", !uses(&[ALTER, RENAME]) && input.expected != 0),
        ],
    )?;
    let edit = match input.action {
        CREATE => {
            let parent = (!parent.is_empty()).then(|| ObjectName::new(kind, parent));
            let payload = payload.into();
            return Ok(CatalogStep::Create {
                name,
                parent,
                payload,
                if_not_exists: is_conditional,
            });
        }
        DROP => return Ok(CatalogStep::Drop { name, cascade, if_exists: is_conditional }),
        ALTER => ObjectEdit::Payload(payload.into()),
        RENAME => ObjectEdit::Rename(new_name.to_owned()),
        other => return Err(out_of_range("step.action", other.into())),
    };
    let expected = (input.expected != 0).then_some(input.expected);
    Ok(CatalogStep::Alter { name, edit, expected, if_exists: is_conditional })
}

// SAFETY: the header requires thread-safe callbacks, and `user` is only passed to them. Other
// pointers are read before the struct is shared.
unsafe impl Send for tenure_catalog_opts {}

// SAFETY: as above.
unsafe impl Sync for tenure_catalog_opts {}

/// Converts a step to its C form, which borrows from `step`. Returns `None` for a step that
/// concerns no object.
fn step_to_c(step: &CatalogStep) -> Option<tenure_catalog_step> {
    let flag = |is_set: bool, flag: u32| if is_set { flag } else { 0 };
    let empty = tenure_catalog_step {
        action: 0,
        flags: 0,
        kind: borrow(&step.name().kind),
        name: borrow(&step.name().name),
        parent_kind: tenure_bytes::EMPTY,
        parent: tenure_bytes::EMPTY,
        payload: tenure_bytes::EMPTY,
        new_name: tenure_bytes::EMPTY,
        expected: 0,
        reserved: [0; 3],
    };
    Some(match step {
        CatalogStep::Create { parent, payload, if_not_exists, .. } => tenure_catalog_step {
            action: CREATE,
            flags: flag(*if_not_exists, TENURE_CATALOG_CONDITIONAL),
            parent_kind: parent.as_ref().map_or(tenure_bytes::EMPTY, |parent| borrow(&parent.kind)),
            parent: parent.as_ref().map_or(tenure_bytes::EMPTY, |parent| borrow(&parent.name)),
            payload: tenure_bytes::of(payload),
            ..empty
        },
        CatalogStep::Alter { edit, expected, if_exists, .. } => {
            let (action, payload, new_name) = match edit {
                ObjectEdit::Payload(payload) => {
                    (ALTER, tenure_bytes::of(payload), tenure_bytes::EMPTY)
                }
                ObjectEdit::Rename(to) => (RENAME, tenure_bytes::EMPTY, borrow(to)),
            };
            tenure_catalog_step {
                action,
                flags: flag(*if_exists, TENURE_CATALOG_CONDITIONAL),
                payload,
                new_name,
                expected: expected.unwrap_or(0),
                ..empty
            }
        }
        CatalogStep::Drop { cascade, if_exists, .. } => tenure_catalog_step {
            action: DROP,
            flags: flag(*if_exists, TENURE_CATALOG_CONDITIONAL)
                | flag(*cascade, TENURE_CATALOG_CASCADE),
            ..empty
        },
        CatalogStep::Schedule { .. } => return None,
    })
}

/// Converts an effect to its C form, which borrows from `effect`.
fn effect_to_c(effect: &CatalogEffect) -> tenure_catalog_effect {
    let empty = tenure_catalog_effect {
        action: DROP,
        reserved0: 0,
        id: 0,
        parent: 0,
        version: 0,
        kind: borrow(&effect.name().kind),
        name: borrow(&effect.name().name),
        former_name: tenure_bytes::EMPTY,
        payload: tenure_bytes::EMPTY,
        reserved: [0; 2],
    };
    match effect {
        CatalogEffect::Create(object) => tenure_catalog_effect {
            action: CREATE,
            id: object.id,
            parent: object.parent,
            version: object.version,
            payload: tenure_bytes::of(&object.payload),
            ..empty
        },
        CatalogEffect::Alter { id, former_name, version, payload, .. } => tenure_catalog_effect {
            action: ALTER,
            id: *id,
            version: *version,
            former_name: former_name.as_deref().map_or(tenure_bytes::EMPTY, borrow),
            payload: payload.as_deref().map_or(tenure_bytes::EMPTY, tenure_bytes::of),
            ..empty
        },
        CatalogEffect::Drop { id, .. } => tenure_catalog_effect { id: *id, ..empty },
    }
}

impl CatalogCallbacks {
    /// Validates the callbacks, and passes the adapter to `open`.
    pub(crate) fn register(
        input: tenure_catalog_opts,
        open: impl FnOnce(Arc<CatalogCallbacks>) -> Result<()>,
    ) -> Result<()> {
        reserved("opts", &input.reserved)?;
        reserved("opts", &[u64::from(input.reserved0)])?;
        if input.apply_batch.is_none() {
            return Err(Error::invalid("opts", "apply_batch is NULL"));
        }
        let has_check = input.check_batch.is_some();
        HostSlot::register(HostCallback::new(input, input.user, input.free), |slot| {
            open(Arc::new(CatalogCallbacks { host: slot.clone(), has_check }))
        })
    }
}

impl SchemaHost for CatalogCallbacks {
    fn apply_batch(&self, batch: &CatalogBatch) -> Result<()> {
        let position = batch.position.to_bytes();
        let effects: Vec<_> = batch.effects.iter().map(effect_to_c).collect();
        let converted = tenure_catalog_batch {
            struct_size: size_of::<tenure_catalog_batch>() as u32,
            is_reset: i32::from(batch.is_reset),
            position: tenure_bytes::of(&position),
            effects: effects.as_ptr(),
            effect_count: effects.len(),
        };
        self.host.call("catalog host", |host, user, err| match host.apply_batch {
            // SAFETY: the host provides the callback, and the arguments outlive the call.
            Some(function) => unsafe { function(user, &converted, err) },
            None => Status::Unsupported as i32,
        })
    }

    fn has_check(&self) -> bool {
        self.has_check
    }

    fn check_batch(&self, steps: &[CatalogStep]) -> Result<()> {
        let steps: Vec<_> = steps.iter().filter_map(step_to_c).collect();
        self.host.call("catalog host", |host, user, err| match host.check_batch {
            // SAFETY: the host provides the callback, and the arguments outlive the call.
            Some(function) => unsafe { function(user, steps.as_ptr(), steps.len(), err) },
            None => Status::Ok as i32,
        })
    }
}
