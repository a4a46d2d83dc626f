//! Results that the library allocates and the caller frees with `tenure_free`.
//!
//! A result is one allocation: a header, followed by the array that the caller sees. The header
//! owns everything that the elements point to, so one free function serves all types.

use std::alloc::Layout;
use std::any::Any;
use std::ffi::{c_char, c_void};

use tenure::base::{Error, Result, Status};

use crate::args::OutParameter;
use crate::base::tenure_bytes;
use crate::guard::guard_or;

/// Owns the strings and nested arrays of a result.
#[derive(Default)]
pub(crate) struct Arena(Vec<Box<dyn Any>>);

impl Arena {
    /// Copies a byte string and appends a NUL. The returned length does not include the NUL.
    pub(crate) fn bytes(&mut self, bytes: impl AsRef<[u8]>) -> tenure_bytes {
        let bytes = bytes.as_ref();
        tenure_bytes { ptr: self.array([bytes, &[0]].concat()).cast(), len: bytes.len() }
    }

    fn array<T: 'static>(&mut self, items: Vec<T>) -> *const T {
        let first = items.as_ptr();
        self.0.push(Box::new(items));
        first
    }

    /// An array holds pointers to its structs, so that they can gain fields.
    pub(crate) fn element<R, T: 'static>(
        &mut self,
        row: R,
        convert: impl Fn(&mut Arena, R) -> T,
    ) -> *const T {
        let item = convert(self, row);
        self.array(vec![item])
    }

    /// Converts rows to a nested array of pointers, and returns its address and length.
    pub(crate) fn list<R, T: 'static>(
        &mut self,
        rows: Vec<R>,
        convert: impl Fn(&mut Arena, R) -> T,
    ) -> (*const *const T, usize) {
        let items = Vec::from_iter(rows.into_iter().map(|row| self.element(row, &convert)));
        let count = items.len();
        (self.array(items), count)
    }
}

#[repr(C, align(16))]
struct Header {
    layout: Layout,
    arena: Arena,
}

fn allocate<T: Copy>(items: &[T], arena: Arena) -> Result<*mut T> {
    const { assert!(align_of::<T>() <= align_of::<Header>()) };
    let size = size_of::<Header>() + size_of_val(items);
    let failed = || Error::new(Status::Limit, format!("cannot allocate a result of {size} bytes"));
    let layout = Layout::from_size_align(size, align_of::<Header>()).map_err(|_| failed())?;
    // SAFETY: the layout is not empty, and has room for the header and the items after it.
    unsafe {
        let header = std::alloc::alloc(layout).cast::<Header>();
        if header.is_null() {
            return Err(failed());
        }
        header.write(Header { layout, arena });
        let first = header.add(1).cast::<T>();
        first.copy_from_nonoverlapping(items.as_ptr(), items.len());
        Ok(first)
    }
}

/// Frees a result that the library allocated, with everything that it points to.
///
/// @param result A result that has not been freed yet, or NULL.
/// @note Thread-safe. May be called from a callback.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn tenure_free(result: *mut c_void) {
    if result.is_null() {
        return;
    }
    // SAFETY: the pointer came from `allocate`, so a header precedes it.
    guard_or((), || unsafe {
        let start = result.cast::<Header>().sub(1);
        let Header { layout, arena } = start.read();
        drop(arena);
        std::alloc::dealloc(start.cast(), layout);
    });
}

/// Out parameters for a byte string.
pub(crate) struct TextOut(OutParameter<*mut c_char>, OutParameter<usize>);

impl TextOut {
    pub(crate) fn new(out_text: *mut *mut c_char, out_len: *mut usize) -> Result<TextOut> {
        let out_text = OutParameter::required(out_text, "out_text")?;
        Ok(TextOut(out_text, OutParameter::optional(out_len, "out_len")?))
    }

    /// Returns `None` if the caller does not want the result.
    pub(crate) fn optional(
        out_text: *mut *mut c_char,
        out_len: *mut usize,
    ) -> Result<Option<TextOut>> {
        if out_text.is_null() {
            return Ok(None);
        }
        TextOut::new(out_text, out_len).map(Some)
    }

    /// # Safety
    /// The out parameters must be writable.
    pub(crate) unsafe fn put(self, value: &[u8]) -> Result<()> {
        let first = allocate(&[value, &[0]].concat(), Arena::default())?;
        // SAFETY: guaranteed by the caller.
        unsafe {
            self.0.set(first.cast());
            self.1.set(value.len());
        }
        Ok(())
    }
}

/// Out parameters for an array, or for a single optional object.
pub(crate) struct OwnedOut<T>(OutParameter<*mut T>, OutParameter<usize>);

impl<T: Copy> OwnedOut<T> {
    pub(crate) fn list(out: *mut *mut T, name: &str, count: *mut usize) -> Result<Self> {
        Ok(Self(OutParameter::required(out, name)?, OutParameter::required(count, "out_count")?))
    }

    pub(crate) fn object(out: *mut *mut T, name: &str) -> Result<Self> {
        Ok(Self(
            OutParameter::required(out, name)?,
            OutParameter::optional(std::ptr::null_mut(), name)?,
        ))
    }

    /// Converts the rows and writes the result, which is NULL if there are no rows.
    ///
    /// # Safety
    /// The out parameters must be writable.
    pub(crate) unsafe fn put<R>(
        self,
        rows: impl IntoIterator<Item = R>,
        convert: impl Fn(&mut Arena, R) -> T,
    ) -> Result<()> {
        let mut arena = Arena::default();
        let items: Vec<T> = rows.into_iter().map(|row| convert(&mut arena, row)).collect();
        let first = if items.is_empty() { std::ptr::null_mut() } else { allocate(&items, arena)? };
        // SAFETY: guaranteed by the caller.
        unsafe {
            self.0.set(first);
            self.1.set(items.len());
        }
        Ok(())
    }
}

impl<T: 'static> OwnedOut<*const T> {
    /// Like [`OwnedOut::put`], for an array of pointers to structs.
    ///
    /// # Safety
    /// The out parameters must be writable.
    pub(crate) unsafe fn put_structs<R>(
        self,
        rows: impl IntoIterator<Item = R>,
        convert: impl Fn(&mut Arena, R) -> T,
    ) -> Result<()> {
        // SAFETY: guaranteed by the caller.
        unsafe { self.put(rows, |arena, row| arena.element(row, &convert)) }
    }
}

pub(crate) fn json<T: serde::Serialize>(value: &T) -> Result<Vec<u8>> {
    serde_json::to_vec(value)
        .map_err(|e| Error::new(Status::Internal, format!("cannot encode the result as JSON: {e}")))
}
