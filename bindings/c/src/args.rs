//! Validates and converts the arguments of C API functions. Out parameters are validated at the
//! start of a call, and written only on success.
//!
//! A *size-prefixed* struct starts with the field `struct_size`, so that later versions of the
//! library can append fields.

use std::ffi::c_void;
use std::mem::MaybeUninit;
use std::time::Duration;

use tenure::base::{Error, Result};

use crate::base::{TENURE_FOREVER, tenure_bytes};

impl tenure_bytes {
    pub(crate) const EMPTY: tenure_bytes = tenure_bytes { ptr: std::ptr::null(), len: 0 };

    pub(crate) fn of(bytes: &[u8]) -> tenure_bytes {
        tenure_bytes { ptr: bytes.as_ptr().cast(), len: bytes.len() }
    }

    /// Returns whether an optional argument is omitted. An empty string that is not NULL is given.
    pub(crate) fn is_omitted(self) -> bool {
        self.ptr.is_null() && self.len == 0
    }
}

/// Borrows a byte string of at most `max` bytes.
///
/// # Safety
/// `input` must be `{NULL, 0}` or point to readable memory that remains unchanged for `'a`. The
/// length is checked before anything is read.
#[inline]
pub(crate) unsafe fn bytes<'a>(input: tenure_bytes, name: &str, max: usize) -> Result<&'a [u8]> {
    if input.len > max {
        return Err(too_long(name, input.len, max));
    }
    if input.len == 0 {
        return Ok(&[]);
    }
    if input.ptr.is_null() {
        return Err(invalid(name, "ptr is NULL and len is not 0"));
    }
    // SAFETY: guaranteed by the caller; `max` is far below isize::MAX.
    Ok(unsafe { std::slice::from_raw_parts(input.ptr.cast::<u8>(), input.len) })
}

/// Like [`bytes`], for UTF-8.
///
/// # Safety
/// As [`bytes`].
pub(crate) unsafe fn text<'a>(input: tenure_bytes, name: &str, max: usize) -> Result<&'a str> {
    // SAFETY: guaranteed by the caller.
    let bytes = unsafe { bytes(input, name, max)? };
    std::str::from_utf8(bytes).map_err(|e| Error::invalid(name, e))
}

/// Like [`text`], for an argument that may be [omitted](tenure_bytes::is_omitted).
///
/// # Safety
/// As [`bytes`].
pub(crate) unsafe fn optional_text<'a>(
    input: tenure_bytes,
    name: &str,
    max: usize,
) -> Result<Option<&'a str>> {
    if input.is_omitted() {
        return Ok(None);
    }
    // SAFETY: guaranteed by the caller.
    unsafe { text(input, name, max) }.map(Some)
}

/// Reads a value, or returns `None` for NULL.
///
/// # Safety
/// `input` must be NULL or readable.
pub(crate) unsafe fn optional_value<T: Copy>(input: *const T, name: &str) -> Result<Option<T>> {
    if !input.is_aligned() {
        return Err(invalid(name, "is misaligned"));
    }
    // SAFETY: guaranteed by the caller.
    Ok(unsafe { input.as_ref() }.copied())
}

/// Borrows an array argument. `{NULL, 0}` is empty.
///
/// # Safety
/// `first` must point to `count` elements that remain unchanged for `'a`. The count is checked
/// before anything is read.
pub(crate) unsafe fn array<'a, T>(first: *const T, count: usize, name: &str) -> Result<&'a [T]> {
    if count == 0 {
        return Ok(&[]);
    }
    check_limit(name, count, 1 << 16)?;
    if first.is_null() || !first.is_aligned() {
        return Err(invalid(name, "is NULL or misaligned"));
    }
    // SAFETY: guaranteed by the caller.
    Ok(unsafe { std::slice::from_raw_parts(first, count) })
}

/// Reads an options struct, or returns `None` for NULL. `min_size` is the struct's size in its
/// first release.
///
/// # Safety
/// `input` must be NULL or satisfy [`sized`], and everything it points to must be readable.
pub(crate) unsafe fn options<T: Copy>(
    input: *const T,
    name: &str,
    min_size: usize,
) -> Result<Option<T>> {
    // SAFETY: guaranteed by the caller.
    (!input.is_null()).then(|| unsafe { sized(input, name, min_size) }).transpose()
}

/// Returns `count` if it is in `1..=max`.
pub(crate) fn check_limit(name: &str, count: usize, max: usize) -> Result<usize> {
    if !(1..=max).contains(&count) {
        return Err(Error::invalid(name, format_args!("{count} is not in the range 1 to {max}")));
    }
    Ok(count)
}

#[cold]
pub(crate) fn out_of_range(name: &str, value: i64) -> Error {
    Error::invalid(name, format_args!("unknown value {value}"))
}

/// An out parameter, validated at the start of a call and written on success.
pub(crate) struct OutParameter<T>(*mut T);

// SAFETY: the caller lends the location for the whole call, whichever thread runs it.
unsafe impl<T: Send> Send for OutParameter<T> {}

impl<T> OutParameter<T> {
    #[inline]
    pub(crate) fn required(target: *mut T, name: &str) -> Result<OutParameter<T>> {
        if target.is_null() {
            return Err(invalid(name, "is NULL"));
        }
        OutParameter::optional(target, name)
    }

    #[inline]
    pub(crate) fn optional(target: *mut T, name: &str) -> Result<OutParameter<T>> {
        if !target.is_aligned() {
            return Err(invalid(name, "is misaligned"));
        }
        Ok(OutParameter(target))
    }

    /// Returns the value at the pointer, or `None` if the pointer is NULL.
    ///
    /// # Safety
    /// The pointer must be NULL or point to a value.
    pub(crate) unsafe fn get(&self) -> Option<T>
    where
        T: Copy,
    {
        // SAFETY: guaranteed by the caller.
        (!self.0.is_null()).then(|| unsafe { self.0.read() })
    }

    /// Writes the result.
    ///
    /// # Safety
    /// The pointer must be NULL or writable.
    #[inline]
    pub(crate) unsafe fn set(self, value: T) {
        if !self.0.is_null() {
            // SAFETY: guaranteed by the caller.
            unsafe { self.0.write(value) };
        }
    }
}

/// The opaque pointer that the host's callbacks receive.
#[derive(Clone, Copy)]
pub(crate) struct UserPointer(pub(crate) *mut c_void);

// SAFETY: the library never dereferences the pointer. The host is responsible for the thread safety
// of the data that it points to.
unsafe impl Send for UserPointer {}
// SAFETY: as above.
unsafe impl Sync for UserPointer {}

impl UserPointer {
    /// Returns the pointer. A closure that calls this method captures the whole struct, which is
    /// `Send`. A closure that read the field would capture only the raw pointer, which is not
    /// `Send`.
    pub(crate) fn get(&self) -> *mut c_void {
        self.0
    }
}

/// Converts a timeout. [`TENURE_FOREVER`] becomes `None`.
pub(crate) fn timeout(ms: u64) -> Option<Duration> {
    (ms != TENURE_FOREVER).then(|| Duration::from_millis(ms))
}

/// Exposes a string to the host without copying it.
pub(crate) fn borrow(text: &str) -> tenure_bytes {
    tenure_bytes::of(text.as_bytes())
}

/// Rounds up to milliseconds, so that only a zero duration becomes 0.
pub(crate) fn ms_up(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// Reads a size-prefixed struct of at least `min_size` bytes. If the caller's struct is shorter
/// than `T`, the missing fields are set to zero.
///
/// # Safety
/// `input` must be readable for as many bytes as its first field specifies. `T` must be a C struct
/// that is valid when zeroed.
#[inline]
pub(crate) unsafe fn sized<T: Copy>(input: *const T, name: &str, min_size: usize) -> Result<T> {
    let mut target = MaybeUninit::uninit();
    // SAFETY: guaranteed by the caller.
    unsafe { sized_in(&mut target, input, name, min_size) }.copied()
}

/// Like [`sized`], but borrows the caller's struct if its size is that of `T`. A struct of any
/// other size is copied to `target`.
///
/// # Safety
/// As [`sized`], and the struct must remain unchanged for `'a`.
#[inline]
pub(crate) unsafe fn sized_in<'a, T: Copy>(
    target: &'a mut MaybeUninit<T>,
    input: *const T,
    name: &str,
    min_size: usize,
) -> Result<&'a T> {
    if !input.is_aligned() {
        return Err(invalid(name, "is misaligned"));
    }
    // SAFETY: guaranteed by the caller.
    let size = unsafe { input.cast::<u32>().read() } as usize;
    if size == size_of::<T>() {
        // SAFETY: guaranteed by the caller.
        return Ok(unsafe { &*input });
    }
    // SAFETY: guaranteed by the caller.
    let copy = unsafe { copy_resized(input, size, name, min_size) }?;
    Ok(target.write(copy))
}

/// # Safety
/// As [`sized`].
#[cold]
unsafe fn copy_resized<T: Copy>(
    input: *const T,
    size: usize,
    name: &str,
    min_size: usize,
) -> Result<T> {
    check_struct_size(size, name, min_size)?;
    let known = size.min(size_of::<T>());
    // SAFETY: the caller guarantees that all zero bytes are a valid T.
    let mut copy: T = unsafe { std::mem::zeroed() };
    // SAFETY: both sides have `known` bytes, and `T` is plain data.
    unsafe {
        std::ptr::copy_nonoverlapping(input.cast::<u8>(), (&raw mut copy).cast::<u8>(), known)
    };
    // SAFETY: guaranteed by the caller.
    let extra = unsafe { std::slice::from_raw_parts(input.cast::<u8>().add(known), size - known) };
    if extra.iter().any(|b| *b != 0) {
        return Err(Error::invalid(
            name,
            "sets a field that this library version does not support",
        ));
    }
    Ok(copy)
}

/// A size-prefixed output struct. No more than the caller's `struct_size` is written.
pub(crate) struct SizedOut<T> {
    target: *mut T,
    size: usize,
}

impl<T: Copy> SizedOut<T> {
    /// # Safety
    /// `target` must be NULL, or writable for as many bytes as its first field specifies.
    pub unsafe fn new(target: *mut T, name: &str, min_size: usize) -> Result<SizedOut<T>> {
        if target.is_null() || !target.is_aligned() {
            return Err(invalid(name, "is NULL or misaligned"));
        }
        // SAFETY: guaranteed by the caller.
        let size = unsafe { target.cast::<u32>().read() } as usize;
        check_struct_size(size, name, min_size)?;
        Ok(SizedOut { target, size })
    }

    /// # Safety
    /// As [`SizedOut::new`]. The first field of `T` must be its size, as a `u32`.
    pub unsafe fn set(self, mut value: T) {
        let known = self.size.min(size_of::<T>());
        // SAFETY: guaranteed by the caller; both sides have `known` bytes.
        unsafe {
            (&raw mut value).cast::<u32>().write(known as u32);
            std::ptr::copy_nonoverlapping(
                (&raw const value).cast::<u8>(),
                self.target.cast::<u8>(),
                known,
            );
        }
    }
}

/// Rejects nonzero reserved fields, so that a later version can use them.
#[inline]
pub(crate) fn reserved(name: &str, values: &[u64]) -> Result<()> {
    if values.iter().fold(0, |all, value| all | value) != 0 {
        Err(invalid(name, "a reserved field is not 0"))
    } else {
        Ok(())
    }
}

fn check_struct_size(size: usize, name: &str, min_size: usize) -> Result<()> {
    if size < min_size || size > 4096 {
        return Err(Error::invalid(
            name,
            format_args!("struct_size {size} is not in the range {min_size} to 4096"),
        ));
    }
    Ok(())
}

#[cold]
fn invalid(name: &str, cause: &str) -> Error {
    Error::invalid(name, cause)
}

#[cold]
pub(crate) fn too_long(name: &str, len: usize, max: usize) -> Error {
    Error::invalid(name, format_args!("{len} bytes exceed the limit of {max}"))
}
