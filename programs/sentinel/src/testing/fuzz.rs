//! The fuzz target for the request decoder and the commands. See `scripts/fuzz.sh`.
#![allow(clippy::unwrap_used)]

use redis_protocol::{resp2, resp3};

use crate::discovery::Discovery;
use crate::resp::{self, MAX_REQUEST_BYTES, Protocol, Reply};
use crate::session::Session;
use crate::topology::{Group, Instance, View};

/// Returns valid inputs from which the fuzzer starts.
pub fn seeds() -> Vec<Vec<u8>> {
    let scripts = [
        "HELLO 3 AUTH default secret SETNAME app\nCLIENT GETNAME\nSENTINEL MASTERS\nRESET\n",
        "AUTH secret\nSENTINEL MASTER g\nSENTINEL REPLICAS g\nSENTINEL SENTINELS g\nROLE\n",
        "SENTINEL GET-MASTER-ADDR-BY-NAME g\nINFO sentinel\nECHO \"a b\"\nCLIENT ID\nQUIT\n",
        "CLIENT TRACKING ON OPTIN\nCLIENT REPLY SKIP\nCLIENT TRACKINGINFO\nCLIENT INFO\n",
        "SUBSCRIBE +switch-master\nPSUBSCRIBE [-+]sdown *s?[^a-c]*\nPING\nPUNSUBSCRIBE\n",
    ];
    let as_arrays = |script: &str| {
        let requests = script.lines().map(|line| resp::array(line.split(' ').map(resp::string)));
        resp::encode(requests.collect(), Protocol::Resp2).unwrap()
    };
    scripts.into_iter().flat_map(|script| [script.into(), as_arrays(script)]).collect()
}

/// Executes `input` as the bytes of a connection, with and without a password.
pub fn run(mut input: &[u8]) {
    let address = "[::1]:6379".parse().unwrap();
    let server = Instance::at("a", address);
    let sentinels = [server.address.clone()];
    let group = Group { primary: Some(server.clone()), replicas: vec![server], ..Group::default() };
    let view = View { topology: Some([("g".to_owned(), group)].into()), outage: None };
    let discovery = Discovery { view: &view, sentinels: &sentinels, node: "m" };
    let mut sessions = [Session::new(1, None), Session::new(2, Some([b"secret".to_vec()].into()))];
    loop {
        let (request, length) = match resp::decode(input) {
            Ok(Some(decoded)) => decoded,
            Ok(None) => break assert!(input.len() < MAX_REQUEST_BYTES),
            Err(cause) => break assert_one_frame(resp::error(&cause), Protocol::Resp2),
        };
        // The result must not depend on how the network divides the input.
        for end in [length / 2, length - 1] {
            assert_eq!(resp::decode(&input[..end]), Ok(None));
        }
        input = &input[length..];
        for session in &mut sessions {
            for reply in session.execute(&request, discovery) {
                assert_one_frame(reply, session.protocol);
            }
        }
    }
}

/// Checks that input which a reply repeats cannot forge a second reply.
fn assert_one_frame(reply: Reply, protocol: Protocol) {
    let bytes = resp::encode(vec![reply], protocol).unwrap();
    let length = match protocol {
        Protocol::Resp2 => resp2::decode::decode(&bytes).unwrap().unwrap().1,
        Protocol::Resp3 => resp3::decode::complete::decode(&bytes).unwrap().unwrap().1,
    };
    assert_eq!(length, bytes.len());
}

#[cfg(test)]
mod tests {
    #[test]
    fn resp_target_survives_its_corpus_and_changed_bytes() {
        let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fuzz/corpus/resp");
        for file in std::fs::read_dir(corpus).into_iter().flatten() {
            super::run(&std::fs::read(file.unwrap().path()).unwrap());
        }
        for seed in super::seeds() {
            for index in 0..seed.len() {
                for byte in *b"*$9-\r\n\"\xff" {
                    let mut input = seed.clone();
                    input[index] = byte;
                    super::run(&input);
                }
            }
        }
    }
}
