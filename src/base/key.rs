//! Lock names.

use std::fmt;
use std::hash::{Hash, Hasher};

use bincode::de::read::Reader;
use bincode::de::{BorrowDecoder, Decoder};
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{BorrowDecode, Decode, Encode};

use super::error::{Error, Result};

/// Maximum length of a lock name, in bytes.
pub const KEY_MAX: usize = 1024;
/// Name prefix reserved for the library's internal locks. Hosts cannot acquire these locks.
pub const RESERVED: &[u8; 7] = b"tenure/";
/// Maximum length of a name stored inline, in bytes.
const INLINE: usize = 22;

/// A lock name: 1 to [`KEY_MAX`] arbitrary bytes. Names of up to 22 bytes are stored inline,
/// without allocating.
#[derive(Clone, PartialEq, Eq)]
pub struct Key(Repr);

#[derive(Clone)]
enum Repr {
    Inline { len: u8, bytes: [u8; INLINE] },
    Heap(Box<[u8]>),
}

impl PartialEq for Repr {
    fn eq(&self, other: &Repr) -> bool {
        self.bytes() == other.bytes()
    }
}

impl Eq for Repr {}

impl Repr {
    #[inline]
    fn bytes(&self) -> &[u8] {
        match self {
            Repr::Inline { len, bytes } => &bytes[..usize::from(*len).min(INLINE)],
            Repr::Heap(bytes) => bytes,
        }
    }
}

impl Key {
    /// Validates `name` and creates a key.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] if the name is empty or longer than [`KEY_MAX`].
    pub fn new(name: &[u8]) -> Result<Key> {
        KeyRef::new(name).map(KeyRef::to_key)
    }

    /// Like [`Key::new`], for a lock requested by the host.
    ///
    /// # Errors
    /// Same as [`Key::new`]; [`crate::base::Status::InvalidArgument`] if the name starts with
    /// [`RESERVED`].
    pub fn for_host(name: &[u8]) -> Result<Key> {
        KeyRef::for_host(name).map(KeyRef::to_key)
    }

    /// Borrows the key.
    #[inline]
    pub fn borrowed(&self) -> KeyRef<'_> {
        KeyRef(self.as_bytes())
    }

    /// Returns whether the name starts with [`RESERVED`].
    pub fn is_reserved(&self) -> bool {
        is_reserved(self.as_bytes())
    }

    /// Returns whether an operator's listing of the locks with `prefix` omits this lock. The
    /// library's own locks are listed only for a prefix that starts with [`RESERVED`].
    pub fn is_hidden(&self, prefix: &[u8]) -> bool {
        self.is_reserved() && !is_reserved(prefix)
    }

    /// Returns the error for a host's attempt to acquire a reserved lock.
    #[cold]
    pub fn reserved(name: &[u8]) -> Error {
        let name = super::escape::escape(name.get(..64).unwrap_or(name));
        Error::invalid("key", format_args!("{name} starts with the reserved prefix tenure/"))
    }

    /// Validates `name` without creating a key.
    ///
    /// # Errors
    /// Same as [`Key::new`].
    #[inline]
    pub fn check(name: &[u8]) -> Result<()> {
        Key::check_length(name.len())
    }

    #[inline]
    fn check_length(len: usize) -> Result<()> {
        if len == 0 || len > KEY_MAX { Err(Key::length_error(len)) } else { Ok(()) }
    }

    #[cold]
    fn length_error(len: usize) -> Error {
        Error::invalid("key", format_args!("length {len} is not in the range 1 to {KEY_MAX} bytes"))
    }

    /// Unpacks a key from the result of [`KeyRef::words`].
    pub fn from_words(words: [u64; 3]) -> Key {
        let mut bytes = [0; INLINE];
        for (byte, at) in bytes.iter_mut().zip(0..) {
            *byte = (words[at / 8] >> (at % 8 * 8)) as u8;
        }
        Key(Repr::Inline { len: ((words[2] >> 56) as u8).min(INLINE as u8), bytes })
    }

    /// Returns the name as bytes.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        super::work::count();
        self.0.bytes()
    }
}

/// A validated, borrowed lock name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRef<'k>(&'k [u8]);

impl<'k> From<&'k Key> for KeyRef<'k> {
    fn from(key: &'k Key) -> KeyRef<'k> {
        key.borrowed()
    }
}

impl<'k> KeyRef<'k> {
    /// Validates `name`.
    ///
    /// # Errors
    /// Same as [`Key::new`].
    #[inline]
    pub fn new(name: &'k [u8]) -> Result<KeyRef<'k>> {
        Key::check(name)?;
        Ok(KeyRef(name))
    }

    /// Validates the name of a lock requested by the host.
    ///
    /// # Errors
    /// Same as [`Key::for_host`].
    #[inline]
    pub fn for_host(name: &'k [u8]) -> Result<KeyRef<'k>> {
        if is_reserved(name) {
            return Err(Key::reserved(name));
        }
        KeyRef::new(name)
    }

    /// Copies the name into an owned key.
    pub fn to_key(self) -> Key {
        Key(if self.0.len() <= INLINE {
            let mut bytes = [0; INLINE];
            bytes[..self.0.len()].copy_from_slice(self.0);
            Repr::Inline { len: self.0.len() as u8, bytes }
        } else {
            Repr::Heap(self.0.into())
        })
    }

    /// Returns whether the name starts with [`RESERVED`].
    pub fn is_reserved(self) -> bool {
        is_reserved(self.0)
    }

    /// Returns the name as bytes.
    #[inline]
    pub fn as_bytes(self) -> &'k [u8] {
        self.0
    }

    /// Packs a name of up to 22 bytes into three `u64`s, or returns `None` for a longer name. The
    /// result includes the name's length, so it is unique per name and never all zero.
    #[inline(always)]
    pub fn words(self) -> Option<[u64; 3]> {
        let name = self.0;
        if name.len() > INLINE {
            return None;
        }
        let len = (name.len() as u64) << 56;
        Some(match name.split_first_chunk() {
            None => [word(name), 0, len],
            Some((low, rest)) => match rest.split_first_chunk() {
                None => [u64::from_le_bytes(*low), word(rest), len],
                Some((middle, rest)) => {
                    [u64::from_le_bytes(*low), u64::from_le_bytes(*middle), word(rest) | len]
                }
            },
        })
    }
}

/// Packs fewer than 8 bytes into a little-endian `u64`. Uses two or three overlapping fixed-size
/// loads, because a variable-length copy would call `memcpy`.
#[inline]
fn word(bytes: &[u8]) -> u64 {
    let len = bytes.len();
    if let (Some(first), Some(last)) = (bytes.first_chunk(), bytes.last_chunk()) {
        let shift = (len - size_of::<u32>()) * 8;
        return u64::from(u32::from_le_bytes(*first))
            | u64::from(u32::from_le_bytes(*last)) << shift;
    }
    let at = |i: usize| u64::from(bytes[i]) << (i * 8);
    if len == 0 { 0 } else { at(0) | at(len / 2) | at(len - 1) }
}

/// Returns whether `name` starts with `RESERVED`. Compares fixed-size arrays to avoid a call to
/// `memcmp`.
#[inline]
fn is_reserved(name: &[u8]) -> bool {
    name.first_chunk() == Some(RESERVED)
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl std::borrow::Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Key) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Key) -> std::cmp::Ordering {
        self.as_bytes().cmp(other.as_bytes())
    }
}

/// Formats the whole name in the text form of [`super::escape::escape`].
impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&super::escape::escape(self.as_bytes()))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{self}\"")
    }
}

impl Encode for Key {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> std::result::Result<(), EncodeError> {
        self.as_bytes().encode(encoder)
    }
}

impl<C> Decode<C> for Key {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> std::result::Result<Key, DecodeError> {
        // The encoding is that of a byte slice. Read short names directly into the inline buffer,
        // because a temporary `Vec` would dominate the decoding time.
        let len = usize::try_from(u64::decode(decoder)?).unwrap_or(usize::MAX);
        decoder.claim_container_read::<u8>(len)?;
        Key::check_length(len).map_err(|e| DecodeError::OtherString(e.message().to_owned()))?;
        Ok(Key(if len <= INLINE {
            let mut bytes = [0; INLINE];
            decoder.reader().read(&mut bytes[..len])?;
            Repr::Inline { len: len as u8, bytes }
        } else {
            let mut bytes = vec![0; len].into_boxed_slice();
            decoder.reader().read(&mut bytes)?;
            Repr::Heap(bytes)
        }))
    }
}

impl<C> minicbor::Encode<C> for Key {
    fn encode<W: minicbor::encode::Write>(
        &self,
        encoder: &mut minicbor::Encoder<W>,
        _: &mut C,
    ) -> std::result::Result<(), minicbor::encode::Error<W::Error>> {
        encoder.bytes(self.as_bytes())?.ok()
    }
}

impl<C> minicbor::Decode<'_, C> for Key {
    fn decode(
        decoder: &mut minicbor::Decoder<'_>,
        _: &mut C,
    ) -> std::result::Result<Key, minicbor::decode::Error> {
        Key::new(decoder.bytes()?).map_err(minicbor::decode::Error::message)
    }
}

impl<'de, C> BorrowDecode<'de, C> for Key {
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(
        decoder: &mut D,
    ) -> std::result::Result<Key, DecodeError> {
        Key::decode(decoder)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Decoding allocation limit for these tests, in bytes.
    const LIMIT: usize = 2 * KEY_MAX;

    fn decoded<T: Decode<()>>(bytes: &[u8]) -> std::result::Result<(T, usize), DecodeError> {
        bincode::decode_from_slice(bytes, bincode::config::standard().with_limit::<LIMIT>())
    }

    fn encoded(value: impl Encode) -> Vec<u8> {
        bincode::encode_to_vec(value, bincode::config::standard()).unwrap()
    }

    #[test]
    fn encoding_matches_byte_slice() {
        for len in [1, INLINE, INLINE + 1, 250, 251, KEY_MAX] {
            let name = vec![b'x'; len];
            let bytes = encoded(Key::new(&name).unwrap());
            assert_eq!(bytes, encoded(&name));
            assert_eq!(decoded::<Key>(&bytes).unwrap(), (Key::new(&name).unwrap(), bytes.len()));
            assert!(decoded::<Key>(&bytes[..bytes.len() - 1]).is_err());
        }
    }

    #[test]
    fn invalid_length_is_rejected_before_reading() {
        for len in [0, KEY_MAX as u64 + 1] {
            let error = decoded::<Key>(&encoded(len)).unwrap_err().to_string();
            assert!(
                error.contains(&format!("key: length {len} is not in the range 1 to 1024")),
                "{error}"
            );
        }
        for len in [LIMIT as u64 + 1, u64::MAX] {
            assert!(matches!(decoded::<Key>(&encoded(len)), Err(DecodeError::LimitExceeded)));
        }
    }

    #[test]
    fn keys_count_towards_the_decode_limit() {
        let all = |n: usize| encoded(vec![Key::new(&[b'x'; KEY_MAX / 2]).unwrap(); n]);
        assert!(decoded::<Vec<Key>>(&all(2)).is_ok());
        assert!(matches!(decoded::<Vec<Key>>(&all(4)), Err(DecodeError::LimitExceeded)));
    }

    proptest! {
        #[test]
        fn decoding_matches_byte_vector(bytes: Vec<u8>) {
            let name = decoded::<Vec<u8>>(&bytes).ok();
            let key = name.and_then(|(name, read)| Some((Key::new(&name).ok()?, read)));
            prop_assert_eq!(decoded::<Key>(&bytes).ok(), key);
        }
    }

    #[test]
    fn inline_and_heap_keys_behave_alike() {
        for len in [1, INLINE, INLINE + 1, KEY_MAX] {
            let name = vec![b'x'; len];
            assert_eq!(Key::new(&name).unwrap().as_bytes(), name);
        }
        assert!(Key::new(b"").is_err());
        assert!(Key::new(&vec![0; KEY_MAX + 1]).is_err());
        assert_eq!(size_of::<Key>(), 24);
    }

    #[test]
    fn packed_words_round_trip() {
        let names: [&[u8]; 6] =
            [b"a", b"a\0", b"\0", b"0123456789abcdef", b"0123456789abcdef0", &[0xff; INLINE]];
        for (i, name) in names.iter().enumerate() {
            let words = KeyRef(name).words().unwrap();
            assert_eq!(Key::from_words(words).as_bytes(), *name);
            assert!(names[..i].iter().all(|other| KeyRef(other).words() != Some(words)));
        }
        let bytes: Vec<u8> = (0xe0..).take(INLINE).collect();
        for name in (1..=INLINE).map(|len| &bytes[..len]) {
            assert_eq!(Key::from_words(KeyRef(name).words().unwrap()).as_bytes(), name);
        }
        assert_eq!(KeyRef(&[1; INLINE + 1]).words(), None);
    }

    #[test]
    fn display_escapes_non_printable_bytes() {
        assert_eq!(Key::new(b"a\r\n\x1b[31m\xff").unwrap().to_string(), "a\\r\\n\\x1b[31m\\xff");
    }

    #[test]
    fn display_shows_the_whole_name() {
        let name = "é".repeat(KEY_MAX / 2);
        assert_eq!(Key::new(name.as_bytes()).unwrap().to_string(), name);
    }
}
