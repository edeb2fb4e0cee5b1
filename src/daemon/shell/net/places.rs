//! Places for connections. Each kind of caller has its own, so that none can take another's: who has not said yet who it is,
//! who has no certificate, and who has one. Members need none here: each has one connection, a new one replaces the old.
//!
//! An HTTP connection also takes a file descriptor, so a low limit on open files gives each kind fewer places over HTTP.
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use isx_protocol::error::{Code, WireError};

/// Callers between their first packet and their hello. Unit: connections.
const GREETED_MAX: usize = 256;
/// Callers without a certificate. Joining takes a second, and is rare. Unit: connections.
const STRANGERS_MAX: usize = 32;
/// ... and of them from one address. Unit: connections.
const STRANGERS_PER_ADDRESS_MAX: usize = 16;
/// Callers with a certificate. Unit: connections.
const CLIENTS_MAX: usize = 4096;
/// ... and of them with one certificate. Unit: connections.
const CLIENTS_PER_CERTIFICATE_MAX: usize = 1024;
// No caller can take all places of their kind.
const _: () = assert!(STRANGERS_PER_ADDRESS_MAX < STRANGERS_MAX && CLIENTS_PER_CERTIFICATE_MAX < CLIENTS_MAX);
/// When one of those may be free again. Unit: ms.
const RETRY_MS: u32 = 1_000;
const REFUSAL_REPORTED: Duration = Duration::from_secs(10);
/// The gateway gets these under any limit on open files. Unit: sockets.
const SOCKETS_MIN: usize = 16;
/// Sockets that no place counts on: a new connection needs one before it can displace another. Unit: sockets.
const SOCKETS_IN_TRANSIT: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::shell) enum Transport {
    Quic,
    Http,
}

/// The places of each kind. Unit: connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::shell) struct Limits {
    greeted: usize,
    pub(in crate::shell) clients: usize,
    pub(in crate::shell) per_caller: usize,
}

impl Limits {
    pub(in crate::shell) const FULL: Self = Self {
        greeted: GREETED_MAX,
        clients: CLIENTS_MAX,
        per_caller: CLIENTS_PER_CERTIFICATE_MAX,
    };

    fn within(sockets: usize) -> Self {
        let greeted = GREETED_MAX.min(sockets / 4);
        let clients = CLIENTS_MAX.min(sockets - greeted - SOCKETS_IN_TRANSIT);
        Self {
            greeted,
            clients,
            per_caller: CLIENTS_PER_CERTIFICATE_MAX.min(clients * 3 / 4),
        }
    }
}

/// Who is here.
#[derive(Debug)]
pub(in crate::shell) struct Places {
    taken: Mutex<Taken>,
    http: Limits,
    /// A displaced connection loses its place at once and closes later, so sockets have their own count.
    sockets: Arc<Semaphore>,
}

#[derive(Debug, Default)]
struct Taken {
    last_refusal: Option<(Instant, String)>,
    next: u64,
    greeted: Crowd,
    /// Separate from `greeted`, so that a burst over HTTP displaces no peer.
    http_greeted: Crowd,
    strangers: Crowd,
    clients: Clients,
    /// A subset of `clients`.
    http_clients: Clients,
}

#[derive(Debug, Default)]
struct Clients {
    total: usize,
    by_certificate: BTreeMap<String, usize>,
}

/// Callers that make room for later ones, in the order in which they came.
type Crowd = BTreeMap<u64, (IpAddr, Arc<Notify>)>;

#[derive(Debug)]
enum Kind {
    Greeted(u64),
    Stranger(u64),
    Client(String, Transport),
}

/// A connection's place; free again when this is dropped.
#[derive(Debug)]
pub(in crate::shell) struct Place {
    places: Arc<Places>,
    kind: Kind,
    notice: Arc<Notify>,
}

impl Place {
    /// Until a later caller needs it.
    pub(in crate::shell) async fn lost(&self) {
        self.notice.notified().await;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut taken = self.places.lock();
        match &self.kind {
            Kind::Greeted(id) => drop((taken.greeted.remove(id), taken.http_greeted.remove(id))),
            Kind::Stranger(id) => drop(taken.strangers.remove(id)),
            Kind::Client(name, transport) => {
                taken.clients.remove(name);
                if *transport == Transport::Http {
                    taken.http_clients.remove(name);
                }
            }
        }
    }
}

impl Places {
    /// `sockets` is how many descriptors HTTP connections may take.
    pub(in crate::shell) fn new(sockets: usize) -> Self {
        let sockets = sockets.max(SOCKETS_MIN);
        Self {
            taken: Mutex::default(),
            http: Limits::within(sockets),
            sockets: Arc::new(Semaphore::new(sockets)),
        }
    }

    pub(in crate::shell) fn limits(&self, transport: Transport) -> Limits {
        match transport {
            Transport::Quic => Limits::FULL,
            Transport::Http => self.http,
        }
    }

    /// Waits until the gateway may open another socket. Keep the permit until that socket is closed.
    pub(in crate::shell) async fn socket(&self) -> OwnedSemaphorePermit {
        self.sockets.clone().acquire_owned().await.expect("never closed")
    }

    fn lock(&self) -> MutexGuard<'_, Taken> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// For a caller who has not said yet who it is. There is always one: the oldest such caller makes room, of the address
    /// with the most of them.
    pub(in crate::shell) fn greet(self: &Arc<Self>, from: IpAddr, transport: Transport) -> Place {
        let mut taken = self.lock();
        let id = taken.id();
        let (most, crowd) = match transport {
            Transport::Quic => (GREETED_MAX, &mut taken.greeted),
            Transport::Http => {
                // A pool opens all its connections before it shows a token, so they borrow the places that clients leave free.
                let free = self.http.clients - taken.http_clients.total;
                (
                    self.http.greeted + free.min(self.http.per_caller),
                    &mut taken.http_greeted,
                )
            }
        };
        let notice = enter(crowd, id, from, most, most);
        self.place(Kind::Greeted(id), notice)
    }

    /// For a QUIC caller without a certificate; in the same way.
    pub(in crate::shell) fn stranger(self: &Arc<Self>, from: IpAddr) -> Place {
        let mut taken = self.lock();
        let id = taken.id();
        let notice = enter(&mut taken.strangers, id, from, STRANGERS_MAX, STRANGERS_PER_ADDRESS_MAX);
        self.place(Kind::Stranger(id), notice)
    }

    /// For a caller with the certificate of `name`. No caller makes room for another here.
    pub(in crate::shell) fn client(self: &Arc<Self>, name: &str, transport: Transport) -> Result<Place, WireError> {
        let place = self.admit_client(name, transport);
        if let Err(error) = &place {
            self.lock().last_refusal = Some((Instant::now(), error.text.clone()));
        }
        place
    }

    /// Reports the latest refusal of a client's connection for a while.
    pub(in crate::shell) fn finding(&self) -> Option<String> {
        let taken = self.lock();
        let (_, text) = taken
            .last_refusal
            .as_ref()
            .filter(|(at, _)| at.elapsed() < REFUSAL_REPORTED)?;
        Some(format!("CALLER_THROTTLED it refuses connections: {text}"))
    }

    fn admit_client(self: &Arc<Self>, name: &str, transport: Transport) -> Result<Place, WireError> {
        let mut taken = self.lock();
        let busy = |text: String| WireError {
            retry_after_ms: RETRY_MS,
            ..WireError::new(Code::Busy, text)
        };
        taken.clients.check_room(name, Limits::FULL).map_err(busy)?;
        if transport == Transport::Http {
            let room = taken.http_clients.check_room(name, self.http);
            room.map_err(|text| busy(format!("{text}, or raise this node's limit on open files")))?;
            taken.http_clients.add(name);
        }
        taken.clients.add(name);
        Ok(self.place(Kind::Client(name.to_owned(), transport), Arc::default()))
    }

    /// How many connections are in no other kind's books.
    pub(in crate::shell) fn clients(&self) -> usize {
        self.lock().clients.total
    }

    fn place(self: &Arc<Self>, kind: Kind, notice: Arc<Notify>) -> Place {
        Place {
            places: self.clone(),
            kind,
            notice,
        }
    }
}

impl Clients {
    fn check_room(&self, name: &str, limits: Limits) -> Result<(), String> {
        let (total, count) = (self.total, self.by_certificate.get(name).copied().unwrap_or(0));
        if total >= limits.clients {
            return Err(format!(
                "{total} clients are connected to this node, as many as it allows; connect to another one"
            ));
        }
        if count >= limits.per_caller {
            return Err(format!(
                "the certificate of `{name}` has {count} connections to this node, as many as it may; close some"
            ));
        }
        Ok(())
    }

    fn add(&mut self, name: &str) {
        self.total += 1;
        *self.by_certificate.entry(name.to_owned()).or_default() += 1;
        debug_assert_eq!(self.total, self.by_certificate.values().sum::<usize>(), "with `{name}`");
    }

    fn remove(&mut self, name: &str) {
        self.total -= 1;
        if let Some(count) = self.by_certificate.get_mut(name) {
            *count -= 1;
            if *count == 0 {
                self.by_certificate.remove(name);
            }
        }
        debug_assert_eq!(
            self.total,
            self.by_certificate.values().sum::<usize>(),
            "without `{name}`"
        );
    }
}

impl Taken {
    fn id(&mut self) -> u64 {
        self.next += 1;
        self.next
    }
}

/// Lets one in. Who makes room is told, and gone from the crowd at once: its place is the new one's.
fn enter(crowd: &mut Crowd, id: u64, from: IpAddr, most: usize, per_address: usize) -> Arc<Notify> {
    let from = network(from);
    let mut by_address: BTreeMap<IpAddr, usize> = BTreeMap::new();
    for (address, _) in crowd.values() {
        *by_address.entry(*address).or_default() += 1;
    }
    let leaves = if by_address.get(&from).is_some_and(|&count| count >= per_address) {
        Some(from)
    } else if crowd.len() >= most {
        by_address
            .iter()
            .max_by_key(|&(_, &count)| count)
            .map(|(address, _)| *address)
    } else {
        None
    };
    if let Some(leaves) = leaves {
        let oldest = crowd.iter().find(|(_, (address, _))| *address == leaves);
        if let Some(oldest) = oldest.map(|(&id, _)| id)
            && let Some((_, notice)) = crowd.remove(&oldest)
        {
            notice.notify_one();
        }
    }
    let notice = Arc::new(Notify::new());
    crowd.insert(id, (from, notice.clone()));
    notice
}

/// What counts as one address: of IPv6, what one host is usually given all of.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(long) => {
            let [a, b, c, d, ..] = long.segments();
            IpAddr::V6([a, b, c, d, 0, 0, 0, 0].into())
        }
        short => short,
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::Transport::{Http, Quic};
    use super::*;

    fn address(last: u8) -> IpAddr {
        Ipv4Addr::new(192, 0, 2, last).into()
    }

    #[test]
    fn one_address_makes_room_for_itself_and_the_fullest_for_others() {
        let places = Arc::new(Places::new(0));
        let mut held: Vec<Place> = (0..STRANGERS_PER_ADDRESS_MAX)
            .map(|_| places.stranger(address(1)))
            .collect();
        held.push(places.stranger(address(1)));
        let count = |places: &Places, of: IpAddr| places.lock().strangers.values().filter(|(at, _)| *at == of).count();
        assert_eq!(count(&places, address(1)), STRANGERS_PER_ADDRESS_MAX);
        for last in 2..=60 {
            held.push(places.stranger(address(last)));
            assert!(places.lock().strangers.len() <= STRANGERS_MAX);
            assert_eq!(count(&places, address(last)), 1, "the newest is in");
        }
        // Dropping a place that was lost frees no other caller's.
        let before = places.lock().strangers.len();
        drop(held.remove(0));
        assert_eq!(places.lock().strangers.len(), before);
        held.clear();
        assert!(places.lock().strangers.is_empty());
    }

    #[test]
    fn strangers_take_no_place_of_a_certificate_and_no_certificate_takes_all() {
        let places = Arc::new(Places::new(0));
        let _crowd: Vec<Place> = (0..5_000u32).map(|n| places.greet(address(n as u8), Quic)).collect();
        assert_eq!(places.lock().greeted.len(), GREETED_MAX);
        let held: Vec<Place> = (0..CLIENTS_PER_CERTIFICATE_MAX)
            .map(|_| places.client("a", Quic).expect("room"))
            .collect();
        assert_eq!(places.client("a", Quic).err().map(|error| error.code), Some(Code::Busy));
        assert!(places.client("b", Quic).is_ok());
        drop(held);
        assert!(places.client("a", Quic).is_ok());
        assert_eq!(places.clients(), 0);
    }

    #[test]
    fn a_whole_pool_can_connect_at_once_and_displaces_no_peer() {
        let places = Arc::new(Places::new(10_000));
        let _peer = places.greet(address(1), Quic);
        let _pool: Vec<Place> = (0..1_500).map(|_| places.greet(address(1), Http)).collect();
        let taken = places.lock();
        assert_eq!(taken.greeted.len(), 1);
        assert_eq!(taken.http_greeted.len(), GREETED_MAX + CLIENTS_PER_CERTIFICATE_MAX);
    }

    #[test]
    fn who_makes_room_is_told() {
        let places = Arc::new(Places::new(0));
        let first = places.stranger(address(1));
        let _others: Vec<Place> = (0..STRANGERS_PER_ADDRESS_MAX)
            .map(|_| places.stranger(address(1)))
            .collect();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .expect("a runtime");
        runtime.block_on(async {
            let told = tokio::time::timeout(std::time::Duration::from_secs(10), first.lost());
            told.await.expect("told");
        });
    }

    #[test]
    fn few_sockets_limit_only_http_and_no_caller_takes_all() {
        for sockets in [0, 17, 200, 900, 4_000] {
            let places = Arc::new(Places::new(sockets));
            let fill = |name, transport| Vec::from_iter(std::iter::from_fn(|| places.client(name, transport).ok()));
            let held = ["a", "b", "c", "d"].map(|name| fill(name, Http));
            assert!(!held[1].is_empty(), "{sockets}");
            let enter = |n: u32| places.greet(address(n as u8), Http);
            let _crowd: Vec<_> = (0..300).map(enter).collect();
            let taken = places.lock();
            let all = taken.clients.total + taken.http_greeted.len();
            drop(taken);
            assert_eq!(all + SOCKETS_IN_TRANSIT, places.sockets.available_permits());
            assert!(places.client("e", Quic).is_ok());
            let before = held[0].len();
            drop(held);
            assert_eq!(fill("a", Http).len(), before);
        }
    }
}
