//! Authentication with an etcd user and password.
//!
//! etcd exchanges a password for an auth token, which accompanies every request. The token stops
//! working when it expires, when a member restarts or when permissions change. etcd rejects such a
//! request without executing it, so the client authenticates again and repeats the request.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

use super::client::CONNECT_TIMEOUT;
use super::rpc::{self, AuthenticateRequest, UnaryRequest, WatchStreamResponse};
use crate::base::permissions::Protection;
use crate::base::sync::lock;
use crate::base::user_file::UserFile;
use crate::base::{self, Config, Error, task};

/// How long a request waits for another request's authentication before it starts its own. A
/// password check is expensive for etcd, but the other request may have gone to a failed member.
const TURN_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone, PartialEq)]
enum AuthToken {
    /// The cluster has authentication disabled.
    NotNeeded,
    Issued(AsciiMetadataValue),
}

impl AuthToken {
    fn attach<M>(&self, message: M) -> Request<M> {
        let mut request = Request::new(message);
        if let AuthToken::Issued(token) = self {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    /// etcd's versions differ in the status codes of these errors, but not in their messages.
    fn is_outdated(&self, status: &Status) -> bool {
        let causes = ["invalid auth token", "user name is empty", "revision of auth store is old"];
        causes.iter().any(|cause| status.message().ends_with(cause))
            || status.message() == "auth: revision in header is old"
            // Without a token, etcd takes the user from the client certificate.
            || *self == AuthToken::NotNeeded && status.code() == Code::PermissionDenied
    }
}

/// An etcd user, and the auth token that its connections share.
pub(super) struct Login {
    user: String,
    password_file: PathBuf,
    token: Mutex<Option<AuthToken>>,
    turn: tokio::sync::Mutex<()>,
}

impl Login {
    /// Parses `etcd_user` and `etcd_password_file`, and checks that the file is usable.
    pub(super) fn configured(config: &Config) -> base::Result<Option<Arc<Login>>> {
        let login = match (config.get("etcd_user")?, config.get("etcd_password_file")?) {
            ("", "") => return Ok(None),
            (_, "") => return Err(Error::invalid("etcd_user", "requires etcd_password_file")),
            ("", _) => return Err(Error::invalid("etcd_password_file", "requires etcd_user")),
            (user, path) => Login {
                user: user.to_owned(),
                password_file: path.into(),
                token: Mutex::default(),
                turn: tokio::sync::Mutex::default(),
            },
        };
        login.read_password()?;
        Ok(Some(Arc::new(login)))
    }

    fn read_password(&self) -> base::Result<String> {
        let secret = UserFile::open(&self.password_file, Protection::Secret)?.secret();
        // UTF-16 has NUL bytes.
        let is_password = |text: &String| !text.is_empty() && !text.contains('\0');
        let password = String::from_utf8(secret).ok().filter(is_password);
        password
            .ok_or_else(|| Error::invalid("etcd_password_file", "must contain a password in UTF-8"))
    }

    async fn authenticate(self: Arc<Login>, channel: Channel) -> Result<AuthToken, Status> {
        let _turn = timeout(TURN_TIMEOUT, self.turn.lock()).await;
        if let Some(token) = lock(&self.token).clone() {
            return Ok(token);
        }
        let login = Arc::clone(&self);
        let password = spawn_blocking(move || login.read_password())
            .await
            .map_err(|error| Status::from_error(error.into()))?
            .map_err(|error| Status::unauthenticated(error.message()))?;
        let request = AuthenticateRequest { name: self.user.clone(), password };
        let token = match rpc::unary(channel, request).await {
            Ok(response) => {
                let mut token = AsciiMetadataValue::try_from(response.token)
                    .map_err(|_| Status::unauthenticated("the auth token is malformed"))?;
                token.set_sensitive(true);
                AuthToken::Issued(token)
            }
            Err(status) if status.code() == Code::FailedPrecondition => AuthToken::NotNeeded,
            Err(status) if status.code() == Code::InvalidArgument => {
                let remedy = "check etcd_user and etcd_password_file";
                return Err(Status::unauthenticated(format!("{}; {remedy}", status.message())));
            }
            Err(status) => return Err(status),
        };
        *lock(&self.token) = Some(token.clone());
        Ok(token)
    }
}

/// A connection to one member, which authenticates its requests if there is a login.
#[derive(Clone)]
pub(super) struct MemberChannel {
    pub(super) channel: Channel,
    pub(super) login: Option<Arc<Login>>,
}

impl MemberChannel {
    pub(super) async fn send<R: UnaryRequest>(&self, request: R) -> Result<R::Response, Status> {
        let Some(login) = &self.login else {
            return rpc::unary(self.channel.clone(), request).await;
        };
        let token = self.token().await?;
        match rpc::send(self.channel.clone(), token.attach(request.clone())).await {
            Err(status) if token.is_outdated(&status) => {
                lock(&login.token).take_if(|current| *current == token);
                rpc::send(self.channel.clone(), self.token().await?.attach(request)).await
            }
            result => result,
        }
    }

    /// Watches `key` for deletions from `start_revision` on. Dropping the stream cancels the watch.
    pub(super) async fn watch_deletions(
        &self,
        key: Vec<u8>,
        start_revision: i64,
    ) -> Result<Streaming<WatchStreamResponse>, Status> {
        let request = rpc::WatchStreamRequest::deletions(key, start_revision);
        rpc::watch(self.channel.clone(), self.token().await?.attach(request)).await
    }

    /// Makes the next request authenticate again.
    pub(super) fn forget_token(&self) {
        if let Some(login) = &self.login {
            *lock(&login.token) = None;
        }
    }

    async fn token(&self) -> Result<AuthToken, Status> {
        let Some(login) = &self.login else { return Ok(AuthToken::NotNeeded) };
        if let Some(token) = lock(&login.token).clone() {
            return Ok(token);
        }
        // The task outlives a caller whose timeout is shorter than etcd's password check.
        let work = Arc::clone(login).authenticate(self.channel.clone());
        match task::spawn(timeout(CONNECT_TIMEOUT, work)).await {
            Ok(Ok(result)) => result,
            _ => Err(Status::deadline_exceeded("no response to the authentication request")),
        }
    }
}
