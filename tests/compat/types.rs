//! `types.txt`: bytes of each variant of each stored type, and of the handshake, which never changes.
use isx_protocol::{access_list, activity, error, hello, inbox, journal, message, operator, quota};
use isx_protocol::{raft_codec, reclaim, recovery, reservation, standby};
use isx_state::entity::document::head;
use isx_state::entity::handlers::{self, workflow};
use isx_state::entity::messages::{broadcast, index_updates, message as rows, refusals};
use isx_state::entity::pools::tentative;
use isx_state::entity::schemas::schema;
use isx_state::entity::timers::schedule;
use isx_state::{command, history, local, stored};
use raft::eraftpb;

use super::release::Release;
use super::samples::{self, Root};
use super::{declarations, encodings, wire};

/// The other types occur inside these. The first two also do, but their variants make shorter lines alone.
fn roots() -> Vec<Root> {
    vec![
        Root::of::<error::Code>("Code"),
        Root::of::<activity::Body>("Body"),
        Root::of::<hello::Hello>("Hello"),
        Root::of::<hello::HelloReply>("HelloReply"),
        Root::of::<message::SnapshotManifest>("SnapshotManifest"),
        Root::of::<command::Payload>("Payload"),
        Root::of::<raft_codec::Adapter<eraftpb::ConfChangeV2>>("ConfChangeV2"),
        Root::of::<stored::LogBatch>("LogBatch"),
        Root::of::<stored::ReplicaMeta>("ReplicaMeta"),
        Root::of::<stored::StoreIdentity>("StoreIdentity"),
        Root::of::<stored::StagedCopy>("StagedCopy"),
        Root::of::<local::AcceptedLoss>("AcceptedLoss"),
        Root::of::<journal::Journal>("ShardJournal"),
        Root::of::<isx_state::journal::row::Header>("ShardJournalHeader"),
        Root::of::<isx_protocol::history::wire::ShardHistory>("ShardHistory"),
        Root::of::<history::row::EntryRow>("HistoryEntry"),
        // The directory's rows.
        Root::of::<operator::ConfigChange>("ConfigChange"),
        Root::of::<operator::ShardEvent>("ShardEvent"),
        Root::of::<isx_protocol::events::ClusterEvent>("ClusterEvent"),
        Root::of::<isx_protocol::op::Task>("Task"),
        Root::of::<isx_protocol::shard_map::Dropped>("Dropped"),
        Root::of::<operator::ShardMarks>("ShardMarks"),
        Root::of::<operator::Mute>("Mute"),
        Root::of::<isx_protocol::user::User>("User"),
        Root::of::<AccessRow>("AccessList"),
        Root::of::<reclaim::Retention>("Retention"),
        Root::of::<quota::Quotas>("Quotas"),
        Root::of::<journal::Follower>("Follower"),
        Root::of::<standby::StandbyState>("StandbyState"),
        Root::of::<recovery::RecoveryState>("RecoveryState"),
        Root::of::<isx_protocol::backup::RestoreState>("RestoreState"),
        // The rows of entities.
        Root::of::<head::Remembered>("Remembered"),
        Root::of::<head::SchemaMark>("SchemaMark"),
        Root::of::<head::Expiry>("Expiry"),
        Root::of::<reclaim::Residue>("Residue"),
        Root::of::<reservation::Reservation>("ReservationOutcome"),
        Root::of::<inbox::CallState>("CallState"),
        Root::of::<handlers::Header>("InboxHeader"),
        Root::of::<handlers::Queued>("Queued"),
        Root::of::<handlers::Backlog>("Backlog"),
        Root::of::<workflow::Record>("Run"),
        Root::of::<workflow::journal::Entry>("RunEntry"),
        Root::of::<schedule::NamedTimer>("NamedTimer"),
        Root::of::<rows::Letter>("Letter"),
        Root::of::<rows::Partner>("Partner"),
        Root::of::<rows::Source>("Source"),
        Root::of::<rows::Tally>("Tally"),
        Root::of::<rows::Parked>("Parked"),
        Root::of::<rows::Rejections>("Rejections"),
        Root::of::<refusals::Archive>("RefusalArchive"),
        Root::of::<broadcast::Broadcast>("Broadcast"),
        Root::of::<index_updates::Pending>("PendingUpdate"),
        Root::of::<schema::ChildRow>("ChildRow"),
        Root::of::<schema::Sums>("Aggregates"),
        Root::of::<tentative::Reservation>("Reservation"),
        Root::of::<tentative::Sums>("PoolSums"),
        Root::of::<tentative::Requests>("Requests"),
    ]
}

#[test]
fn released_bytes_keep_their_meaning() {
    for release in Release::all() {
        let checked = samples::check(&samples::read(&release, "types.txt"), &roots());
        checked.unwrap_or_else(|error| panic!("{}/types.txt: {error}", release.name()));
    }
}

#[test]
#[ignore = "records a new release"]
fn record() {
    let ((stored, stored_types), (sent, sent_types)) =
        (samples::choose(&roots(), 1), samples::choose(&wire::roots(), 3));
    declarations::assert_complete(&stored_types, &sent_types);
    let release = Release::to_record();
    release.record("types.txt", &stored);
    release.record("wire.txt", &sent);
    encodings::record(&release);
}

/// What `AccessList::to_row` stores.
#[derive(serde::Serialize, serde::Deserialize)]
struct AccessRow {
    version: u64,
    removed: std::collections::BTreeSet<String>,
    revoked: std::collections::BTreeSet<String>,
    scopes: std::collections::BTreeMap<String, access_list::UserScope>,
}

#[test]
fn the_row_of_the_access_list_has_the_pinned_form() {
    let mut sampler = isx_protocol::sample::Sampler::new(1);
    sampler.items = 2;
    let row = isx_protocol::codec::encode(&sampler.value::<AccessRow>().unwrap());
    assert_eq!(access_list::AccessList::from_row(&row).unwrap().to_row(), row);
}
