//! Collects what `isxctl health` needs to name the cause of a silent peer: its last words, probes of its address, and packet loss.
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::join_all;

use super::Peers;
use super::link::Link;
use crate::shell::Shared;
use crate::shell::net::wire::Close;
use isx_protocol::id::NodeId;
use isx_protocol::observation::{self, Observation, Reach};

/// A peer that sends nothing for so long is silent: it reports twice a second.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// A connection that the core does not want is closed after this many looks without traffic from the peer.
const IDLE_LOOKS: u32 = 3;
/// A host sends about one ICMP error per second to each address, and dialling uses up most of them.
const CLOSED_COUNTS_FOR: Duration = Duration::from_secs(10);
/// Loss is measured in windows of at least so many packets, and reported if this many in a row exceed the limit.
const WINDOW_PACKETS: u64 = 50;
const LOSSY_WINDOWS: usize = 3;
const LOSS_PERCENT_MAX: u64 = 5;
const DELAY_MAX: Duration = Duration::from_millis(200);
/// The latest silences of a peer are remembered for a while.
const SILENCES_MAX: usize = 8;
const SILENCE_COUNTS_FOR: Duration = Duration::from_secs(600);
/// A peer that runs dials more often than this.
const DIAL_COUNTS_FOR: Duration = Duration::from_secs(10);
/// Starts the reason with which a stopping node closes its connections to peers.
const STOPPING: &str = "stopping: ";

/// What is known of one peer.
#[derive(Default)]
pub(super) struct Observed {
    last_words: Option<(Instant, String)>,
    probe: Option<(Instant, Reach)>,
    /// The counts of its connection: batches at the last look, and packets sent and lost at the start of the window.
    batches: u64,
    idle_looks: u32,
    packets: (u64, u64),
    /// The latest windows, newest first. Unit: percent.
    loss: [u64; LOSSY_WINDOWS],
    /// The shortest round trip since this node's start, and by how much the latest ones exceeded it, newest first.
    shortest_trip: Option<Duration>,
    delays: [Duration; LOSSY_WINDOWS],
    is_silent: bool,
    /// When each silence ended, newest first.
    silences: Vec<Instant>,
    /// When a connection was last begun from its address.
    dialled: Option<Instant>,
}

impl Observed {
    /// Returns whether the peer has sent something since the last look.
    fn look(&mut self, link: Option<&Link>) -> bool {
        let batches = link.map_or(self.batches, |link| link.batches.load(Ordering::Relaxed));
        let has_sent = std::mem::replace(&mut self.batches, batches) != batches;
        self.idle_looks = if has_sent { 0 } else { self.idle_looks.saturating_add(1) };
        let Some(link) = link.filter(|_| has_sent) else {
            return false;
        };
        if std::mem::take(&mut self.is_silent) {
            self.silences.insert(0, Instant::now());
            self.silences.truncate(SILENCES_MAX);
        }
        self.dialled = None;
        // It still runs, so those were the words of a second process with its files.
        self.last_words.take_if(|(said, _)| said.elapsed() > 2 * LOOK_EVERY);
        self.probe = None;
        let path = link.connection.stats().path;
        self.count_packets((path.sent_packets, path.lost_packets));
        self.count_trip(path.rtt);
        true
    }

    fn count_packets(&mut self, totals: (u64, u64)) {
        let (sent, lost) = (
            totals.0.saturating_sub(self.packets.0),
            totals.1.saturating_sub(self.packets.1),
        );
        if sent >= WINDOW_PACKETS {
            self.packets = totals;
            self.loss.rotate_right(1);
            self.loss[0] = (100 * lost / sent).min(100);
        }
    }

    fn count_trip(&mut self, trip: Duration) {
        let shortest = self.shortest_trip.map_or(trip, |known| known.min(trip));
        self.shortest_trip = Some(shortest);
        self.delays.rotate_right(1);
        self.delays[0] = trip - shortest;
    }

    fn probed(&mut self, reach: Reach) {
        let was_closed = |&(at, reach): &(Instant, Reach)| reach == Reach::Closed && at.elapsed() < CLOSED_COUNTS_FOR;
        if reach != Reach::HostOnly || !self.probe.as_ref().is_some_and(was_closed) {
            self.probe = Some((Instant::now(), reach));
        }
    }

    /// A new connection begins. Its loss is that of the same path.
    pub(super) fn connected(&mut self) {
        *self = Self {
            loss: self.loss,
            shortest_trip: self.shortest_trip,
            is_silent: self.is_silent,
            silences: std::mem::take(&mut self.silences),
            ..Self::default()
        };
    }

    fn list(&self, node: NodeId, is_connected: bool) -> impl Iterator<Item = Observation> {
        let stopped = self.last_words.as_ref().map(|(said, why)| Observation::PeerStopped {
            node,
            why: why.clone(),
            ago_ms: said.elapsed().as_millis() as u64,
        });
        let probed = self.probe.map(|(_, reach)| Observation::PeerProbed { node, reach });
        let is_lossy = is_connected && self.probe.is_none() && self.loss.iter().all(|&loss| loss > LOSS_PERCENT_MAX);
        let percent = self.loss.iter().sum::<u64>() / LOSSY_WINDOWS as u64;
        let loss = is_lossy.then_some(Observation::PacketLoss { node, percent });
        let is_dialling = self.probe.is_some() && self.dialled.is_some_and(|at| at.elapsed() < DIAL_COUNTS_FOR);
        let dials = is_dialling.then_some(Observation::PeerDials { node });
        let silences = self
            .silences
            .iter()
            .map(Instant::elapsed)
            .filter(|ago| *ago < SILENCE_COUNTS_FOR);
        let silences = silences.map(move |ago| Observation::WasSilent {
            node,
            ago_ms: ago.as_millis() as u64,
        });
        let delay = self
            .delays
            .into_iter()
            .min()
            .filter(|delay| is_connected && self.probe.is_none() && *delay >= DELAY_MAX);
        let delayed = delay.map(|delay| Observation::Delayed {
            node,
            by_ms: delay.as_millis() as u64,
        });
        [stopped, probed, loss, dials, delayed]
            .into_iter()
            .flatten()
            .chain(silences)
    }
}

/// Runs for as long as the node does.
pub(in crate::shell) async fn observe(shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let silent = shared.peers.look().into_iter();
        let probes = silent.map(|(node, address)| async move { Some((node, isx_dial::probe::reach(&address).await?)) });
        for (node, reach) in join_all(probes).await.into_iter().flatten() {
            if let Some(peer) = shared.peers.lock().get_mut(&node) {
                peer.observed.probed(reach);
            }
        }
    }
}

impl Peers {
    /// Returns the wanted peers that are silent, and closes the idle connections to others.
    fn look(&self) -> Vec<(NodeId, String)> {
        let mut silent = Vec::new();
        for (&node, peer) in self.lock().iter_mut().filter(|(_, peer)| peer.is_member()) {
            let has_sent = peer.observed.look(peer.link.as_deref());
            if self.is_wanted(node) {
                let are_hosts = node.lane() == 0 && self.me.lane() == 0;
                peer.observed.is_silent = !has_sent;
                silent.extend((!has_sent && are_hosts).then(|| (node, peer.address.clone())));
            } else if peer.observed.idle_looks >= IDLE_LOOKS {
                // Nothing would tell this node that the peer has recovered.
                (peer.observed, peer.is_data_missing) = (Observed::default(), false);
                if let Some(link) = &peer.link {
                    link.connection
                        .close(Close::Idle.code(), b"neither node uses this connection");
                }
            }
        }
        silent
    }

    /// Somebody begins a connection from this address. Only peers that have been probed are of interest.
    pub(in crate::shell) fn note_dialled_from(&self, from: SocketAddr) {
        let from = SocketAddr::new(from.ip().to_canonical(), from.port());
        for peer in self.lock().values_mut() {
            if peer.observed.probe.is_some() && peer.address.parse() == Ok(from) {
                peer.observed.dialled = Some(Instant::now());
            }
        }
    }

    /// Tells the connected peers why this node stops. Clients do not get the reason, because it can name files.
    pub(in crate::shell) fn say_goodbye(&self, why: &str) {
        self.is_closed.store(true, Ordering::Relaxed);
        let reason = format!("{STOPPING}{}", observation::reason(why));
        for link in self.links() {
            link.connection.close(Close::Stopping.code(), reason.as_bytes());
        }
    }

    /// Takes in the reason with which a peer has closed its connection.
    pub(super) fn note_goodbye(&self, node: NodeId, reason: &[u8]) {
        if let Some(why) = String::from_utf8_lossy(reason).strip_prefix(STOPPING) {
            self.note_last_words(node, why);
        }
    }

    pub(in crate::shell) fn note_last_words(&self, node: NodeId, why: &str) {
        if let Some(peer) = self.lock().get_mut(&node) {
            peer.observed.last_words = Some((Instant::now(), observation::reason(why)));
        }
    }

    pub(in crate::shell) fn observations(&self) -> Vec<Observation> {
        let known = self.lock();
        let members = known.iter().filter(|(node, peer)| node.lane() == 0 && peer.is_member());
        members
            .flat_map(|(&node, peer)| peer.observed.list(node, peer.link.is_some()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_loss_is_reported() {
        let (mut observed, mut totals) = (Observed::default(), (0, 0));
        let mut window = |lost| {
            totals = (totals.0 + 100, totals.1 + lost);
            observed.count_packets(totals);
            observed.list(NodeId(2), true).count() == 1
        };
        let reported = [90, 0, 30, 30, 30, 30, 2].map(&mut window);
        assert_eq!(reported, [false, false, false, false, true, true, false]);
    }

    #[test]
    fn only_a_lasting_delay_is_reported_however_far_the_peer_is() {
        let mut observed = Observed::default();
        let reported = [300, 900, 310, 600, 600, 600, 300].map(|ms| {
            observed.count_trip(Duration::from_millis(ms));
            observed.list(NodeId(2), true).count() == 1
        });
        assert_eq!(reported, [false, false, false, false, false, true, false]);
    }

    #[test]
    fn a_missing_icmp_error_does_not_reopen_a_closed_port() {
        let mut observed = Observed::default();
        for (probed, known) in [
            (Reach::Closed, Reach::Closed),
            (Reach::HostOnly, Reach::Closed),
            (Reach::Silent, Reach::Silent),
        ] {
            observed.probed(probed);
            assert_eq!(observed.probe.unwrap().1, known);
        }
    }
}
