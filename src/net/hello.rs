//! Handshake messages: the hello with which each side identifies itself, and the typed rejection.
//!
//! Decoders of both messages ignore unknown trailing fields. A release may append fields, but the
//! longer message must remain acceptable to every release from 0.1.0 on.

use std::fmt;

use crate::base::codec::{self, AppendedFlag, Decode, Encode, EnvelopeKind};
use crate::base::text::truncated;
use crate::base::{Error, FeatureLevel, NodeId, Result, Status};

use super::frame::HELLO_MAX;

/// The newest wire protocol version that this library supports. Equal to the library's
/// [`FeatureLevel`], the number that identifies the features of a release.
pub const PROTOCOL: u16 = FeatureLevel::CURRENT.0;
/// The oldest wire protocol version that this library supports.
pub const PROTOCOL_MIN: u16 = 1;
/// Maximum length of a cluster name or client name, in bytes.
pub const NAME_MAX: usize = 255;

/// The identity of a connection endpoint.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum Party {
    /// A cluster member or a node that is joining the cluster, identified by its node ID.
    Node(String),
    /// A client of the cluster, identified by its client name.
    Client(String),
}

impl Party {
    /// Returns the identity of the node `id`.
    pub fn node(id: &NodeId) -> Party {
        Party::Node(id.as_str().to_owned())
    }
}

impl fmt::Display for Party {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Party::Node(id) => write!(f, "node {}", sanitized(id)),
            Party::Client(name) => write!(f, "client {}", sanitized(name)),
        }
    }
}

/// Sanitizes a peer-supplied name for use in messages: truncates it to 64 characters and escapes
/// special characters.
pub(super) fn sanitized(name: &str) -> String {
    name.chars().take(64).flat_map(char::escape_default).collect()
}

/// The role in which a process connects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum PartyRole {
    /// A voter or learner of the cluster.
    Member,
    /// A node that is requesting to join the cluster.
    Joiner,
    /// A client, which uses the cluster without being a member.
    Client,
}

/// Traffic class. Each class uses a separate connection, which avoids head-of-line blocking of
/// small messages by large ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum ConnectionClass {
    /// Heartbeats, votes, renewals, membership.
    Control,
    /// Log appends.
    Bulk,
    /// Snapshots.
    Snapshot,
    /// Client operations, including those forwarded by a member.
    Client,
    /// Direct requests between database servers. See [`super::Net::for_servers`].
    Server,
}

impl ConnectionClass {
    /// All classes.
    pub const ALL: [ConnectionClass; 5] = [
        ConnectionClass::Control,
        ConnectionClass::Bulk,
        ConnectionClass::Snapshot,
        ConnectionClass::Client,
        ConnectionClass::Server,
    ];

    /// Returns the maximum payload size of a request, response or event, in bytes. The handler or
    /// the caller may set a lower limit.
    pub const fn payload_cap(self) -> usize {
        match self {
            ConnectionClass::Control => 256 << 10,
            ConnectionClass::Bulk => 8 << 20,
            ConnectionClass::Snapshot => (1 << 20) + 64,
            ConnectionClass::Client | ConnectionClass::Server => 1 << 20,
        }
    }
}

/// The handshake message with which each side of a connection identifies itself.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Hello {
    /// The newest protocol version that the sender supports. See [`Hello::level`].
    pub protocol: u16,
    /// The oldest protocol version that the sender supports.
    pub protocol_min: u16,
    /// Cluster name.
    pub cluster: String,
    /// Cluster incarnation: a random ID, generated at bootstrap, that distinguishes clusters with
    /// the same name. 0 if the sender does not know it yet.
    pub incarnation: u128,
    /// The sender's identity.
    pub party: Party,
    /// The sender's role.
    pub role: PartyRole,
    /// ID of the sender's data directory. 0 for clients and in-memory nodes.
    pub disk_id: u128,
    /// Random ID generated when the sender's process instance started.
    pub instance_id: u128,
    /// Traffic class of the connection.
    pub class: ConnectionClass,
    /// The node that the dialler expects to reach, or `None` for any node.
    pub to: Option<String>,
    /// The address on which the sender accepts only clients, or empty if the sender has no such
    /// address. A client sends its host and process ID instead, for listings.
    pub address: String,
    /// Whether the sender is a member that has an `acl_file`.
    pub has_acl_file: AppendedFlag,
}

impl Hello {
    /// Encodes the frame.
    ///
    /// # Errors
    /// [`Status::Limit`] when a name is too long.
    pub fn encode(&self, kind: EnvelopeKind) -> Result<Vec<u8>> {
        let bytes = codec::encode(kind, self)?;
        if bytes.len() > HELLO_MAX {
            return Err(Error::new(
                Status::Limit,
                format!(
                    "cannot send a handshake of {} bytes: the limit is {HELLO_MAX}",
                    bytes.len()
                ),
            ));
        }
        Ok(bytes)
    }

    /// Decodes the frame and validates the names in it.
    ///
    /// # Errors
    /// A [`ConnectionRejection`] with [`ConnectionRejectionReason::Malformed`].
    pub fn decode(
        kind: EnvelopeKind,
        bytes: &[u8],
    ) -> std::result::Result<Hello, ConnectionRejection> {
        let malformed =
            |what: String| ConnectionRejection::new(ConnectionRejectionReason::Malformed, what);
        let hello: Hello = codec::decode_extensible(kind, bytes, HELLO_MAX)
            .map_err(|e| malformed(e.message().to_owned()))?;
        let name = match &hello.party {
            Party::Node(id) => {
                NodeId::new(id).map_err(|e| malformed(e.message().to_owned()))?;
                id
            }
            Party::Client(name) => name,
        };
        for (what, name) in [("cluster ID", &hello.cluster), ("name", name)] {
            if name.is_empty() || name.len() > NAME_MAX || name.chars().any(char::is_control) {
                return Err(malformed(format!(
                    "invalid {what} of {} bytes: it must have 1 to {NAME_MAX} bytes and no \
                     control characters",
                    name.len()
                )));
            }
        }
        if matches!(hello.party, Party::Client(_)) != (hello.role == PartyRole::Client) {
            return Err(malformed(format!(
                "{} cannot have the role {:?}",
                hello.party, hello.role
            )));
        }
        Ok(hello)
    }

    /// Returns the feature level of the sender.
    pub fn level(&self) -> FeatureLevel {
        FeatureLevel(self.protocol)
    }

    /// Checks that the protocol versions, cluster name and cluster incarnation in `other` are
    /// compatible with this hello. An unknown incarnation (0) matches any incarnation.
    ///
    /// # Errors
    /// A [`ConnectionRejection`] that reports both conflicting values.
    pub fn check_compatible(&self, other: &Hello) -> std::result::Result<(), ConnectionRejection> {
        if other.protocol < self.protocol_min || other.protocol_min > self.protocol {
            return Err(ConnectionRejection::new(
                ConnectionRejectionReason::Version,
                format!(
                    "{} supports protocol versions {} to {}, but {} supports {} to {}",
                    other.party,
                    other.protocol_min,
                    other.protocol,
                    self.party,
                    self.protocol_min,
                    self.protocol
                ),
            ));
        }
        if other.cluster != self.cluster {
            return Err(ConnectionRejection::new(
                ConnectionRejectionReason::Cluster,
                format!(
                    "{} belongs to cluster {}, but {} belongs to cluster {}",
                    other.party,
                    sanitized(&other.cluster),
                    self.party,
                    sanitized(&self.cluster)
                ),
            ));
        }
        if other.incarnation != 0 && self.incarnation != 0 && other.incarnation != self.incarnation
        {
            return Err(ConnectionRejection::new(
                ConnectionRejectionReason::Incarnation,
                format!(
                    "{} belongs to another incarnation of cluster {}: {:032x}, expected {:032x}",
                    other.party,
                    sanitized(&self.cluster),
                    other.incarnation,
                    self.incarnation
                ),
            ));
        }
        Ok(())
    }
}

/// Why a connection was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum ConnectionRejectionReason {
    /// The frame is not a valid hello.
    Malformed,
    /// No common protocol version.
    Version,
    /// The cluster names differ.
    Cluster,
    /// The cluster names match, but the cluster incarnations differ.
    Incarnation,
    /// The certificate is missing, invalid or revoked, or does not match the cluster or the hello.
    Certificate,
    /// The address belongs to a different node than the dialler expected.
    WrongNode,
    /// The node is not a cluster member.
    UnknownNode,
    /// The node was removed from the cluster.
    Removed,
    /// The node's data directory has been replaced.
    DiskChanged,
    /// Two processes are using the same node ID.
    DuplicateNode,
    /// The peer may not use this address or traffic class. For example, a client requested a class
    /// that is reserved for nodes.
    NotAllowed,
    /// The acceptor is low on connections, file descriptors or memory. A retry may succeed.
    Busy,
    /// Shared-secret authentication failed, or only one side has a secret.
    Secret,
}

/// A handshake rejection. Its message reports the conflicting values.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ConnectionRejection {
    /// Machine-readable reason.
    pub reason: ConnectionRejectionReason,
    /// Human-readable explanation, in one sentence.
    pub message: String,
}

impl ConnectionRejection {
    /// Creates a rejection. The message is truncated to 1024 bytes so that it fits in a frame.
    pub fn new(
        reason: ConnectionRejectionReason,
        message: impl Into<String>,
    ) -> ConnectionRejection {
        let mut message = message.into();
        message.truncate(truncated(&message, 1024).len());
        ConnectionRejection { reason, message }
    }

    /// Encodes the frame.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(EnvelopeKind::NetRejection, self).unwrap_or_default()
    }

    /// Decodes the frame. An undecodable frame yields a [`ConnectionRejectionReason::Malformed`]
    /// rejection.
    pub fn decode(bytes: &[u8]) -> ConnectionRejection {
        let read: Result<ConnectionRejection> =
            codec::decode_extensible(EnvelopeKind::NetRejection, bytes, HELLO_MAX);
        match read {
            Ok(rejection) => ConnectionRejection::new(
                rejection.reason,
                rejection.message.chars().filter(|c| !c.is_control()).collect::<String>(),
            ),
            Err(error) => ConnectionRejection::new(
                ConnectionRejectionReason::Malformed,
                error.message().to_owned(),
            ),
        }
    }

    /// Converts the rejection to an error for the call that needed the connection:
    /// [`Status::Unavailable`] for [`ConnectionRejectionReason::Busy`], otherwise
    /// [`Status::Refused`].
    pub fn error(&self) -> Error {
        let status = if self.reason == ConnectionRejectionReason::Busy {
            Status::Unavailable
        } else {
            Status::Refused
        };
        Error::new(status, self.message.clone())
    }
}

impl fmt::Display for ConnectionRejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.reason, self.message)
    }
}

/// Admission policy for both incoming and outgoing connections. It runs after the peer's protocol
/// version, cluster and certificate have been validated.
pub trait Admission: Send + Sync + 'static {
    /// Admits or rejects the sender of `hello`.
    ///
    /// # Errors
    /// The reason for rejecting the peer.
    fn admit(&self, hello: &Hello) -> std::result::Result<(), ConnectionRejection>;

    /// Returns whether the sender of `hello` is a member. All other peers are subject to the client
    /// limits.
    fn is_member(&self, hello: &Hello) -> bool {
        hello.role != PartyRole::Client
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(super) mod tests {
    use super::*;
    use proptest::prelude::*;

    pub(crate) fn hello(node: &str) -> Hello {
        Hello {
            protocol: 1,
            protocol_min: 1,
            cluster: "c".into(),
            incarnation: 0,
            party: Party::Node(node.into()),
            role: PartyRole::Member,
            disk_id: 1,
            instance_id: 2,
            class: ConnectionClass::Bulk,
            to: Some("b".into()),
            address: "x:1".into(),
            has_acl_file: AppendedFlag(true),
        }
    }

    #[test]
    fn golden_bytes() {
        let bytes = hello("a").encode(EnvelopeKind::NetHello).unwrap();
        assert_eq!(bytes[..8], [0x54, 0x4e, 1, 32, 20, 0, 0, 0]);
        assert_eq!(
            bytes[12..],
            [1, 1, 1, b'c', 0, 0, 1, b'a', 0, 1, 2, 1, 1, 1, b'b', 3, b'x', b':', b'1', 1][..]
        );
        let rejection =
            ConnectionRejection::new(ConnectionRejectionReason::DuplicateNode, "t").encode();
        assert_eq!(rejection[3..8], [34, 3, 0, 0, 0]);
        assert_eq!(rejection[12..], [9, 1, b't']);
    }

    #[test]
    fn rejection_reports_the_mismatch() {
        let me = hello("a");
        let other = |f: &dyn Fn(&mut Hello)| {
            let mut h = hello("b");
            f(&mut h);
            me.check_compatible(&h)
        };
        assert_eq!(other(&|_| ()), Ok(()));
        let rejected = other(&|h| h.cluster = "d\n".into()).unwrap_err();
        assert_eq!(rejected.reason, ConnectionRejectionReason::Cluster);
        assert_eq!(
            rejected.message,
            "node b belongs to cluster d\\n, but node a belongs to cluster c"
        );
        assert_eq!(
            other(&|h| (h.protocol_min, h.protocol) = (2, 9)).unwrap_err().reason,
            ConnectionRejectionReason::Version
        );
        assert_eq!(other(&|h| h.incarnation = 4), Ok(()), "an unknown incarnation matches any");
        let bootstrapped = Hello { incarnation: 3, ..hello("a") };
        assert_eq!(
            bootstrapped
                .check_compatible(&Hello { incarnation: 4, ..hello("b") })
                .unwrap_err()
                .reason,
            ConnectionRejectionReason::Incarnation
        );
    }

    #[test]
    fn invalid_names_are_rejected() {
        let broken = [
            Hello { party: Party::Node("a b".into()), ..hello("a") },
            Hello { party: Party::Client("c".into()), ..hello("a") },
            Hello { role: PartyRole::Client, ..hello("a") },
            Hello { cluster: String::new(), ..hello("a") },
            Hello { cluster: "x".repeat(300), ..hello("a") },
        ];
        for hello in broken {
            let bytes = hello.encode(EnvelopeKind::NetHello).unwrap();
            assert_eq!(
                Hello::decode(EnvelopeKind::NetHello, &bytes).unwrap_err().reason,
                ConnectionRejectionReason::Malformed,
                "{hello:?}"
            );
        }
        let long = Hello { cluster: "x".repeat(5000), ..hello("a") };
        assert_eq!(long.encode(EnvelopeKind::NetHello).unwrap_err().status(), Status::Limit);
    }

    #[test]
    fn hello_of_an_earlier_release_has_no_acl_file() {
        let (kind, mut shorter) = (EnvelopeKind::NetHello, Vec::new());
        let message = hello("a").encode(kind).unwrap();
        codec::seal_into(kind, &[&message[codec::HEADER..message.len() - 1]], &mut shorter)
            .unwrap();
        let expected = Hello { has_acl_file: AppendedFlag(false), ..hello("a") };
        assert_eq!(Hello::decode(kind, &shorter).unwrap(), expected);
    }

    #[test]
    fn fields_of_later_releases_are_ignored() {
        let appended = |kind, message: Vec<u8>| {
            let mut longer = Vec::new();
            codec::seal_into(kind, &[&message[codec::HEADER..], b"more"], &mut longer).unwrap();
            longer
        };
        for kind in [EnvelopeKind::NetHello, EnvelopeKind::NetWelcome] {
            let longer = appended(kind, hello("a").encode(kind).unwrap());
            assert_eq!(Hello::decode(kind, &longer).unwrap(), hello("a"));
        }
        let rejection = ConnectionRejection::new(ConnectionRejectionReason::DuplicateNode, "t");
        let longer = appended(EnvelopeKind::NetRejection, rejection.encode());
        assert_eq!(ConnectionRejection::decode(&longer), rejection);
    }

    proptest! {
        #[test]
        fn decoders_never_panic(bytes: Vec<u8>, kind: bool) {
            let mut sealed = Vec::new();
            let kind = if kind { EnvelopeKind::NetHello } else { EnvelopeKind::NetRejection };
            codec::seal_into(kind, &[&bytes], &mut sealed).unwrap();
            let _ = Hello::decode(EnvelopeKind::NetHello, &sealed);
            prop_assert!(ConnectionRejection::decode(&sealed).message.len() <= 1024);
            let _ = ConnectionRejection::decode(&bytes);
        }

        #[test]
        fn round_trip(incarnation: u128, instance_id: u128, to: Option<String>) {
            let to = to.map(|t| t.chars().take(200).collect());
            let sent = Hello { incarnation, instance_id, to, ..hello("n") };
            let bytes = sent.encode(EnvelopeKind::NetWelcome).unwrap();
            prop_assert_eq!(Hello::decode(EnvelopeKind::NetWelcome, &bytes).unwrap(), sent);
        }
    }
}
