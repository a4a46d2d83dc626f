//! Encodes an `Option` without null: `None` is written as 0, or as the empty string.
//!
//! This is for fields whose format, in CBOR or in JSON, reserves that value for "none". Such a
//! field must never hold `Some` of it, which would be read back as `None`; see [`from_raw`].
//!
//! The field's attribute needs `has_nil`. Without it, minicbor omits a trailing `None`.

use minicbor::encode::Write;
use minicbor::{Decode, Decoder, Encode, Encoder};
use serde::{Serialize, Serializer};

/// Returns `None` for 0 or the empty string.
pub fn from_raw<T: Default + PartialEq>(raw: T) -> Option<T> {
    (raw != T::default()).then_some(raw)
}

/// Encodes a field. Called by derived code.
pub fn encode<C, W: Write, T: Default + Encode<C>>(
    value: &Option<T>,
    encoder: &mut Encoder<W>,
    context: &mut C,
) -> Result<(), minicbor::encode::Error<W::Error>> {
    value.as_ref().unwrap_or(&T::default()).encode(encoder, context)
}

/// Decodes a field. Called by derived code.
pub fn decode<'b, C, T: Default + PartialEq + Decode<'b, C>>(
    decoder: &mut Decoder<'b>,
    context: &mut C,
) -> Result<Option<T>, minicbor::decode::Error> {
    T::decode(decoder, context).map(from_raw)
}

/// Returns whether the field may be omitted, which it never may. Called by derived code.
pub fn is_nil<T>(_: &Option<T>) -> bool {
    false
}

/// The counterpart of [`is_nil`], which `has_nil` requires.
pub fn nil<T>() -> Option<Option<T>> {
    None
}

/// Serializes a field to JSON. Called by derived code.
pub fn serialize<S: Serializer, T: Default + Serialize>(
    value: &Option<T>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    value.as_ref().unwrap_or(&T::default()).serialize(serializer)
}
