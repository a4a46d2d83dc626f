//! [`Users`]: a file with a user in each line, `name:class:SCRAM-SHA-256$...`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use tenure::admin::UserClass;

use super::scram::{ITERATIONS, Verifier, sign};

/// Longest file, bytes.
const FILE_MAX: u64 = 1 << 20;
/// Length of the salt of a verifier, bytes.
pub const SALT: usize = 16;

/// The file of users. It is read again for each login.
#[derive(Debug)]
pub struct Users {
    path: PathBuf,
}

impl Users {
    /// Names the file.
    ///
    /// # Errors
    /// The text says what is wrong with the file.
    pub fn open(path: PathBuf) -> Result<Users, String> {
        let users = Users { path };
        users.read().map(|_| users)
    }

    /// Returns the class and the verifier of a user. A user who does not exist has no class, and a
    /// verifier that looks like the others, so that the exchange does not tell who exists.
    ///
    /// # Errors
    /// As [`Users::open`].
    pub fn find(&self, name: &str) -> Result<(Option<UserClass>, Verifier), String> {
        let mut users = self.read()?;
        if let Some((class, verifier)) = users.remove(name) {
            return Ok((Some(class), verifier));
        }
        // Equal at each login, as long as the first user keeps the password.
        let any = users.into_values().next().map(|(_, verifier)| verifier);
        let secret = any.as_ref().map_or(&[][..], |any| &any.server_key);
        let mut salt = sign(secret, name.as_bytes());
        salt.truncate(any.as_ref().map_or(SALT, |any| any.salt.len()));
        let key = sign(secret, &salt);
        let iterations = any.map_or(ITERATIONS, |any| any.iterations);
        Ok((None, Verifier { iterations, salt, stored_key: key.clone(), server_key: key }))
    }

    fn read(&self) -> Result<BTreeMap<String, (UserClass, Verifier)>, String> {
        let path = self.path.display();
        let failed = |error: std::io::Error| format!("{path}: {error}");
        let file = File::open(&self.path).map_err(failed)?;
        if file.metadata().map_err(failed)?.permissions().mode() & 0o077 != 0 {
            return Err(format!("{path}: others than its owner may use it: chmod 600"));
        }
        let mut text = String::new();
        file.take(FILE_MAX).read_to_string(&mut text).map_err(failed)?;
        let mut users = BTreeMap::new();
        for (number, line) in (1..).zip(text.lines()) {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let user = parse(line).ok_or_else(|| {
                let form = "NAME:CLASS:SCRAM-SHA-256$..., as `tenure-sql --add-user` prints it";
                format!("{path}, line {number}: expected {form}")
            })?;
            if users.insert(user.0.to_owned(), (user.1, user.2)).is_some() {
                return Err(format!("{path}, line {number}: a second user {:?}", user.0));
            }
        }
        Ok(users)
    }
}

fn parse(line: &str) -> Option<(&str, UserClass, Verifier)> {
    let (name, rest) = line.split_once(':')?;
    let (class, verifier) = rest.split_once(':')?;
    Some((name, class_named(class)?, Verifier::parse(verifier)?))
}

/// Returns the class with this name.
pub fn class_named(name: &str) -> Option<UserClass> {
    UserClass::ALL.iter().copied().find(|class| class.as_str() == name)
}
