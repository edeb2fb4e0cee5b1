//! The error that crosses the wire: what to do about it (class), which it is (code), what happened (text).
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::op::OpBlocker;

/// What the receiver of an error can do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Class {
    /// This attempt did nothing; the same request, under the same id, may succeed in a moment.
    Retry,
    /// This attempt did nothing, and the same request would not fare better soon. Its [`Proof`] says whether an earlier
    /// attempt may have been done.
    Refused,
    /// It may have happened. Ask by the request id, or repeat with it.
    Unknown,
    /// Stored data failed its check; nothing wrong was returned.
    Corrupt,
    /// isx broke a promise of its own. Please report it.
    Bug,
}

/// What "not done" rests on where a node answers an error. A sender that says that nothing was changed says no more than this and
/// what it knows of its other attempts proves; see [`Knowledge`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Proof {
    /// Nothing: it may have been done, and may still be.
    None,
    /// This attempt was turned away before it was proposed, or its entry lost its place in the log for good. Another attempt under
    /// the same id may have been done, or may be.
    ThisAttempt,
    /// It was judged in the entity's log, where the answer is remembered under the request's id, or it is a matter of the
    /// request's content alone: no attempt under this id was done, whichever client sent it, and none ever will be.
    ///
    /// It holds for requests whose answers are remembered, and only where all attempts were made within [`REQUEST_MEMORY`]
    /// ([`super::request::Request::speaks_for_all`]): what was done before that may be forgotten, and what was found may be its own
    /// effect. Elsewhere it is worth [`Proof::ThisAttempt`].
    Never,
}

/// How long an entity remembers at least what became of a request. It goes by its shard's clock, which never runs ahead of real time.
pub const REQUEST_MEMORY: Duration = Duration::from_secs(600);

/// The text that `isxctl explain` prints for a proof.
macro_rules! proof_text {
    (None) => {
        " It may have been done."
    };
    (ThisAttempt) => {
        " This attempt changed nothing; an earlier one under the same request id may have."
    };
    (Never) => {
        " No attempt under this request id has changed the entity, and none will, if the first was made within the last ten minutes."
    };
}

macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident = $number:literal, $class:ident, $proof:ident, $title:literal, $explain:literal;)*) => {
        /// Every error isx answers, by number. Numbers are never reused.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[non_exhaustive]
        pub enum Code { $($(#[$doc])* $name,)* }

        impl Code {
            /// All codes, in the order in which they came about: the wire knows them by it.
            pub const ALL: &'static [Code] = &[$(Code::$name,)*];

            /// The number behind `ISX-`.
            pub fn number(self) -> u16 { match self { $(Code::$name => $number,)* } }

            /// What can be done about it.
            pub fn class(self) -> Class { match self { $(Code::$name => Class::$class,)* } }

            /// What "not done" rests on where this is answered.
            pub fn proof(self) -> Proof { match self { $(Code::$name => Proof::$proof,)* } }

            /// A few words.
            pub fn title(self) -> &'static str { match self { $(Code::$name => $title,)* } }

            /// A paragraph for `isxctl explain`.
            pub fn explain(self) -> &'static str { match self { $(Code::$name => concat!($explain, proof_text!($proof)),)* } }
        }
    };
}

codes! {
    /// No leader known.
    NoLeader = 1001, Retry, ThisAttempt, "the shard has no leader at the moment",
        "The shard is electing a leader, or too few of its replicas are up to elect one. isxctl repeats such requests by itself until its time limit. If it lasts: `isxctl status` says which nodes are missing.";
    /// Lost leadership before the proposal was accepted or committed.
    LeaderChanged = 1002, Retry, ThisAttempt, "the shard's leader changed before it accepted the request",
        "The request reached a node that stopped leading before the request was accepted. Repeating it with the same request id is safe.";
    /// Queue full.
    Busy = 1003, Retry, ThisAttempt, "the node has as many requests in hand as it allows",
        "A bound on waiting requests was reached. Slow down, or spread the load over more shards: `isxctl shard list` shows where it falls.";
    /// Routing did not converge.
    TooManyHops = 1004, Retry, ThisAttempt, "the request was handed on too often",
        "Nodes disagreed about where the shard is, more often than the router's hop limit allows. Their maps converge within seconds.";
    /// No shard known for the key.
    NoShard = 1005, Retry, ThisAttempt, "no shard is known for this key",
        "The router's map has no shard that holds this key. Just after a cluster starts or a service is created the map may be a moment behind.";
    /// Starting or stopping.
    NotServing = 1006, Retry, ThisAttempt, "the node is starting or stopping",
        "The node does not serve right now. Another node does.";
    /// The key is not in the shard that was named, or the epoch is old.
    StaleRoute = 1007, Retry, ThisAttempt, "the request was routed by an outdated map",
        "The shard no longer holds this key: it was split or moved after the sender learnt its map. The answer carries the newer descriptor; the client library routes again by itself.";
    /// Sealed for a merge.
    ShardFrozen = 1008, Retry, ThisAttempt, "the shard is being merged",
        "The shard stands still for the moment in which its left neighbour takes it over. isxctl and the client library repeat such requests by themselves. If the merge does not come about, the shard serves again by itself after five seconds; `isxctl health SHARD_STANDS_STILL` says what is in the way of that, and `isxctl shard thaw` ends it at once.";
    /// Another membership change.
    ChangePending = 1009, Retry, ThisAttempt, "another change of the shard's replicas is under way",
        "A shard changes its replicas one step at a time. The same request can be made again in a moment.";
    /// The learner is behind, or the others are.
    NotCaughtUp = 1010, Retry, ThisAttempt, "a replica has not caught up",
        "A replica must have nearly the whole log, and be heard from, before it may vote. The message names the replica and how far it is.";
    /// Not every replica has applied the seal.
    NotFrozenYet = 1011, Retry, ThisAttempt, "not all replicas of the shard are known to stand still",
        "A merge waits until every replica of the right shard has applied the freeze. The message names the nodes that are missing; if one stays away, give the merge up: it is never urgent.";
    /// Not let in yet.
    NodePending = 1012, Retry, ThisAttempt, "the node waits to be let in",
        "The host joined with a token that needs an operator's approval. It holds no certificate and takes part in nothing until `isxctl node approve` lets it in; `isxctl node reject` sends it away. `isxd join` goes on by itself once it is let in.";
    /// Frozen by an operator.
    ShardHeld = 1013, Retry, ThisAttempt, "an operator has frozen the shard",
        "`isxctl shard freeze` keeps writes away from a shard for a set time; reads go on. It ends by itself, `isxctl shard show` says when; `isxctl shard thaw` ends it at once.";
    /// Proposed and not heard of again in time.
    OutcomeUnknown = 1101, Unknown, None, "the outcome of the write is not known",
        "The write was handed to the shard's log and its outcome was not learnt in time: it may be committed now, later or never. Repeating it with the same request id is safe and gives the definite answer; `isxctl request show` asks without repeating.";
    /// Expected version differs.
    VersionConflict = 1201, Refused, Never, "the entity's version is not the one that was asked for",
        "`--if-version` named a version that is not the entity's current one. Read it again and decide.";
    /// Should not exist, does.
    Exists = 1202, Refused, Never, "the entity exists already",
        "`--if-absent` was given and the entity exists.";
    /// Does not exist.
    NotFound = 1203, Refused, Never, "there is no such entity",
        "The operation needs an existing entity (patch, delete).";
    /// Same id, other content.
    RequestIdReused = 1204, Refused, ThisAttempt, "the request id was used before for something else",
        "A request id names one write for ever. This one was already used for a write with other content to the same entity. `isxctl request show` tells what became of that one. Use a fresh id.";
    /// The receiver's rules.
    NotAccepted = 1205, Refused, Never, "the receiver does not accept this message",
        "The receiving entity's schema does not accept the message, or accepts it only in another state. The receiver is unchanged; the sender has been told with a message of its own, which `activity show` lists.";
    /// No such message or pair.
    NoSuchMessage = 1206, Refused, Never, "there is no such message outstanding",
        "The entity has no open pair with that receiver, or the message is applied already. `activity show` lists what is outstanding.";
    /// Messages caused by messages, too far.
    TooDeep = 1207, Refused, Never, "a message was caused by too long a chain of messages",
        "Messages that cause messages carry their depth, and beyond 16 they are refused: two entities were telling each other the same thing for ever. Look at the actions in the schemas of both.";
    /// A parent that its schema does not let go.
    HasChildren = 1208, Refused, Never, "the entity has children that would be left behind",
        "The schema's relation says `on_delete = \"refuse\"`: an entity with children is not deleted. Delete or move the children first; `isxctl SERVICE get KEY --with children` lists them.";
    /// An index was asked about before its shard knew of it.
    SchemaBehind = 1209, Refused, Never, "the shard has not heard of the newest schema yet",
        "What is asked for depends on whether a field has an index, and the shard's log does not hold the schema that says so. It takes a moment after `isxctl schema apply`; `isxctl index` tries again by itself, under a new request id.";
    /// No such tentative operation.
    NoSuchOperation = 1221, Refused, Never, "the entity has no such operation",
        "The entity has no tentative operation of that number with that holder: it never had, or it ended so long ago that 32 others have ended since. `activity operations` lists what it knows.";
    /// The tentative operation has ended, or is about to.
    OperationIsOver = 1222, Refused, Never, "the operation is decided already",
        "A tentative operation is decided once: confirmed or cancelled by its requester, or, after its deadline, expired by its holder. The message says which. What has expired must be reserved anew.";
    /// Less would be left than is reserved.
    PoolInUse = 1223, Refused, Never, "others have reserved of it",
        "The field is a pool, and the change would leave less in it than is set aside and taken; or the entity would be gone while something is set aside. `activity ledger --of` shows who has it; what is set aside comes back when it is cancelled or its deadline has passed.";
    /// Too many tentative operations.
    TooManyOperations = 1224, Refused, Never, "the entity has too many operations open",
        "A requester may have 1000 tentative operations open. Confirm or cancel some; `activity operations` lists them.";
    /// Not JSON, not an object, too deep, duplicate field.
    BadDocument = 1301, Refused, Never, "the document is not acceptable",
        "Documents are JSON objects in UTF-8, without duplicate field names, nested at most 64 deep, with at most 10,000 members in one object and 100,000 values in all. The message names the place.";
    /// Larger than allowed.
    TooLarge = 1302, Refused, Never, "the document or request is too large",
        "Documents are limited to 1 MiB, a write with its receivers to 2 MiB, and what one change may write with all the messages that it causes to 16 MiB. Send to fewer receivers at a time, or less to each.";
    /// Malformed request.
    BadRequest = 1303, Refused, ThisAttempt, "the request is not well-formed",
        "A name, key or parameter breaks its rules; the message says which.";
    /// Unknown service.
    NoService = 1304, Refused, ThisAttempt, "there is no such service",
        "The first part of the address names no service of this cluster. `isxctl service list` shows them.";
    /// A schema that is none, or does not fit the others.
    BadSchema = 1311, Refused, ThisAttempt, "the schema is not acceptable",
        "The text is not a schema, or does not fit the schemas of the services that it names; each problem begins with its place. `isxctl schema check -f FILE` shows the same without a cluster.";
    /// A document that is not what its schema says.
    AgainstSchema = 1312, Refused, Never, "the document is not what its service's schema says",
        "The message names each field, its value and the rule that it breaks. The same goes for every child of a combined object. `isxctl schema show SERVICE` prints the schema.";
    /// A new version that existing documents may not fit.
    BreakingSchema = 1313, Refused, ThisAttempt, "the new schema may refuse documents that exist",
        "A field, a value or a message that is allowed today would not be any more. `isxctl schema diff` lists what breaks, `isxctl schema apply --sample 1000` counts documents that would be refused; `--allow-breaking` applies it all the same.";
    /// Certificate's role does not allow it.
    Forbidden = 1401, Refused, ThisAttempt, "the client's role does not allow this",
        "Roles are in the client's certificate: viewer reads, writer also writes entities, admin also changes the cluster.";
    /// Handshake: other cluster.
    OtherCluster = 1402, Refused, ThisAttempt, "the peer belongs to another cluster",
        "The cluster ids differ. Check the endpoint and the context (`isxctl context show`).";
    /// Handshake: no common protocol.
    ProtocolVersion = 1403, Refused, ThisAttempt, "no protocol version in common",
        "The two programs are too far apart in version. Upgrade the older one.";
    /// Handshake: certificate does not prove the node id, or the store id changed.
    NotProven = 1404, Refused, ThisAttempt, "the peer is not what it says it is",
        "A certificate does not prove the node id that its holder claims, or the node's store is not the one it registered with: its disk was wiped, restored from an image or cloned. Such a node must not vote. Replace it under a new id.";
    /// The node was sent away.
    Removed = 1405, Refused, ThisAttempt, "the node is no member of the cluster any more",
        "The node has left the cluster, was replaced or forgotten. Its id is never used again; isxd ends with exit code 76 and is not to be restarted. To use the host again, remove its data and let it join as a new node.";
    /// Wiped, restored or cloned.
    OtherLife = 1406, Refused, ThisAttempt, "the node's disk is not the one that its peers know",
        "The disk of a node was wiped, restored from an older image, or cloned, so it may have forgotten what it acknowledged and must not vote or count as the node it was. isxd ends with exit code 78. Stop it. Let the host join again under a new id (`isxctl token create`, then `isxd join` with an empty directory) and put that in the old node's place: `isxctl node replace OLD --with NEW`. A copy that ran beside the original is only stopped.";
    /// Split point outside or at the edge.
    BadSplit = 1501, Refused, ThisAttempt, "the shard can't be split there",
        "The split point must lie inside the shard's range, behind its start. `isxctl shard show` prints the range.";
    /// Shard id unknown.
    NoSuchShard = 1502, Refused, ThisAttempt, "there is no such shard",
        "No shard with this id is known. `isxctl shard list` shows them all.";
    /// Descriptor changed since the plan.
    StaleEpoch = 1503, Refused, ThisAttempt, "the shard changed since this was planned",
        "The request was made for another epoch of the shard. Look again (`isxctl shard show`) and decide.";
    /// Target cannot lead.
    BadTarget = 1504, Refused, ThisAttempt, "that node can't do this",
        "The node named is no voter of the shard, or is not known.";
    /// Token refused.
    BadToken = 1505, Refused, ThisAttempt, "the join token is not valid",
        "The token is misspelt, expired, or made by another cluster. Make a new one: `isxctl token create`.";
    /// The change would cost the quorum.
    TooFewReplicas = 1506, Refused, ThisAttempt, "too few healthy replicas would be left",
        "After this change the shard would have fewer live, caught-up voters than a majority, or fewer than now and than its service wants. Add a replica first, or wait until the others have caught up.";
    /// Malformed membership change.
    BadChange = 1507, Refused, ThisAttempt, "the shard's replicas can't be changed like that",
        "A replica id is unknown, was used before, or its node has a replica of the shard already; the message says which.";
    /// Shards that do not fit.
    BadMerge = 1508, Refused, ThisAttempt, "these shards can't be merged, or the merge can't be taken back",
        "The left shard must end where the right one begins, in the same service, and both must have their replicas on the same nodes, all of them voters. A merge can be taken back only while the left shard has not taken the right one over.";
    /// Another operation is in the way.
    OpConflict = 1509, Refused, ThisAttempt, "another operation is in the way",
        "Two operations would pull at the same node or shard. `isxctl op show` tells about the other one; wait for it, or cancel it.";
    /// Unknown operation.
    NoSuchOp = 1510, Refused, ThisAttempt, "there is no such operation",
        "The directory does not know the operation: `isxctl op list --all` lists those it remembers.";
    /// The operation has ended.
    OpIsOver = 1511, Refused, ThisAttempt, "the operation has ended already",
        "An operation that is done, failed or cancelled can't be changed any more. `isxctl op undo` starts the inverse of one that has an inverse.";
    /// A safety check refused the operation.
    UnsafeOp = 1512, Refused, ThisAttempt, "a safety check refused the operation",
        "The change would leave shards without enough copies, zones or disk space. Each blocker is named with its object and the command that removes it.";
    /// Unknown node.
    NoSuchNode = 1513, Refused, ThisAttempt, "there is no such node",
        "The directory does not know the node: `isxctl node list` lists the members.";
    /// Made for another configuration.
    StalePlan = 1514, Refused, ThisAttempt, "the plan was made for another configuration of the cluster",
        "Nodes, shards, rules or services have changed since the plan was made, so that it may no longer be right or safe. `isxctl plan check` makes it anew and shows what is different; `--plan-out` writes a new one.";
    /// Unknown rule.
    NoSuchRule = 1515, Refused, ThisAttempt, "there is no such rule",
        "No rule with this name was set: `isxctl rule list` shows them. Rules that come from a service's own settings are changed with `isxctl service set`.";
    /// Disk nearly full.
    DiskFull = 1601, Refused, ThisAttempt, "the node's disk is nearly full",
        "Free space on a replica's disk fell below its reserve: reads and deletes go on, other writes are refused until there is room. It clears by itself.";
    /// Too many messages outstanding.
    OutboxFull = 1602, Refused, Never, "too many messages are outstanding",
        "An entity may have 10000 messages or 64 MiB of them outstanding and parked, counted until their receivers have applied them. It clears by itself when the receivers' shards are back: `activity list` shows whom they wait for.";
    /// Checksum mismatch.
    Corrupt = 1701, Corrupt, None, "stored data failed its check",
        "A row's checksum does not match. It was not returned. The node says which file; its replica must be rebuilt from its peers.";
    /// Should not happen.
    Internal = 1901, Bug, None, "isx broke a promise of its own",
        "Please report this with the node's log.";
    /// Too many messages outstanding in the shard.
    ShardOutboxFull = 1603, Refused, ThisAttempt, "too many messages of the shard are outstanding",
        "The entities of a shard may have a million messages, or 1 GiB of them, outstanding together, counted until their receivers have applied them. It clears by itself when the receivers' shards are back: `activity list` shows whom they wait for.";
    /// Unknown user.
    NoSuchUser = 1516, Refused, ThisAttempt, "there is no such user",
        "No user with this name was made: `isxctl user list` shows them, `isxctl user create` makes one.";
    /// A range of keys in a hashed service, or the reverse.
    OtherKeyOrder = 1305, Refused, ThisAttempt, "the service's keys are in another order",
        "A hashed service has no ranges of keys. isxctl, the client library and the HTTP gateway then read all of it and filter. A continuation or a watch token of a service that was dropped and made anew can't be used: begin again.";
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ISX-{}", self.number())
    }
}

/// An error as a node answers it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{text} ({code})")]
pub struct WireError {
    /// Which error.
    pub code: Code,
    /// What happened, for a person.
    pub text: String,
    /// The entity's current version, where that is what the error is about.
    pub version: Option<u64>,
    /// When to try again. Unit: ms. 0 where that is not the question.
    pub retry_after_ms: u32,
    /// What a safety check found in the way.
    pub blockers: Vec<OpBlocker>,
}

/// What no text of an error may say.
const CLAIMS: [&str; 2] = ["; nothing was changed", "; nothing was done"];

/// The text without what it says of other attempts.
pub fn without_claims(mut text: String) -> String {
    for claim in CLAIMS {
        if text.contains(claim) {
            text = text.replace(claim, "");
        }
    }
    text
}

impl WireError {
    /// An error with its text: what failed and why. Whether anything was changed is said by the sender, which knows what became of all
    /// attempts; where a text says so it is taken out, for it may be more than the code's [`Proof`].
    pub fn new(code: Code, text: impl Into<String>) -> Self {
        Self {
            code,
            text: without_claims(text.into()),
            version: None,
            retry_after_ms: 0,
            blockers: Vec::new(),
        }
    }

    /// What can be done about it.
    pub fn class(&self) -> Class {
        self.code.class()
    }
}

/// What the attempts of one request have told their sender. The strongest of it counts, never the last: an attempt that may
/// have been done stays one, whatever a later one is told.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Knowledge {
    /// An attempt may have been done, or may still be.
    is_open: bool,
    /// No attempt was or ever will be.
    is_refused: bool,
}

impl Knowledge {
    /// An attempt was sent and its answer will not be heard.
    pub fn lost(&mut self) {
        self.is_open = true;
    }

    /// An attempt was answered with an error; `speaks_for_all` where [`super::request::Request::speaks_for_all`] says so.
    pub fn told(&mut self, code: Code, speaks_for_all: bool) {
        match code.proof() {
            Proof::None => self.is_open = true,
            Proof::Never if speaks_for_all => self.is_refused = true,
            Proof::Never | Proof::ThisAttempt => {}
        }
    }

    /// Whether the request may have been done or may still be, when no other attempt is under way.
    pub fn may_be_done(&self) -> bool {
        self.is_open && !self.is_refused
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each code says "not done" only as far as its class allows, and its explanation claims what its proof does.
    #[test]
    fn every_code_has_the_proof_that_its_class_needs() {
        for &code in Code::ALL {
            let says_not_done = matches!(code.class(), Class::Retry | Class::Refused);
            assert_eq!(code.proof() != Proof::None, says_not_done, "{code}");
            // What is proven for ever is of no use to try again.
            assert!(code.proof() != Proof::Never || code.class() == Class::Refused, "{code}");
            let claims = ["othing was changed", "othing was done", "othing happened"];
            let own_words = code
                .explain()
                .strip_suffix(text_of(code.proof()))
                .expect("it ends with its proof");
            for claim in claims {
                assert!(
                    !own_words.contains(claim),
                    "{code} claims more than its proof: {own_words}"
                );
            }
            assert!(claims.iter().all(|claim| !code.title().contains(claim)), "{code}");
        }
        let mut numbers: Vec<u16> = Code::ALL.iter().map(|code| code.number()).collect();
        numbers.sort_unstable();
        numbers.dedup();
        assert_eq!(numbers.len(), Code::ALL.len(), "a number is used twice");
    }

    fn text_of(proof: Proof) -> &'static str {
        match proof {
            Proof::None => proof_text!(None),
            Proof::ThisAttempt => proof_text!(ThisAttempt),
            Proof::Never => proof_text!(Never),
        }
    }

    #[test]
    fn a_text_says_nothing_of_other_attempts() {
        for claim in CLAIMS {
            let error = WireError::new(Code::DiskFull, format!("the disk is nearly full{claim}. Wait"));
            assert_eq!(error.to_string(), "the disk is nearly full. Wait (ISX-1601)");
        }
    }

    /// All codes, after an attempt that was lost and without one: "not done" is known where the code proves it for all
    /// attempts, or where all attempts were told so.
    #[test]
    fn what_is_known_is_never_weakened_by_a_later_answer() {
        for &first in Code::ALL {
            for &last in Code::ALL {
                for (was_lost, speaks_for_all) in [(false, false), (false, true), (true, false), (true, true)] {
                    let mut known = Knowledge::default();
                    if was_lost {
                        known.lost();
                    }
                    known.told(first, speaks_for_all);
                    let before = known;
                    known.told(last, speaks_for_all);
                    let codes = [first, last];
                    let never = speaks_for_all && codes.iter().any(|code| code.proof() == Proof::Never);
                    let open = was_lost || codes.iter().any(|code| code.proof() == Proof::None);
                    assert_eq!(known.may_be_done(), open && !never, "{first} then {last}");
                    let never_before = speaks_for_all && first.proof() == Proof::Never;
                    assert!(
                        !never_before || !known.may_be_done(),
                        "{first} then {last} forgot the first"
                    );
                    assert!(
                        !before.may_be_done() || known.may_be_done() || never,
                        "{last} alone does not say what became of an earlier attempt"
                    );
                }
            }
        }
    }
}
