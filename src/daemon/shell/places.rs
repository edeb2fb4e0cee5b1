//! Places for connections. Each kind of caller has its own, so that none can take another's: who has not said yet who it is,
//! who has no certificate, and who has one. Members need none here: each has one connection, a new one replaces the old.
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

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

/// Who is here.
#[derive(Debug, Default)]
pub(super) struct Places(Mutex<Taken>);

#[derive(Debug, Default)]
struct Taken {
    next: u64,
    greeted: Crowd,
    strangers: Crowd,
    clients: usize,
    by_certificate: BTreeMap<String, usize>,
}

/// Callers that make room for later ones, in the order in which they came.
type Crowd = BTreeMap<u64, (IpAddr, Arc<Notify>)>;

#[derive(Debug)]
enum Kind {
    Greeted(u64),
    Stranger(u64),
    Client(String),
}

/// A connection's place; free again when this is dropped.
#[derive(Debug)]
pub(super) struct Place {
    places: Arc<Places>,
    kind: Kind,
    notice: Arc<Notify>,
}

impl Place {
    /// Until a later caller needs it.
    pub(super) async fn lost(&self) {
        self.notice.notified().await;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut taken = self.places.lock();
        match &self.kind {
            Kind::Greeted(id) => drop(taken.greeted.remove(id)),
            Kind::Stranger(id) => drop(taken.strangers.remove(id)),
            Kind::Client(name) => {
                taken.clients -= 1;
                if let Some(count) = taken.by_certificate.get_mut(name) {
                    *count -= 1;
                    if *count == 0 {
                        taken.by_certificate.remove(name);
                    }
                }
                debug_assert_eq!(taken.check(), Ok(()), "without `{name}`");
            }
        }
    }
}

impl Places {
    fn lock(&self) -> MutexGuard<'_, Taken> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// For a caller who has not said yet who it is. There is always one: the oldest such caller makes room, of the address
    /// with the most of them.
    pub(super) fn greet(self: &Arc<Self>, from: IpAddr) -> Place {
        let mut taken = self.lock();
        let id = taken.id();
        let notice = enter(&mut taken.greeted, id, from, GREETED_MAX, GREETED_MAX);
        self.place(Kind::Greeted(id), notice)
    }

    /// For a caller without a certificate; in the same way.
    pub(super) fn stranger(self: &Arc<Self>, from: IpAddr) -> Place {
        let mut taken = self.lock();
        let id = taken.id();
        let notice = enter(&mut taken.strangers, id, from, STRANGERS_MAX, STRANGERS_PER_ADDRESS_MAX);
        self.place(Kind::Stranger(id), notice)
    }

    /// For a caller with the certificate of `name`. No caller makes room for another here.
    pub(super) fn client(self: &Arc<Self>, name: &str) -> Result<Place, WireError> {
        let mut taken = self.lock();
        let busy = |text: String| {
            Err(WireError {
                retry_after_ms: RETRY_MS,
                ..WireError::new(Code::Busy, text)
            })
        };
        if taken.clients >= CLIENTS_MAX {
            return busy(format!(
                "{CLIENTS_MAX} clients are connected to this node, as many as it allows; connect to another one"
            ));
        }
        let count = taken.by_certificate.entry(name.to_owned()).or_default();
        if *count >= CLIENTS_PER_CERTIFICATE_MAX {
            return busy(format!(
                "the certificate of `{name}` has {count} connections to this node, as many as it may; close some"
            ));
        }
        *count += 1;
        taken.clients += 1;
        debug_assert_eq!(taken.check(), Ok(()), "with `{name}`");
        Ok(self.place(Kind::Client(name.to_owned()), Arc::default()))
    }

    /// How many connections are in no other kind's books.
    pub(super) fn clients(&self) -> usize {
        self.lock().clients
    }

    fn place(self: &Arc<Self>, kind: Kind, notice: Arc<Notify>) -> Place {
        Place {
            places: self.clone(),
            kind,
            notice,
        }
    }
}

impl Taken {
    /// Checks that each client is in its certificate's count. Debug builds call it whenever one comes or goes.
    fn check(&self) -> Result<(), String> {
        let counted: usize = self.by_certificate.values().sum();
        match counted == self.clients {
            true => Ok(()),
            false => Err(format!(
                "{} clients are here, and {counted} by their certificates",
                self.clients
            )),
        }
    }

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

    use super::*;

    fn address(last: u8) -> IpAddr {
        Ipv4Addr::new(192, 0, 2, last).into()
    }

    #[test]
    fn one_address_makes_room_for_itself_and_the_fullest_for_others() {
        let places = Arc::new(Places::default());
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
        let places = Arc::new(Places::default());
        let _crowd: Vec<Place> = (0..5_000u32).map(|n| places.greet(address(n as u8))).collect();
        assert_eq!(places.lock().greeted.len(), GREETED_MAX);
        let held: Vec<Place> = (0..CLIENTS_PER_CERTIFICATE_MAX)
            .map(|_| places.client("a").expect("room"))
            .collect();
        assert_eq!(places.client("a").err().map(|error| error.code), Some(Code::Busy));
        assert!(places.client("b").is_ok());
        drop(held);
        assert!(places.client("a").is_ok());
        assert_eq!(places.clients(), 0);
    }

    #[test]
    fn who_makes_room_is_told() {
        let places = Arc::new(Places::default());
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
}
