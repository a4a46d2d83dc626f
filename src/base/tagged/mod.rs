//! The tagged format: CBOR with numbered fields and variants, for types that can gain fields.
//!
//! Ledger components and the messages between hosts use this format. The envelope and the lock path
//! use the faster positional format of [`codec`], in which a tagged value is one byte string.
//!
//! A reader skips the fields that it does not know, and reads a missing optional field as `None`.
//! Trailing `None` fields are not written, so a new field changes neither the bytes nor the
//! [`length`] of a value that does not use it. Quotas and retention limits rely on that to agree
//! between releases. An unknown variant is a [`super::Status::DataVersion`] error.
//!
//! | Field type | Attribute |
//! |---|---|
//! | `Vec<u8>` or `[u8; N]` | `#[cbor(n(0), with = "tagged::bytes")]` |
//! | contains `u128` or `Arc` | `#[cbor(n(0), with = "tagged::adapted")]` |
//! | `Option` of a struct or an enum | `#[cbor(n(0), decode_with = "tagged::optional")]` |
//! | `Option` that is stored as 0 or "" | `#[cbor(n(0), with = "zero_as_none", has_nil)]` |
//! | any other | `#[n(0)]` |
//!
//! Decoding allocates only for items that are present, whatever length the input declares, and
//! skips unknown fields without recursion. Memory is thus proportional to the envelope's size.

pub(crate) mod adapted;
#[cfg(feature = "cluster")]
mod raw;
pub(crate) mod zero_as_none;

use std::convert::Infallible;

use bincode::de::read::Reader;
use bincode::error::{AllowedEnumVariants, DecodeError, EncodeError};
use minicbor::Decoder;
use minicbor::decode::Error as CborError;
pub use minicbor::{Decode, Encode, bytes};
#[cfg(feature = "cluster")]
pub(crate) use raw::Raw;

use super::codec::{self, EnvelopeKind};
use super::{FeatureLevel, Result, process};

/// A type in the tagged format. Derive this module's `Encode` and `Decode` to implement it.
pub trait Tagged: Send + Sync + Encode<()> + for<'b> Decode<'b, ()> {}

impl<T: Send + Sync + Encode<()> + for<'b> Decode<'b, ()>> Tagged for T {}

/// One writer for both uses, so that each type's encoder is compiled only once.
enum CborOutput<'a> {
    Bytes(&'a mut Vec<u8>),
    Length(&'a mut usize),
}

impl minicbor::encode::Write for CborOutput<'_> {
    type Error = Infallible;

    fn write_all(&mut self, bytes: &[u8]) -> std::result::Result<(), Infallible> {
        match self {
            CborOutput::Bytes(out) => out.extend_from_slice(bytes),
            CborOutput::Length(length) => **length += bytes.len(),
        }
        Ok(())
    }
}

/// Returns the size of `value` as a field or a list item, in bytes, or `usize::MAX` if encoding
/// fails.
pub fn length<T: Encode<()>>(value: &T) -> usize {
    let mut length = 0;
    match minicbor::encode(value, CborOutput::Length(&mut length)) {
        Ok(()) => length,
        Err(_) => usize::MAX,
    }
}

/// Encodes `value` into a new envelope.
///
/// # Errors
/// Same as [`codec::encode`].
pub fn encode<T: Encode<()> + Sync>(kind: EnvelopeKind, value: &T) -> Result<Vec<u8>> {
    codec::encode(kind, &Embedded { level: FeatureLevel::FIRST, value })
}

/// Decodes `bytes`, which must be exactly one envelope with a body of at most `cap` bytes.
///
/// # Errors
/// Same as [`codec::decode`].
pub fn decode<T: Tagged>(kind: EnvelopeKind, bytes: &[u8], cap: usize) -> Result<T> {
    Ok(codec::decode::<Embedded<T>>(kind, bytes, cap)?.value)
}

/// Decodes an optional field. By default, minicbor reads an unknown variant anywhere inside such a
/// field as `None`, which would report "unknown" as "none".
///
/// # Errors
/// Any error from decoding `T`.
pub fn optional<'b, C, T: Decode<'b, C>>(
    decoder: &mut Decoder<'b>,
    context: &mut C,
) -> std::result::Result<Option<T>, CborError> {
    decoder.decode_with(context).map_err(protect_unknown_variant)
}

/// Wraps an unknown-variant error, so that derived decoders pass it on. No other error is `custom`.
fn protect_unknown_variant(error: CborError) -> CborError {
    if error.is_unknown_variant() { CborError::custom(error) } else { error }
}

/// A tagged value inside a positional one.
pub(crate) struct Embedded<T> {
    /// The level that a reader needs. It travels outside the value, because an older reader would
    /// skip the very fields that raise it, and then act on the rest.
    pub level: FeatureLevel,
    pub value: T,
}

impl<T: Encode<()> + Sync> bincode::Encode for Embedded<T> {
    // Kept out of the encoders of lock operations, which share an enum with components.
    #[inline(never)]
    fn encode<E: bincode::enc::Encoder>(
        &self,
        out: &mut E,
    ) -> std::result::Result<(), EncodeError> {
        let mut body = Vec::with_capacity(128);
        let mut result = Ok(());
        run_derived(&mut || result = minicbor::encode(&self.value, CborOutput::Bytes(&mut body)));
        result.map_err(|cause| EncodeError::OtherString(cause.to_string()))?;
        bincode::Encode::encode(&(self.level, body), out)
    }
}

impl<C, T: Tagged> bincode::Decode<C> for Embedded<T> {
    #[inline(never)]
    fn decode<D: bincode::de::Decoder<Context = C>>(
        input: &mut D,
    ) -> std::result::Result<Self, DecodeError> {
        let (level, length): (FeatureLevel, usize) = bincode::Decode::decode(input)?;
        if level > FeatureLevel::CURRENT {
            return Err(DecodeError::UnexpectedVariant {
                type_name: "FeatureLevel",
                allowed: &AllowedEnumVariants::Allowed(&[]),
                found: level.0.into(),
            });
        }
        let body = input.reader().peek_read(length);
        let value = decode_body(body.ok_or(DecodeError::Other("truncated tagged value"))?)?;
        input.reader().consume(length);
        input.claim_bytes_read(length)?;
        Ok(Embedded { level, value })
    }
}

/// Runs a derived encoder or decoder. Without optimization, the one for a large enum has a stack
/// frame of over 20 KiB, which a host's thread may not be able to spare.
fn run_derived(codec: &mut (dyn FnMut() + Send)) {
    if !cfg!(debug_assertions) || process::with_enough_stack(&mut *codec).is_err() {
        codec();
    }
}

fn decode_body<T: Tagged>(body: &[u8]) -> std::result::Result<T, DecodeError> {
    let mut decoder = Decoder::new(body);
    let mut result = Err(CborError::end_of_input());
    run_derived(&mut || result = decoder.decode());
    match result {
        Ok(value) if decoder.position() == body.len() => Ok(value),
        Ok(_) => Err(DecodeError::Other("trailing bytes after a tagged value")),
        Err(cause) if cause.is_unknown_variant() || cause.is_custom() => {
            Err(DecodeError::Other(codec::UNKNOWN_TAGGED_VARIANT))
        }
        Err(cause) => Err(DecodeError::OtherString(cause.to_string())),
    }
}

/// Lets a tagged type be a field of a positional type. The optional second argument is a function
/// that returns a value's [`Embedded::level`].
macro_rules! embed {
    ($type:ty) => {
        $crate::base::tagged::embed!($type, |_| $crate::base::FeatureLevel::FIRST);
    };
    ($type:ty, $level:expr) => {
        impl bincode::Encode for $type {
            fn encode<E: bincode::enc::Encoder>(
                &self,
                out: &mut E,
            ) -> std::result::Result<(), bincode::error::EncodeError> {
                let embedded = $crate::base::tagged::Embedded { level: $level(self), value: self };
                bincode::Encode::encode(&embedded, out)
            }
        }

        impl<C> bincode::Decode<C> for $type {
            fn decode<D: bincode::de::Decoder<Context = C>>(
                input: &mut D,
            ) -> std::result::Result<Self, bincode::error::DecodeError> {
                let embedded: $crate::base::tagged::Embedded<_> = bincode::Decode::decode(input)?;
                Ok(embedded.value)
            }
        }

        bincode::impl_borrow_decode!($type);
    };
}
pub(crate) use embed;

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::base::{Status, tagged};

    const KIND: EnvelopeKind = EnvelopeKind::Meta;

    #[derive(Debug, PartialEq, Encode, Decode)]
    struct OldRow {
        #[n(0)]
        id: u32,
    }

    #[derive(Debug, PartialEq, Encode, Decode)]
    struct NewRow {
        #[n(0)]
        id: u32,
        #[n(1)]
        added: Option<u32>,
    }

    #[derive(Debug, PartialEq, Encode, Decode)]
    enum OldOp {
        #[n(0)]
        Unit,
        #[n(1)]
        Tuple(#[n(0)] u32),
        #[n(2)]
        Struct {
            #[n(0)]
            row: OldRow,
        },
    }

    #[derive(Debug, PartialEq, Encode, Decode)]
    enum NewOp {
        #[n(0)]
        Unit(#[n(0)] Option<u32>),
        #[n(1)]
        Tuple(#[n(0)] u32, #[n(1)] Option<u32>),
        #[n(2)]
        Struct {
            #[n(0)]
            row: NewRow,
            #[cbor(n(1), decode_with = "tagged::optional")]
            added: Option<OldRow>,
        },
        #[n(3)]
        Added,
    }

    #[derive(Debug, Encode, Decode)]
    struct OptionalOps {
        #[cbor(n(0), decode_with = "tagged::optional")]
        plain: Option<OldOp>,
        #[cbor(n(1), with = "tagged::adapted")]
        shared: Option<Arc<OldOp>>,
    }

    fn old_ops() -> Vec<OldOp> {
        vec![OldOp::Unit, OldOp::Tuple(1), OldOp::Struct { row: OldRow { id: 2 } }]
    }

    fn new_ops(added: Option<u32>) -> Vec<NewOp> {
        let row = NewRow { id: 2, added };
        vec![
            NewOp::Unit(added),
            NewOp::Tuple(1, added),
            NewOp::Struct { row, added: added.map(|id| OldRow { id }) },
        ]
    }

    fn reread<T: Tagged>(value: &impl Tagged) -> Result<T> {
        decode(KIND, &encode(KIND, value).unwrap(), usize::MAX)
    }

    fn sealed(body: &[u8]) -> Vec<u8> {
        codec::encode(KIND, &(FeatureLevel::FIRST, body)).unwrap()
    }

    #[test]
    fn old_and_new_builds_read_each_others_bytes() {
        assert_eq!(reread::<Vec<NewOp>>(&old_ops()).unwrap(), new_ops(None));
        assert_eq!(reread::<Vec<OldOp>>(&new_ops(Some(9))).unwrap(), old_ops());
        assert_eq!(reread::<Vec<NewOp>>(&new_ops(Some(9))).unwrap(), new_ops(Some(9)));
    }

    #[test]
    fn unused_field_changes_neither_bytes_nor_length() {
        let golden = [0x83, 0x82, 0, 0x80, 0x82, 1, 0x81, 1, 0x82, 2, 0x81, 0x81, 2];
        assert_eq!(encode(KIND, &old_ops()).unwrap(), sealed(&golden));
        assert_eq!(encode(KIND, &new_ops(None)).unwrap(), sealed(&golden));
        assert_eq!(length(&new_ops(None)), golden.len());
    }

    #[test]
    fn none_as_zero_has_the_bytes_and_the_json_of_zero() {
        #[derive(Debug, PartialEq, Encode, Decode, serde::Serialize)]
        struct Row {
            #[serde(serialize_with = "zero_as_none::serialize")]
            #[cbor(n(0), with = "zero_as_none", has_nil)]
            id: Option<u32>,
        }

        for (id, raw) in [(None, 0), (Some(7), 7)] {
            let (new, old) = (Row { id }, OldRow { id: raw });
            assert_eq!(encode(KIND, &new).unwrap(), encode(KIND, &old).unwrap());
            assert_eq!(reread::<Row>(&old).unwrap(), new);
            assert_eq!(serde_json::to_value(new).unwrap(), serde_json::json!({ "id": raw }));
        }
    }

    #[test]
    fn unknown_variant_is_a_version_error_even_in_an_optional_field() {
        assert_eq!(reread::<OldOp>(&NewOp::Added).unwrap_err().status(), Status::DataVersion);
        for fields in [[Some(NewOp::Added), None], [None, Some(NewOp::Added)]] {
            assert_eq!(reread::<OptionalOps>(&fields).unwrap_err().status(), Status::DataVersion);
        }
    }

    #[test]
    fn logged_value_of_a_newer_level_is_neither_applied_nor_skipped() {
        let read = |level| {
            let bytes = codec::encode(KIND, &Embedded { level, value: new_ops(Some(9)) }).unwrap();
            let logged = codec::decode_logged::<Embedded<Vec<OldOp>>>(KIND, &bytes, usize::MAX);
            logged.map(|embedded| embedded.unwrap().value)
        };
        assert_eq!(read(FeatureLevel::CURRENT).unwrap(), old_ops());
        let newer = FeatureLevel(FeatureLevel::CURRENT.0 + 1);
        assert_eq!(read(newer).unwrap_err().status(), Status::DataVersion);
    }

    #[test]
    fn malformed_logged_value_is_skipped_without_allocating() {
        let huge_list = sealed(&[0x9b, 0x10, 0, 0, 0, 0, 0, 0, 0]);
        let huge_body = codec::encode(KIND, &(FeatureLevel::FIRST, u64::MAX)).unwrap();
        let missing_field = sealed(&[0x81, 0x80]);
        let trailing_byte = sealed(&[0x80, 0]);
        for bytes in [huge_list, huge_body, missing_field, trailing_byte] {
            let logged = codec::decode_logged::<Embedded<Vec<OldRow>>>(KIND, &bytes, usize::MAX);
            assert!(logged.unwrap().is_none());
        }
    }

    #[test]
    fn deeply_nested_unknown_field_does_not_overflow_the_stack() {
        let body = [vec![0x82, 7], vec![0x81; 500_000], vec![0]].concat();
        assert_eq!(decode::<OldRow>(KIND, &sealed(&body), usize::MAX).unwrap(), OldRow { id: 7 });
    }
}
