//! Hosts of the catalog as functions, and the data that they get.

use std::ffi::c_void;
use std::sync::Arc;

use super::args::{bytes, lend, reserved, text};
use super::callback::HostCallback;
use super::types::{tenure_bytes, tenure_error};
use crate::base::{Error, Result, Status};
use crate::node::catalog::{
    CatalogBatch, CatalogEffect, CatalogStep, ObjectEdit, ObjectName, SchemaHost,
};

/// Action of a step, and of an effect.
#[repr(i32)]
pub enum tenure_catalog_action {
    /// Creates an object.
    Create = 1,
    /// Gives it another definition. An effect may also give it another name.
    Alter = 2,
    /// Gives it another name. No effect has this action.
    Rename = 3,
    /// Drops it.
    Drop = 4,
}

/// A create does nothing if there is such an object, and another step if there is none. Without
/// this flag it is an error.
pub const TENURE_CATALOG_LENIENT: u32 = 1;
/// A drop drops the children too. Without this flag they are an error.
pub const TENURE_CATALOG_CASCADE: u32 = 2;

/// Step of a change. Start from TENURE_CATALOG_STEP_INIT. Its size never changes.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_catalog_step {
    /// A #tenure_catalog_action.
    pub action: i32,
    /// TENURE_CATALOG_LENIENT, TENURE_CATALOG_CASCADE. Others are refused.
    pub flags: u32,
    /// Kind of the object, such as `collection`: 1 to 32 of the letters a to z and `_`.
    pub kind: tenure_bytes,
    /// Its name, 1 to 255 bytes.
    pub name: tenure_bytes,
    /// For a create: kind of the parent; empty for any.
    pub parent_kind: tenure_bytes,
    /// For a create: name of the parent; empty for none.
    pub parent: tenure_bytes,
    /// For a create and an alter: the definition, at most 64 KiB.
    pub payload: tenure_bytes,
    /// For a rename: the new name.
    pub new_name: tenure_bytes,
    /// For an alter and a rename: version that the object has to have; 0 for any.
    pub expected: u64,
    /// 0.
    pub reserved: [u64; 3],
}

/// Effect of a batch on one object. Its size never changes.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_catalog_effect {
    /// A #tenure_catalog_action.
    pub action: i32,
    /// 0.
    pub reserved0: u32,
    /// Number of the object, never used again.
    pub id: u64,
    /// For a create: number of the parent; 0 for none.
    pub parent: u64,
    /// Version of the object, from 1; 0 for a drop.
    pub version: u64,
    /// Kind of the object.
    pub kind: tenure_bytes,
    /// Its name, after the effect.
    pub name: tenure_bytes,
    /// For an alter: the name before; empty if it has not changed.
    pub former_name: tenure_bytes,
    /// For a create and an alter: the definition. `ptr` is NULL if it has not changed.
    pub payload: tenure_bytes,
    /// 0.
    pub reserved: [u64; 2],
}

/// Effects that a host applies together. The library's, and valid until the callback returns.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_catalog_batch {
    /// Size of this struct in the library; fields beyond it do not exist.
    pub struct_size: u32,
    /// 1 if the batch creates all objects that there are, and the host has to drop what it has
    /// before; else 0.
    pub is_reset: i32,
    /// Position of the host after the batch, 24 bytes. Store it with the effects, in one
    /// transaction.
    pub position: tenure_bytes,
    /// The effects, in order: parents are created before their children, and dropped after them.
    pub effects: *const tenure_catalog_effect,
    /// Number of effects; may be 0.
    pub effect_count: usize,
}

/// Applies a batch. Returns #TENURE_OK once the effects and the position are durable, both or
/// neither. Any other number does not refuse the batch: it comes again, in 0.1 s at first and up to
/// 10 s later, and operators see err->message, which is empty at first.
///
/// The function is called on a thread of the library, named tenure-catalog, one call at a time. A
/// function of the library that waits returns #TENURE_WOULD_DEADLOCK in it. It must not longjmp or
/// end its thread. An exception counts as #TENURE_SERVICE_FAILED.
pub type tenure_catalog_apply_fn = Option<
    unsafe extern "C-unwind" fn(
        user: *mut c_void,
        batch: *const tenure_catalog_batch,
        err: *mut tenure_error,
    ) -> i32,
>;

/// Checks the steps of a change before they are sent. With any other number than #TENURE_OK nothing
/// is committed, and whoever commits gets that status with err->message.
///
/// Each change is checked by one host: by that of the process that begins it or takes it from a
/// client, else by that of another member. This holds for statements such as `CREATE COLLECTION` too.
/// Hosts in clients are asked only about changes of their own process. Without an answer within the
/// setting `request_timeout_ms` the change fails with #TENURE_UNAVAILABLE.
///
/// The function is called on the thread that commits for changes that were begun with this catalog,
/// and on threads of the library, named tenure-check, for others: up to 16 at once, perhaps twice
/// for one change. A function of the library that waits returns #TENURE_WOULD_DEADLOCK in it. It must
/// not longjmp or end its thread. An exception counts as #TENURE_SERVICE_FAILED.
pub type tenure_catalog_check_fn = Option<
    unsafe extern "C-unwind" fn(
        user: *mut c_void,
        steps: *const tenure_catalog_step,
        step_count: usize,
        err: *mut tenure_error,
    ) -> i32,
>;

/// Options and functions of a host of the catalog. Start from TENURE_CATALOG_OPTS_INIT.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct tenure_catalog_opts {
    /// sizeof(tenure_catalog_opts) of the header that the caller was compiled with.
    pub struct_size: u32,
    /// 0.
    pub reserved0: u32,
    /// Position that the host has stored; empty for a host without data.
    pub position: tenure_bytes,
    /// Kinds of objects that the host knows, such as `collection,index`. No others can be created
    /// while it runs.
    pub kinds: tenure_bytes,
    /// Passed to every function.
    pub user: *mut c_void,
    /// Applies a batch. Required.
    pub apply_batch: tenure_catalog_apply_fn,
    /// Checks steps. May be NULL.
    pub check_batch: tenure_catalog_check_fn,
    /// Called once with `user`, on any thread, when the host is no longer used and its last call
    /// has returned. Not called when the library has refused the host, nor in a forked child. May
    /// be NULL.
    pub free: Option<unsafe extern "C-unwind" fn(user: *mut c_void)>,
    /// 0.
    pub reserved: [u64; 4],
}

// SAFETY: the functions may be called on any thread, as the header says, and `user` is only passed
// to them. The texts are read before the call that takes this struct returns.
unsafe impl Send for tenure_catalog_opts {}
// SAFETY: as above.
unsafe impl Sync for tenure_catalog_opts {}

/// Size of the struct in the first version that has it.
pub(super) const CATALOG_OPTS_FIRST: usize = size_of::<tenure_catalog_opts>();

const NOTHING: tenure_bytes = tenure_bytes { ptr: std::ptr::null(), len: 0 };

/// Longest text of a step that is read, in bytes. The ledger's bounds are smaller.
pub(super) const TEXT_MAX: usize = 4096;
/// Longest definition that is read, in bytes.
const DEFINITION_MAX: usize = 64 << 10;

const CREATE: i32 = tenure_catalog_action::Create as i32;
const ALTER: i32 = tenure_catalog_action::Alter as i32;
const RENAME: i32 = tenure_catalog_action::Rename as i32;
const DROP: i32 = tenure_catalog_action::Drop as i32;

/// Reads a step.
///
/// # Safety
/// All texts of the step must be readable, as for [`text`].
pub(super) unsafe fn read_step(given: &tenure_catalog_step) -> Result<CatalogStep> {
    reserved("step", &given.reserved)?;
    // SAFETY: the caller's promise.
    let read = |given, argument| unsafe { text(given, argument, TEXT_MAX) };
    let name = ObjectName::new(read(given.kind, "kind")?, read(given.name, "name")?);
    let (kind, parent) = (read(given.parent_kind, "parent_kind")?, read(given.parent, "parent")?);
    let new_name = read(given.new_name, "new_name")?;
    // SAFETY: as above.
    let payload = unsafe { bytes(given.payload, "payload", DEFINITION_MAX)? };
    let cascade = given.flags & TENURE_CATALOG_CASCADE != 0;
    let is_lenient = given.flags & TENURE_CATALOG_LENIENT != 0;
    let known =
        TENURE_CATALOG_LENIENT | if given.action == DROP { TENURE_CATALOG_CASCADE } else { 0 };
    if given.flags & !known != 0 {
        return Err(Error::invalid("step", format_args!("flags {:#x} are unknown", given.flags)));
    }
    let edit = match given.action {
        CREATE => {
            let parent = (!parent.is_empty()).then(|| ObjectName::new(kind, parent));
            let payload = payload.into();
            return Ok(CatalogStep::Create { name, parent, payload, if_not_exists: is_lenient });
        }
        DROP => return Ok(CatalogStep::Drop { name, cascade, if_exists: is_lenient }),
        ALTER => ObjectEdit::Payload(payload.into()),
        RENAME => ObjectEdit::Rename(new_name.to_owned()),
        other => return Err(Error::invalid("step", format_args!("{other} is no action"))),
    };
    let expected = (given.expected != 0).then_some(given.expected);
    Ok(CatalogStep::Alter { name, edit, expected, if_exists: is_lenient })
}

/// Makes a step for the host, which borrows from the argument; `None` for a step that is not about
/// objects.
fn plain_step(step: &CatalogStep) -> Option<tenure_catalog_step> {
    let flag = |is_set: bool, flag: u32| if is_set { flag } else { 0 };
    let empty = tenure_catalog_step {
        action: 0,
        flags: 0,
        kind: lend(&step.name().kind),
        name: lend(&step.name().name),
        parent_kind: NOTHING,
        parent: NOTHING,
        payload: NOTHING,
        new_name: NOTHING,
        expected: 0,
        reserved: [0; 3],
    };
    Some(match step {
        CatalogStep::Create { parent, payload, if_not_exists, .. } => tenure_catalog_step {
            action: CREATE,
            flags: flag(*if_not_exists, TENURE_CATALOG_LENIENT),
            parent_kind: parent.as_ref().map_or(NOTHING, |parent| lend(&parent.kind)),
            parent: parent.as_ref().map_or(NOTHING, |parent| lend(&parent.name)),
            payload: tenure_bytes::of(payload),
            ..empty
        },
        CatalogStep::Alter { edit, expected, if_exists, .. } => {
            let (action, payload, new_name) = match edit {
                ObjectEdit::Payload(payload) => (ALTER, tenure_bytes::of(payload), NOTHING),
                ObjectEdit::Rename(to) => (RENAME, NOTHING, lend(to)),
            };
            tenure_catalog_step {
                action,
                flags: flag(*if_exists, TENURE_CATALOG_LENIENT),
                payload,
                new_name,
                expected: expected.unwrap_or(0),
                ..empty
            }
        }
        CatalogStep::Drop { cascade, if_exists, .. } => tenure_catalog_step {
            action: DROP,
            flags: flag(*if_exists, TENURE_CATALOG_LENIENT)
                | flag(*cascade, TENURE_CATALOG_CASCADE),
            ..empty
        },
        CatalogStep::Schedule { .. } => return None,
    })
}

/// Makes an effect for the host, which borrows from the argument.
fn plain_effect(effect: &CatalogEffect) -> tenure_catalog_effect {
    let empty = tenure_catalog_effect {
        action: DROP,
        reserved0: 0,
        id: 0,
        parent: 0,
        version: 0,
        kind: lend(&effect.name().kind),
        name: lend(&effect.name().name),
        former_name: NOTHING,
        payload: NOTHING,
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
            former_name: former_name.as_deref().map_or(NOTHING, lend),
            payload: payload.as_deref().map_or(NOTHING, tenure_bytes::of),
            ..empty
        },
        CatalogEffect::Drop { id, .. } => tenure_catalog_effect { id: *id, ..empty },
    }
}

/// Host of the catalog behind its functions.
#[derive(Clone)]
pub(super) struct SchemaFunctions(pub(super) Arc<HostCallback<tenure_catalog_opts>>);

impl SchemaFunctions {
    pub(super) fn new(given: tenure_catalog_opts) -> Result<SchemaFunctions> {
        reserved("opts", &given.reserved)?;
        reserved("opts", &[u64::from(given.reserved0)])?;
        if given.apply_batch.is_none() {
            return Err(Error::invalid("opts", "apply_batch is NULL"));
        }
        Ok(SchemaFunctions(HostCallback::new(given, given.user, given.free)))
    }
}

impl SchemaHost for SchemaFunctions {
    fn apply_batch(&self, batch: &CatalogBatch) -> Result<()> {
        let position = batch.position.to_bytes();
        let effects: Vec<_> = batch.effects.iter().map(plain_effect).collect();
        let plain = tenure_catalog_batch {
            struct_size: size_of::<tenure_catalog_batch>() as u32,
            is_reset: i32::from(batch.is_reset),
            position: tenure_bytes::of(&position),
            effects: effects.as_ptr(),
            effect_count: effects.len(),
        };
        self.0.call("host of the catalog", |host, user, err| match host.apply_batch {
            // SAFETY: the host's function, called as the header says. All that the arguments point
            // to outlives the call.
            Some(function) => unsafe { function(user, &plain, err) },
            None => Status::Unsupported as i32,
        })
    }

    fn has_check(&self) -> bool {
        self.0.function().check_batch.is_some()
    }

    fn check_batch(&self, steps: &[CatalogStep]) -> Result<()> {
        let steps: Vec<_> = steps.iter().filter_map(plain_step).collect();
        self.0.call("host of the catalog", |host, user, err| match host.check_batch {
            // SAFETY: as above.
            Some(function) => unsafe { function(user, steps.as_ptr(), steps.len(), err) },
            None => Status::Ok as i32,
        })
    }
}
