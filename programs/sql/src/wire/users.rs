//! The user file, which has one `name:class:SCRAM-SHA-256$...` entry per line.
//!
//! The *class* is the user's privilege level: viewer, operator or owner. The last field is the
//! password hash, which SCRAM calls the *verifier*.

use std::collections::BTreeMap;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use pgwire::api::auth::sasl::scram::{SCRAM_ITERATIONS, ScramSecret, gen_salted_password};
use ring::{digest, hmac};
use tenure::base::permissions::Protection;
use tenure::base::user_file::UserFile;
use tenure::statements::UserClass;

/// Default salt length.
const SALT_BYTES: usize = 16;

/// A password hash in the format of `pg_authid`: `SCRAM-SHA-256$4096:SALT$STORED_KEY:SERVER_KEY`.
pub struct Verifier {
    iterations: usize,
    salt: Vec<u8>,
    stored_key: Vec<u8>,
    server_key: Vec<u8>,
}

impl Verifier {
    /// Hashes a password (RFC 5802, section 3).
    pub fn new(password: &str, salt: &[u8]) -> Verifier {
        let salted = gen_salted_password(password, salt, SCRAM_ITERATIONS);
        let stored_key = digest::digest(&digest::SHA256, &sign(&salted, b"Client Key"));
        let (stored_key, server_key) = (stored_key.as_ref().to_vec(), sign(&salted, b"Server Key"));
        Verifier { iterations: SCRAM_ITERATIONS, salt: salt.to_vec(), stored_key, server_key }
    }

    fn parse(text: &str) -> Option<Verifier> {
        let parts: Vec<&str> = text.strip_prefix("SCRAM-SHA-256$")?.split([':', '$']).collect();
        let [iterations, salt, stored_key, server_key] = parts[..] else { return None };
        let key = |text| BASE64.decode(text).ok().filter(|k| k.len() == digest::SHA256_OUTPUT_LEN);
        Some(Verifier {
            iterations: iterations.parse().ok().filter(|iterations| *iterations > 0)?,
            salt: BASE64.decode(salt).ok()?,
            stored_key: key(stored_key)?,
            server_key: key(server_key)?,
        })
    }
}

impl std::fmt::Display for Verifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [salt, stored, server] =
            [&self.salt, &self.stored_key, &self.server_key].map(|bytes| BASE64.encode(bytes));
        write!(f, "SCRAM-SHA-256${}:{salt}${stored}:{server}", self.iterations)
    }
}

impl From<Verifier> for ScramSecret {
    fn from(Verifier { iterations, salt, stored_key, server_key }: Verifier) -> ScramSecret {
        ScramSecret::Verifier { salt, iterations, stored_key, server_key }
    }
}

fn sign(key: &[u8], text: &[u8]) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text).as_ref().to_vec()
}

/// The user file, which is reread at each login.
#[derive(Debug)]
pub struct Users {
    path: PathBuf,
}

impl Users {
    /// Validates the file and remembers its path.
    ///
    /// # Errors
    /// Fails if the file is unreadable, malformed, larger than 1 MiB or accessible to other
    /// operating system users.
    pub fn open(path: PathBuf) -> Result<Users, String> {
        let users = Users { path };
        users.read().map(|_| users)
    }

    /// Returns the class and verifier of a user. An unknown user gets no class and a mock verifier,
    /// so that the SCRAM exchange does not reveal which users exist.
    ///
    /// # Errors
    /// The same as [`Users::open`].
    pub fn find(&self, name: &str) -> Result<(Option<UserClass>, Verifier), String> {
        let mut users = self.read()?;
        if let Some((class, verifier)) = users.remove(name) {
            return Ok((Some(class), verifier));
        }
        // A real user's salt is the same at every login, so the mock salt must be too. Derive the
        // mock salt from the name and from the verifier of the alphabetically first user. Changes
        // to the entries of later users then do not affect the mock salt.
        let template = users.into_values().next().map(|(_, verifier)| verifier);
        let secret = template.as_ref().map_or(&[][..], |template| &template.server_key);
        let mut salt = sign(secret, name.as_bytes());
        salt.truncate(template.as_ref().map_or(SALT_BYTES, |template| template.salt.len()));
        let key = sign(secret, &salt);
        let iterations = template.map_or(SCRAM_ITERATIONS, |template| template.iterations);
        Ok((None, Verifier { iterations, salt, stored_key: key.clone(), server_key: key }))
    }

    fn read(&self) -> Result<BTreeMap<String, (UserClass, Verifier)>, String> {
        let path = self.path.display();
        let text = UserFile::open(&self.path, Protection::Secret)
            .and_then(|file| file.text())
            .map_err(|error| error.message().to_owned())?;
        let mut users = BTreeMap::new();
        for (number, line) in (1..).zip(text.lines()) {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let user = parse(line).ok_or_else(|| {
                let form = "NAME:CLASS:SCRAM-SHA-256$..., as printed by `tenure-sql add-user`";
                format!("{path}, line {number}: expected {form}")
            })?;
            if users.insert(user.0.to_owned(), (user.1, user.2)).is_some() {
                return Err(format!("{path}, line {number}: duplicate user {:?}", user.0));
            }
        }
        Ok(users)
    }
}

fn parse(line: &str) -> Option<(&str, UserClass, Verifier)> {
    let (name, rest) = line.split_once(':')?;
    let (class, verifier) = rest.split_once(':')?;
    let class = UserClass::ALL.iter().copied().find(|known| known.as_str() == class)?;
    Some((name, class, Verifier::parse(verifier)?))
}
