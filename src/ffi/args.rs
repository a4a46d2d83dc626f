//! Checks the arguments that C passes, and writes results back. Results are written only after
//! success.

use std::ffi::{c_char, c_void};
use std::mem::MaybeUninit;
use std::time::Duration;

use super::types::{TENURE_FOREVER, tenure_bytes};
use crate::base::{Error, Result, Status};

impl tenure_bytes {
    pub(super) fn of(bytes: &[u8]) -> tenure_bytes {
        tenure_bytes { ptr: bytes.as_ptr().cast(), len: bytes.len() }
    }
}

/// Returns the bytes of an argument. More than `max` bytes are refused.
///
/// # Safety
/// `given` must be `{NULL, 0}` or name readable memory that stays as it is for `'a`. Its length
/// is checked before it is read.
#[inline]
pub(super) unsafe fn bytes<'a>(given: tenure_bytes, name: &str, max: usize) -> Result<&'a [u8]> {
    if given.len > max {
        return Err(too_long(name, given.len, max));
    }
    if given.len == 0 {
        return Ok(&[]);
    }
    if given.ptr.is_null() {
        return Err(refused(name, "ptr is NULL and len is not 0"));
    }
    // SAFETY: the caller's promise; `max` is far below isize::MAX.
    Ok(unsafe { std::slice::from_raw_parts(given.ptr.cast::<u8>(), given.len) })
}

/// As [`bytes`], for text.
///
/// # Safety
/// As [`bytes`].
pub(super) unsafe fn text<'a>(given: tenure_bytes, name: &str, max: usize) -> Result<&'a str> {
    // SAFETY: the caller's promise.
    let bytes = unsafe { bytes(given, name, max)? };
    std::str::from_utf8(bytes).map_err(|e| Error::invalid(name, e))
}

/// An out parameter: checked when the call begins, written when it has succeeded.
pub(super) struct OutParameter<T>(*mut T);

// SAFETY: the caller lends the place to the call, whichever thread runs it.
unsafe impl<T: Send> Send for OutParameter<T> {}

impl<T> OutParameter<T> {
    /// Takes a pointer that must not be NULL.
    #[inline]
    pub(super) fn required(place: *mut T, name: &str) -> Result<OutParameter<T>> {
        if place.is_null() {
            return Err(refused(name, "is NULL"));
        }
        OutParameter::optional(place, name)
    }

    /// Takes a pointer that may be NULL.
    #[inline]
    pub(super) fn optional(place: *mut T, name: &str) -> Result<OutParameter<T>> {
        if !place.is_aligned() {
            return Err(refused(name, "is misaligned"));
        }
        Ok(OutParameter(place))
    }

    /// Returns the value at the pointer; `None` for NULL.
    ///
    /// # Safety
    /// The pointer must be NULL or point to a value.
    pub(super) unsafe fn get(&self) -> Option<T>
    where
        T: Copy,
    {
        // SAFETY: checked for alignment; the rest is the caller's promise.
        (!self.0.is_null()).then(|| unsafe { self.0.read() })
    }

    /// Writes the result.
    ///
    /// # Safety
    /// The pointer must be NULL or writable.
    #[inline]
    pub(super) unsafe fn set(self, value: T) {
        if !self.0.is_null() {
            // SAFETY: the caller's promise; alignment was checked.
            unsafe { self.0.write(value) };
        }
    }
}

/// The caller's buffer for a text, and the place for the size needed.
pub(super) struct TextOut {
    buffer: *mut c_char,
    len: usize,
    needed: OutParameter<usize>,
}

impl TextOut {
    #[inline]
    pub(super) fn new(buffer: *mut c_char, len: usize, needed: *mut usize) -> Result<TextOut> {
        if buffer.is_null() && len != 0 {
            return Err(Error::invalid("buf", "is NULL and len is not 0"));
        }
        if needed.is_null() && len == 0 {
            return Err(Error::invalid("out_needed", "is NULL and there is no buffer"));
        }
        Ok(TextOut { buffer, len, needed: OutParameter::optional(needed, "out_needed")? })
    }

    /// Writes the size needed and, if the buffer is large enough, the text and a NUL.
    ///
    /// # Safety
    /// The buffer must be writable for its stated length; the place for the size must be NULL or
    /// writable.
    pub(super) unsafe fn put(self, text: &[u8]) -> Result<()> {
        let needed = text.len() + 1;
        // SAFETY: the caller's promise.
        unsafe { self.needed.set(needed) };
        if needed > self.len {
            return Err(Error::new(
                Status::BufferTooSmall,
                format!("buf: {} bytes are needed, {} are given", needed, self.len),
            ));
        }
        // SAFETY: the buffer has `len >= needed` bytes; text of ours does not overlap it.
        unsafe {
            std::ptr::copy_nonoverlapping(text.as_ptr(), self.buffer.cast(), text.len());
            self.buffer.add(text.len()).write(0);
        }
        Ok(())
    }
}

/// The host's `user` pointer, which its callbacks receive.
#[derive(Clone, Copy)]
pub(super) struct UserPointer(pub(super) *mut c_void);

// SAFETY: the library only passes the value through; the host answers for what it points to, as
// the header says.
unsafe impl Send for UserPointer {}
// SAFETY: as above.
unsafe impl Sync for UserPointer {}

impl UserPointer {
    /// Returns the pointer. Closures that call this capture the whole struct, which is `Send`,
    /// and not the raw pointer in it.
    pub(super) fn get(&self) -> *mut c_void {
        self.0
    }
}

/// Converts a timeout of the C interface; [`TENURE_FOREVER`] gives `None`.
pub(super) fn timeout(ms: u64) -> Option<Duration> {
    (ms != TENURE_FOREVER).then(|| Duration::from_millis(ms))
}

/// Lends text to the host, without copying it.
pub(super) fn lend(text: &str) -> tenure_bytes {
    tenure_bytes::of(text.as_bytes())
}

/// Rounds a duration up to whole milliseconds, so that only an empty one gives 0.
pub(super) fn ms_up(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// Reads a size-prefixed struct, which may come from an older or a newer header. Fields that the
/// caller's struct does not have are zero.
///
/// # Safety
/// `given` must point to at least as many readable bytes as its first field says. `T` must be a C
/// struct for which all zero bytes are a valid value.
#[inline]
pub(super) unsafe fn sized<T: Copy>(
    given: *const T,
    name: &str,
    first_version: usize,
) -> Result<T> {
    let mut place = MaybeUninit::uninit();
    // SAFETY: the caller's promise.
    unsafe { sized_in(&mut place, given, name, first_version) }.copied()
}

/// As [`sized`], without copying a struct of the present size. Any other is copied to `place`.
///
/// # Safety
/// As [`sized`], and what is there must stay as it is for `'a`.
#[inline]
pub(super) unsafe fn sized_in<'a, T: Copy>(
    place: &'a mut MaybeUninit<T>,
    given: *const T,
    name: &str,
    first_version: usize,
) -> Result<&'a T> {
    if !given.is_aligned() {
        return Err(refused(name, "is misaligned"));
    }
    // SAFETY: every struct of this kind begins with its size; the caller's promise.
    let size = unsafe { given.cast::<u32>().read() } as usize;
    if size == size_of::<T>() {
        // SAFETY: aligned, and the caller says that all of it is there.
        return Ok(unsafe { &*given });
    }
    // SAFETY: the caller's promise.
    let copy = unsafe { of_other_size(given, size, name, first_version) }?;
    Ok(place.write(copy))
}

/// # Safety
/// As [`sized`].
#[cold]
unsafe fn of_other_size<T: Copy>(
    given: *const T,
    size: usize,
    name: &str,
    first_version: usize,
) -> Result<T> {
    check_struct_size(size, name, first_version)?;
    let known = size.min(size_of::<T>());
    // SAFETY: the caller guarantees that all zero bytes are a valid T.
    let mut copy: T = unsafe { std::mem::zeroed() };
    // SAFETY: `known` bytes are readable there and writable here; T is plain data.
    unsafe {
        std::ptr::copy_nonoverlapping(given.cast::<u8>(), (&raw mut copy).cast::<u8>(), known)
    };
    // SAFETY: the caller says that `size` bytes are there.
    let rest = unsafe { std::slice::from_raw_parts(given.cast::<u8>().add(known), size - known) };
    if rest.iter().any(|b| *b != 0) {
        return Err(Error::invalid(name, "sets a field that this library does not know"));
    }
    Ok(copy)
}

/// A size-prefixed struct to be filled in: the caller's size bounds what is written.
pub(super) struct SizedOut<T> {
    place: *mut T,
    size: usize,
}

impl<T: Copy> SizedOut<T> {
    /// # Safety
    /// `place` must be NULL or point to at least as many writable bytes as its first field says.
    pub unsafe fn new(place: *mut T, name: &str, first_version: usize) -> Result<SizedOut<T>> {
        if place.is_null() || !place.is_aligned() {
            return Err(refused(name, "is NULL or misaligned"));
        }
        // SAFETY: every struct of this kind begins with its size; the caller's promise.
        let size = unsafe { place.cast::<u32>().read() } as usize;
        check_struct_size(size, name, first_version)?;
        Ok(SizedOut { place, size })
    }

    /// # Safety
    /// As for [`SizedOut::new`]. `T` must begin with its size, a `u32`.
    pub unsafe fn set(self, mut value: T) {
        let known = self.size.min(size_of::<T>());
        // SAFETY: the caller's promise; both sides have `known` bytes.
        unsafe {
            (&raw mut value).cast::<u32>().write(known as u32);
            std::ptr::copy_nonoverlapping(
                (&raw const value).cast::<u8>(),
                self.place.cast::<u8>(),
                known,
            );
        }
    }
}

/// Refuses reserved fields that are not 0, so that a later version can give them a meaning.
#[inline]
pub(super) fn reserved(name: &str, values: &[u64]) -> Result<()> {
    if values.iter().fold(0, |all, value| all | value) != 0 {
        Err(refused(name, "a reserved field is not 0"))
    } else {
        Ok(())
    }
}

// Cold functions, so that the code of errors stays out of the path of successful calls.
/// Checks the `struct_size` that a caller has set.
fn check_struct_size(size: usize, name: &str, first_version: usize) -> Result<()> {
    if size < first_version || size > 4096 {
        return Err(Error::invalid(
            name,
            format_args!("struct_size {size} is not in {first_version}..=4096"),
        ));
    }
    Ok(())
}

#[cold]
fn refused(name: &str, why: &str) -> Error {
    Error::invalid(name, why)
}

#[cold]
fn too_long(name: &str, len: usize, max: usize) -> Error {
    Error::invalid(name, format_args!("{len} bytes are above {max}"))
}
