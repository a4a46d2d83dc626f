//! [`Raw`]: a tagged value of any type, for code that converts one layout to another.

use minicbor::encode::Write;
use minicbor::{Decode, Decoder, Encode, Encoder};

use super::{CborOutput, Tagged};
use crate::base::{Error, Result, Status};

/// The bytes of one value. A struct decodes as a `Vec<Raw>` of its fields, and an enum as a pair
/// of its variant's number and such a list.
#[derive(Clone, Debug)]
pub struct Raw(Vec<u8>);

impl Raw {
    /// Encodes a value.
    pub fn of(value: &impl Encode<()>) -> Result<Raw> {
        let mut bytes = Vec::new();
        minicbor::encode(value, CborOutput::Bytes(&mut bytes))
            .map_err(|cause| Error::new(Status::Internal, cause.to_string()))?;
        Ok(Raw(bytes))
    }

    /// Decodes the value.
    pub fn decode<T: Tagged>(&self) -> Result<T> {
        minicbor::decode(&self.0)
            .map_err(|cause| Error::new(Status::DataCorrupt, cause.to_string()))
    }
}

impl<C> Encode<C> for Raw {
    fn encode<W: Write>(
        &self,
        encoder: &mut Encoder<W>,
        _: &mut C,
    ) -> std::result::Result<(), minicbor::encode::Error<W::Error>> {
        encoder.writer_mut().write_all(&self.0).map_err(minicbor::encode::Error::write)
    }
}

impl<C> Decode<'_, C> for Raw {
    fn decode(
        decoder: &mut Decoder<'_>,
        _: &mut C,
    ) -> std::result::Result<Raw, minicbor::decode::Error> {
        let start = decoder.position();
        decoder.skip()?;
        Ok(Raw(decoder.input()[start..decoder.position()].to_vec()))
    }
}
