//! Lets founders with empty volumes tell a new cluster from one that has lost some volumes.
//!
//! Two nodes that have lost their volumes must not found an empty cluster while the third is down. So founding has two phases:
//!
//! 1. A founder writes its files only after every other founder has answered that isxd has never run on its volume.
//! 2. It starts isxd only after every other founder has written its files, or once another founder runs isxd.
//!
//! Hence an empty volume beside a running isxd is a lost volume, and its node joins as a new member.
//!
//! Until isxd starts, this protocol uses the node's UDP port. An answer is authenticated with a key that depends on the secret and on the
//! list of founders, and repeats the question's nonce.
use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use ring::hmac;
use tokio::net::UdpSocket;
use tokio::time::timeout;

use crate::dev::NewNode;
use isx_dial::probe::socket_for;
use isx_protocol::id::RequestId;
use isx_security::ca::Authority;

/// To QUIC this is a long header of no known version.
const QUESTION: &[u8] = b"\xffisx#\0";
/// No answer is longer than a question.
const QUESTION_BYTES: usize = 48;
const TIMEOUT: Duration = Duration::from_millis(500);
/// As long as the other probes of a silent node take.
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// It answers with another secret, list of founders or name.
    Foreign,
    Empty,
    /// It has its files, and isxd has never run.
    Prepared,
}

pub(crate) struct RollCall {
    key: hmac::Key,
    pub(crate) phase: Cell<Phase>,
}

impl RollCall {
    pub(crate) fn new(authority: &Authority, founders: &[NewNode], phase: Phase) -> Self {
        let founders: String = founders
            .iter()
            .map(|node| format!("{}={}@{},", node.name, node.address, node.zone))
            .collect();
        Self {
            key: hmac::Key::new(hmac::HMAC_SHA256, (authority.key_pem() + &founders).as_bytes()),
            phase: Cell::new(phase),
        }
    }

    /// Answers until the future is dropped. Returns only if the socket fails.
    pub(crate) async fn serve(&self, name: &str, listen: SocketAddr) -> io::Result<()> {
        let (socket, mut question) = (UdpSocket::bind(listen).await?, [0; QUESTION_BYTES]);
        loop {
            let (length, from) = socket.recv_from(&mut question).await?;
            if length == QUESTION_BYTES && question.starts_with(QUESTION) {
                let tag = hmac::sign(&self.key, &signed(&question, name, self.phase.get()));
                // The peer asks again.
                _ = socket.send_to(tag.as_ref(), from).await;
            }
        }
    }

    /// `None` if the peer is down, or runs isxd.
    pub(crate) async fn ask(&self, peer: &NewNode) -> Option<Phase> {
        let (question, answer) = exchange(&peer.address, TIMEOUT).await?;
        let is_answer =
            |phase: &Phase| hmac::verify(&self.key, &signed(&question, &peer.name, *phase), &answer).is_ok();
        Some(
            [Phase::Empty, Phase::Prepared]
                .into_iter()
                .find(is_answer)
                .unwrap_or(Phase::Foreign),
        )
    }
}

/// Whether a container at this address waits for its node to enter the cluster. Without the secret, its phase stays unknown.
pub(crate) async fn is_waiting(address: &str) -> bool {
    let answer = exchange(address, PROBE_TIMEOUT).await;
    // A QUIC endpoint answers with its versions, or not at all.
    answer.is_some_and(|(_, answer)| answer.len() == ring::digest::SHA256_OUTPUT_LEN)
}

/// Returns a new question and its answer.
async fn exchange(address: &str, limit: Duration) -> Option<(Vec<u8>, Vec<u8>)> {
    let mut question = [QUESTION, &RequestId::random().0.to_be_bytes()].concat();
    question.resize(QUESTION_BYTES, 0);
    let mut answer = [0; QUESTION_BYTES];
    let exchange = async {
        let address = isx_dial::resolve(address).await.ok()?.iter().min()?;
        let socket = socket_for(address).await.ok()?;
        socket.send(&question).await.ok()?;
        socket.recv(&mut answer).await.ok()
    };
    let length = timeout(limit, exchange).await.ok()??;
    Some((question, answer[..length].to_vec()))
}

fn signed(question: &[u8], name: &str, phase: Phase) -> Vec<u8> {
    [question, &[phase as u8], name.as_bytes()].concat()
}
