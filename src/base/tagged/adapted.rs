//! Tagged encoding of `u128` and `Arc`, which minicbor lacks, and of containers that hold them.

use std::collections::VecDeque;
use std::sync::Arc;

use minicbor::data::Type;
use minicbor::decode::Error;
use minicbor::encode::Write;
use minicbor::{Decoder, Encoder};

use super::{Tagged, bytes, protect_unknown_variant};

type CborWritten<W> = Result<(), minicbor::encode::Error<<W as Write>::Error>>;

/// A type that this module can encode.
pub trait Adapted: Sized {
    /// Encodes the value.
    fn write<W: Write>(&self, encoder: &mut Encoder<W>) -> CborWritten<W>;

    /// Decodes a value.
    fn read(decoder: &mut Decoder<'_>) -> Result<Self, Error>;
}

/// Encodes a field. Called by derived code.
pub fn encode<C, W: Write>(
    value: &impl Adapted,
    encoder: &mut Encoder<W>,
    _: &mut C,
) -> CborWritten<W> {
    value.write(encoder)
}

/// Decodes a field. Called by derived code.
pub fn decode<C, T: Adapted>(decoder: &mut Decoder<'_>, _: &mut C) -> Result<T, Error> {
    T::read(decoder).map_err(protect_unknown_variant)
}

impl Adapted for u128 {
    fn write<W: Write>(&self, encoder: &mut Encoder<W>) -> CborWritten<W> {
        encoder.bytes(&self.to_be_bytes())?.ok()
    }

    fn read(decoder: &mut Decoder<'_>) -> Result<Self, Error> {
        bytes::decode(decoder, &mut ()).map(u128::from_be_bytes)
    }
}

impl Adapted for Arc<[u8]> {
    fn write<W: Write>(&self, encoder: &mut Encoder<W>) -> CborWritten<W> {
        encoder.bytes(self)?.ok()
    }

    fn read(decoder: &mut Decoder<'_>) -> Result<Self, Error> {
        decoder.bytes().map(Arc::from)
    }
}

impl<T: Tagged> Adapted for Arc<T> {
    fn write<W: Write>(&self, encoder: &mut Encoder<W>) -> CborWritten<W> {
        encoder.encode(&**self)?.ok()
    }

    fn read(decoder: &mut Decoder<'_>) -> Result<Self, Error> {
        decoder.decode().map(Arc::new)
    }
}

impl<T: Adapted> Adapted for Option<T> {
    fn write<W: Write>(&self, encoder: &mut Encoder<W>) -> CborWritten<W> {
        match self {
            Some(value) => value.write(encoder),
            None => encoder.null()?.ok(),
        }
    }

    fn read(decoder: &mut Decoder<'_>) -> Result<Self, Error> {
        if decoder.datatype()? == Type::Null {
            decoder.null()?;
            return Ok(None);
        }
        T::read(decoder).map(Some)
    }
}

impl<T: Adapted> Adapted for Vec<T> {
    fn write<W: Write>(&self, encoder: &mut Encoder<W>) -> CborWritten<W> {
        encoder.array(self.len() as u64)?;
        self.iter().try_for_each(|item| item.write(encoder))
    }

    fn read(decoder: &mut Decoder<'_>) -> Result<Self, Error> {
        let length = decoder.array()?.ok_or_else(|| Error::message("list without a length"))?;
        let mut items = Vec::new();
        for _ in 0..length {
            items.push(T::read(decoder)?);
        }
        Ok(items)
    }
}

impl<T: Adapted> Adapted for VecDeque<T> {
    fn write<W: Write>(&self, encoder: &mut Encoder<W>) -> CborWritten<W> {
        encoder.array(self.len() as u64)?;
        self.iter().try_for_each(|item| item.write(encoder))
    }

    fn read(decoder: &mut Decoder<'_>) -> Result<Self, Error> {
        Vec::read(decoder).map(VecDeque::from)
    }
}

impl<K: Adapted, V: Tagged> Adapted for (K, V) {
    fn write<W: Write>(&self, encoder: &mut Encoder<W>) -> CborWritten<W> {
        self.0.write(encoder.array(2)?)?;
        encoder.encode(&self.1)?.ok()
    }

    fn read(decoder: &mut Decoder<'_>) -> Result<Self, Error> {
        if decoder.array()? != Some(2) {
            return Err(Error::message("expected a pair"));
        }
        Ok((K::read(decoder)?, decoder.decode()?))
    }
}
