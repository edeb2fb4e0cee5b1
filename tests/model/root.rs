//! Checks every state of the model, and that it fails without any one step of the argument.
mod protocol;

use protocol::{Fault, MESSAGES_MAX, ONCE, Protocol};
use stateright::{Checker, HasDiscoveries, Model};

#[test]
fn no_state_applies_a_message_twice() {
    for (messages, places) in [(2, 4), (MESSAGES_MAX as u8, 2)] {
        let checker = Protocol {
            messages,
            places,
            fault: None,
        }
        .checker()
        .spawn_bfs()
        .join();
        println!(
            "{messages} messages, {places} places: {} states",
            checker.unique_state_count()
        );
        checker.assert_properties();
    }
}

#[test]
fn each_fault_applies_a_message_twice() {
    use Fault::*;
    for fault in [
        MergeDropsFloor,
        MergeDropsPlace,
        ReclaimDropsCount,
        TicketOfAnotherRange,
        UnconfirmedTicket,
        BoundFromDeposedReceiver,
        BoundOfEarlierSession,
        NewLeaderTracks,
        TracksLastTicket,
        FloorAtBound,
        ClosesLaterSession,
        FinalizeIgnoresCount,
    ] {
        let model = Protocol {
            messages: 2,
            places: 2,
            fault: Some(fault),
        };
        let checker = model
            .checker()
            .finish_when(HasDiscoveries::AnyOf([ONCE].into()))
            .spawn_bfs()
            .join();
        let path = checker
            .discovery(ONCE)
            .unwrap_or_else(|| panic!("{fault:?} is not found"));
        println!("{fault:?}: {:?}", path.into_actions());
    }
}
