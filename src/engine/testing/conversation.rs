//! Stateful fuzz target that sends message sequences to a running member. The fuzzer connects over
//! sockets as a client and as an unknown node. It also submits operations directly, as if a peer
//! had forwarded them. Each fuzzer input encodes a list of *steps*, and each step sends one
//! request. See [`crate::testing::fuzz`].
#![allow(clippy::unwrap_used, clippy::panic)]

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};

use crate::base::codec::{EnvelopeKind, HEADER, seal_into};
use crate::base::ids::NODE_ID_MAX;
use crate::base::sync::lock;
use crate::base::{Error, NodeId, Status};
use crate::client;
use crate::consensus::{self, ElectionTiming, MESSAGE};
use crate::engine::raft::{RaftEngine, RaftOptions};
use crate::engine::{Backend, EventSink};
use crate::ledger::{
    Event, FIELDS, Params, Request, SECRET, SESSION, session_request, setup_requests,
};
use crate::net::{
    AdminCommand, ConnectionClass, ConnectionLimits, Hello, Method, NetSettings, PROTOCOL,
    PROTOCOL_MIN, Party, PartyRole, TransportSecurity, frame,
};
#[cfg(test)]
use crate::store::StateStore;
use crate::store::crash_disk::CrashDisk;

/// Timeout for one step, sized for a heavily loaded machine.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// Name and disk ID of a node that is not a member.
const NON_MEMBER: (&str, u128) = ("x", 7);

struct DiscardingSink;

impl EventSink for DiscardingSink {
    fn event(&self, _: Event) {}
    fn earlier_deadline(&self) {}
}

/// Returns a loopback address derived from the process ID, to avoid port conflicts with other
/// processes.
pub(in crate::engine) fn own_address() -> Ipv4Addr {
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    Ipv4Addr::new(127, 40 + high % 20, middle, low)
}

/// A single-member cluster with an in-memory disk.
struct FuzzedMember {
    #[cfg_attr(not(test), allow(dead_code))]
    disk: CrashDisk,
    engine: RaftEngine,
    address: String,
}

impl FuzzedMember {
    /// Creates a member with an empty disk.
    fn new(seed: u64) -> FuzzedMember {
        let free = TcpListener::bind((own_address(), 0)).unwrap().local_addr().unwrap();
        let member = FuzzedMember::open(CrashDisk::new(seed), 1, free.to_string());
        for request in setup_requests() {
            member.engine.execute(&request).unwrap();
        }
        member
    }

    fn open(disk: CrashDisk, open_count: u64, address: String) -> FuzzedMember {
        let ms = Duration::from_millis;
        // The fuzzer's two connections do not respond to pings, and one connection may sit idle
        // while a slow step runs on the other connection. The member must not close them as dead.
        let limits = ConnectionLimits { dead_after: STEP_TIMEOUT, ..Default::default() };
        let member = crate::engine::MemberOptions {
            addresses: consensus::NodeAddresses { listen: address.clone(), ..Default::default() },
            advertise: String::new(),
            initial_members: vec![("m".into(), address.clone())],
            seeds: Vec::new(),
            bootstrap_expect: 0,
            join_token: None,
            // Otherwise any join request would add a member.
            tokens_required: true,
            security: TransportSecurity::Loopback,
            net: NetSettings { limits, ..Default::default() },
            acl: Default::default(),
        };
        let options = RaftOptions {
            cluster: "c".into(),
            node: NodeId::new("m").unwrap(),
            member: Some(member),
            previous_last_token: 0,
            is_temporary: false,
            params: Params::default(),
            timing: ElectionTiming {
                heartbeat: ms(20),
                election_min: ms(60),
                election_max: ms(120),
            },
            timeout: Duration::from_secs(20),
            segment_bytes: 1 << 16,
            snapshot_bytes: 1 << 17,
        };
        let engine = RaftEngine::open_in_memory(
            (&disk, open_count),
            options,
            std::sync::Arc::new(DiscardingSink),
        )
        .unwrap();
        let start = Instant::now();
        while !engine.status().is_leader {
            assert!(start.elapsed() < STEP_TIMEOUT, "no leader: {:?}", engine.status());
            std::thread::sleep(ms(1));
        }
        FuzzedMember { disk, engine, address }
    }

    /// Asserts that the member still serves requests and could decode every log entry.
    fn assert_healthy(&self) {
        let stop_error = self.engine.status().stop_reason;
        assert!(stop_error.is_none(), "the member has stopped: {stop_error:?}");
        assert_eq!(self.engine.consensus().skipped_entries(), 0, "undecodable log entry");
        self.engine.execute(&setup_requests()[0]).unwrap();
    }
}

/// A raw socket to the member, acting as a client or as a node.
struct RawConnection {
    socket: TcpStream,
    input: BytesMut,
    /// ID of the last request.
    last_request_id: u64,
}

/// Returns the handshake message of a client or a non-member node.
fn non_member_hello(role: PartyRole) -> Hello {
    let (name, disk_id) = (NON_MEMBER.0.to_owned(), NON_MEMBER.1);
    let (party, disk_id) = if role == PartyRole::Client {
        (Party::Client(name), 0)
    } else {
        (Party::Node(name), disk_id)
    };
    Hello {
        protocol: PROTOCOL,
        protocol_min: PROTOCOL_MIN,
        cluster: "c".into(),
        incarnation: 0,
        party,
        role,
        disk_id,
        instance_id: 3,
        class: ConnectionClass::Client,
        to: None,
        address: String::new(),
        has_acl_file: Default::default(),
    }
}

impl RawConnection {
    fn open(address: &str, role: PartyRole) -> RawConnection {
        RawConnection::handshake(address, &non_member_hello(role))
            .unwrap_or_else(|reason| panic!("{reason}"))
    }

    /// Connects and sends `hello`. If the member rejects the handshake, returns the rejection
    /// message.
    fn handshake(address: &str, hello: &Hello) -> Result<RawConnection, String> {
        let mut socket = TcpStream::connect(address).unwrap();
        socket.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
        socket.write_all(&hello.encode(EnvelopeKind::NetHello).unwrap()).unwrap();
        let mut head = [0; HEADER];
        socket.read_exact(&mut head).unwrap();
        let mut welcome =
            vec![0; u32::from_le_bytes([head[4], head[5], head[6], head[7]]) as usize];
        socket.read_exact(&mut welcome).unwrap();
        if head[3] != EnvelopeKind::NetWelcome as u8 {
            return Err(String::from_utf8_lossy(&welcome).into_owned());
        }
        Ok(RawConnection { socket, input: BytesMut::new(), last_request_id: 0 })
    }

    /// Sends a request and returns the member's response or error.
    fn call(&mut self, method: Method, body: &[u8]) -> Result<Bytes, Error> {
        if body.len() > ConnectionClass::Client.payload_cap() {
            // The member would close the connection on a message of this size.
            return Err(Error::invalid("message", "too long"));
        }
        self.last_request_id += 1;
        let mut encoded = Vec::new();
        frame::encode_into(
            EnvelopeKind::NetRequest,
            self.last_request_id,
            method,
            body,
            &mut encoded,
        )?;
        self.socket.write_all(&encoded).unwrap();
        loop {
            if let Some(frame) =
                frame::decode(&mut self.input, |_, _, _| frame::PAYLOAD_MAX).unwrap()
            {
                match frame.kind {
                    EnvelopeKind::NetResponse if frame.id == self.last_request_id => {
                        return Ok(frame.payload);
                    }
                    EnvelopeKind::NetFailure if frame.id == self.last_request_id => {
                        return Err(frame::decode_error(&frame.payload));
                    }
                    _ => continue,
                }
            }
            let mut bytes = [0; 4096];
            let received = self.socket.read(&mut bytes);
            // libFuzzer's watchdog timer sends SIGALRM.
            if received.as_ref().is_err_and(|e| e.kind() == std::io::ErrorKind::Interrupted) {
                continue;
            }
            match received.unwrap() {
                0 => panic!("the member closed the connection"),
                n => self.input.extend_from_slice(&bytes[..n]),
            }
        }
    }
}

#[derive(Debug)]
enum ConversationStep<'a> {
    /// An operation that tests the length limit of one field. The first value is an index into
    /// [`FIELDS`]. The second value is added to the field's limit to give the length to send.
    Field(usize, i32),
    /// Creates a join token for a node name of this many bytes.
    Token(usize),
    /// A join request with an address of this many bytes.
    Join(usize),
    /// Arbitrary bytes as a message.
    Raw(&'a [u8]),
}

/// Decodes fuzzer input into steps, and returns each step with the role of its sender: client or
/// member.
fn steps(mut data: &[u8]) -> Vec<(PartyRole, ConversationStep<'_>)> {
    let mut steps = Vec::new();
    while let Some((&[selector, a, b], rest)) = data.split_first_chunk::<3>() {
        data = rest;
        let role = if selector & 1 == 0 { PartyRole::Client } else { PartyRole::Member };
        let length = usize::from(u16::from_le_bytes([a, b]));
        let step = match selector >> 1 & 3 {
            0 => ConversationStep::Field(
                usize::from(a) % FIELDS.len(),
                [0, 1, -1, 2, 1000, 100_000][usize::from(b) % 6],
            ),
            1 => ConversationStep::Token(length * 2),
            2 => ConversationStep::Join(length * 2),
            _ => {
                let (raw, rest) = data.split_at(length.min(data.len()));
                data = rest;
                ConversationStep::Raw(raw)
            }
        };
        steps.push((role, step));
    }
    steps.truncate(16);
    steps
}

/// Returns whether `failure` has the status that the member reports for an oversized field.
fn is_too_long(failure: Option<Error>) -> bool {
    failure.is_some_and(|e| e.status() == Status::InvalidArgument)
}

/// Submits a request as if a peer had forwarded it, and returns the error, if any. Does not wait
/// for a lock.
fn forward(member: &FuzzedMember, request: Request) -> Option<Error> {
    let (sender, receiver) = std::sync::mpsc::channel();
    member.engine.consensus().submit(request, Box::new(move |result| drop(sender.send(result))));
    receiver.recv_timeout(STEP_TIMEOUT).unwrap().err()
}

/// Executes one step and checks the member's response.
fn execute_step(
    member: &FuzzedMember,
    client: &mut RawConnection,
    node: &mut RawConnection,
    role: PartyRole,
    step: &ConversationStep<'_>,
) {
    let mut client_call = |body: &[u8]| client.call(client::CALL, body);
    match *step {
        ConversationStep::Field(number, offset) => {
            let field = &FIELDS[number];
            let length = field.max.saturating_add_signed(offset as isize).max(1);
            let request = session_request((field.op)(length));
            let failure = match role {
                PartyRole::Client => client_call(&client::encode_run(request))
                    .map_or_else(Some, |response| client::first_error(&response)),
                _ => forward(member, request),
            };
            assert_eq!(
                is_too_long(failure.clone()),
                length > field.max,
                "{} of length {length}, sent by a {role:?}: {failure:?}",
                field.name
            );
        }
        ConversationStep::Token(length) => {
            let name = "n".repeat(length);
            let failure = match role {
                PartyRole::Client => client_call(&client::encode_token_request(name)).err(),
                _ => member
                    .engine
                    .consensus()
                    .admin(AdminCommand::CreateJoinToken {
                        hash: [8; 32],
                        node: name.clone(),
                        ttl_ms: STEP_TIMEOUT.as_millis() as u64,
                    })
                    .err(),
            };
            assert_eq!(
                is_too_long(failure.clone()),
                !(1..=NODE_ID_MAX).contains(&length),
                "name of length {length}: {failure:?}"
            );
        }
        ConversationStep::Join(length) => {
            let response = node.call(
                MESSAGE,
                &consensus::encode_join_request(NON_MEMBER.0, NON_MEMBER.1, "a".repeat(length)),
            );
            assert!(
                response
                    .map_or_else(Some, |response| consensus::failure(response.to_vec()))
                    .is_some(),
                "a join without a token must be rejected"
            );
        }
        ConversationStep::Raw(bytes) if role == PartyRole::Client => {
            let mut message = Vec::new();
            seal_into(EnvelopeKind::Client, &[bytes], &mut message).unwrap();
            drop(client_call(&message));
        }
        ConversationStep::Raw(bytes) => {
            let mut message = vec![0; 4];
            seal_into(EnvelopeKind::Consensus, &[bytes], &mut message).unwrap();
            let length = (message.len() - 4) as u32;
            message[..4].copy_from_slice(&length.to_le_bytes());
            drop(node.call(MESSAGE, &message));
        }
    }
}

/// Fuzz entry point. All inputs share one member, which must be healthy after each input.
pub(crate) fn fuzz_conversation(data: &[u8]) {
    static MEMBER: OnceLock<Mutex<FuzzedMember>> = OnceLock::new();
    let member = MEMBER.get_or_init(|| FuzzedMember::new(1).into());
    let member = lock(member);
    execute_steps(&member, data);
}

/// Executes the steps encoded in `data` over new connections.
fn execute_steps(member: &FuzzedMember, data: &[u8]) {
    let (mut client, mut node) = (
        RawConnection::open(&member.address, PartyRole::Client),
        RawConnection::open(&member.address, PartyRole::Member),
    );
    client.call(client::CALL, &client::encode_attach(SESSION, SECRET)).unwrap();
    for (role, step) in steps(data) {
        execute_step(member, &mut client, &mut node, role, &step);
    }
    member.assert_healthy();
}

/// Returns the fuzzer's seed corpus. The inputs test every field at and beyond its length limit,
/// send node names and addresses of various lengths, and send sample peer and client messages.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    // Each group of three bytes encodes one step; see `steps`.
    let fields: Vec<Vec<u8>> =
        (0..FIELDS.len() as u8).map(|n| vec![0, n, 0, 1, n, 1, 0, n, 5, 1, n, 4]).collect();
    let named = vec![2, 5, 0, 3, 32, 0, 2, 33, 0, 3, 0xb8, 0x88, 5, 0, 1, 4, 0xff, 0xff];
    let raw = |selector: u8, body: &[u8]| {
        [&[selector], &(body.len() as u16).to_le_bytes()[..], body].concat()
    };
    let clients = client::samples().into_iter().map(|m| raw(6, &m[HEADER..]));
    let members = consensus::sample_messages().into_iter().map(|m| raw(7, &m[4 + HEADER..]));
    fields.into_iter().chain([named]).chain(clients).chain(members).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::FeatureLevel;

    fn snapshot_parts(member: &FuzzedMember) -> usize {
        let mut parts = 0;
        let read = member.engine.state_store().unwrap().load_snapshot(&mut |_| {
            parts += 1;
            Ok(())
        });
        read.unwrap().map_or(0, |_| parts)
    }

    #[test]
    fn older_node_is_rejected_because_it_cannot_read_the_log() {
        let member = FuzzedMember::new(3);
        let older = |role| Hello { protocol: FeatureLevel::FIRST.0, ..non_member_hello(role) };
        let connect = |role| RawConnection::handshake(&member.address, &older(role)).map(drop);
        let rejected = connect(PartyRole::Member).unwrap_err();
        assert!(rejected.contains("cannot admit node x"), "{rejected}");
        assert_eq!(connect(PartyRole::Client), Ok(()), "clients do not read the log");
    }

    #[test]
    fn request_from_later_release_is_unsupported() {
        let member = FuzzedMember::new(4);
        let mut caller = RawConnection::open(&member.address, PartyRole::Client);
        let mut later = Vec::new();
        seal_into(EnvelopeKind::Client, &[&[99]], &mut later).unwrap();
        let rejected = caller.call(client::CALL, &later).unwrap_err();
        assert_eq!(rejected.status(), Status::Unsupported, "{rejected}");
    }

    #[test]
    fn member_restarts_after_fuzzed_input() {
        let mut member = FuzzedMember::new(2);
        for open_count in 2..4 {
            seeds().chunks(8).for_each(|inputs| execute_steps(&member, &inputs.concat()));
            let end = member.engine.consensus().read_local(|ledger| ledger.applied().index);
            // Snapshots are written in the background and may lag behind the log.
            crate::waiting::wait_until("a snapshot", || snapshot_parts(&member) >= 2);
            member.engine.close();
            member = FuzzedMember::open(member.disk.kill_process(), open_count, member.address);
            member.assert_healthy();
            assert!(snapshot_parts(&member) > 1, "the snapshot is gone");
            assert!(member.engine.consensus().read_local(|ledger| ledger.applied().index >= end));
        }
    }
}
