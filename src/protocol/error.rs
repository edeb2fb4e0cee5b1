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
    /// An internal error. Please report it.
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
        " The request may have taken effect."
    };
    (ThisAttempt) => {
        " This attempt changed nothing; an earlier one under the same request id may have."
    };
    (Never) => {
        " No attempt under this request id has changed the entity, and none will, if the first was made within the last ten minutes."
    };
}

macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident = $number:literal, $class:ident, $proof:ident, $title:literal $(=> $summary:literal)?, $explain:literal;)*) => {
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

            /// A few words that never change: apply puts them into the answer to a retried write. Display [`Code::summary`].
            pub fn title(self) -> &'static str { match self { $(Code::$name => $title,)* } }

            /// The heading that `isxctl` displays.
            pub fn summary(self) -> &'static str { match self { $(Code::$name => [$($summary,)? $title][0],)* } }

            /// A paragraph for `isxctl explain`.
            pub fn explain(self) -> &'static str { match self { $(Code::$name => concat!($explain, proof_text!($proof)),)* } }
        }
    };
}

codes! {
    // Variant = number, class, proof, title => summary (if it differs), explanation.
    /// No leader known.
    NoLeader = 1001, Retry, ThisAttempt, "the shard has no leader at the moment" => "the shard has no leader",
        "The shard is electing a leader, or too few replicas are up to elect one. isxctl retries until its timeout. If the error persists, `isxctl status` shows which nodes are down.";
    /// Lost leadership before the proposal was accepted or committed.
    LeaderChanged = 1002, Retry, ThisAttempt, "the shard's leader changed before it accepted the request" => "the shard's leader changed",
        "The node lost leadership before it accepted the request. Retry with the same request id.";
    /// Queue full.
    Busy = 1003, Retry, ThisAttempt, "the node has as many requests in hand as it allows" => "too many requests",
        "The node or the caller reached a request limit. Slow down, or spread the load over more shards. `isxctl shard list` shows the load per shard.";
    /// Routing did not converge.
    TooManyHops = 1004, Retry, ThisAttempt, "the request was handed on too often" => "forwarding hop limit exceeded",
        "The request was forwarded too many times because nodes disagree about the shard's location. Their shard maps converge within seconds; retry.";
    /// No shard known for the key.
    NoShard = 1005, Retry, ThisAttempt, "no shard is known for this key",
        "The router's shard map does not cover this key. The map can lag briefly after a cluster starts or a service is created; retry.";
    /// Starting or stopping.
    NotServing = 1006, Retry, ThisAttempt, "the node is starting or stopping",
        "This node is not serving requests. Retry on another node.";
    /// The key is not in the shard that was named, or the epoch is old.
    StaleRoute = 1007, Retry, ThisAttempt, "the request was routed by an outdated map" => "stale shard map",
        "The shard was split or moved after the sender fetched its map. The response includes the new shard descriptor, and the client library reroutes automatically.";
    /// Sealed for a merge.
    ShardFrozen = 1008, Retry, ThisAttempt, "the shard is being merged",
        "The shard pauses reads and writes while its left neighbour absorbs it. isxctl and the client library retry automatically. If the merge stalls, the shard requests an abort after five seconds; `isxctl shard thaw` requests it immediately. `isxctl health SHARD_STANDS_STILL` shows what blocks the abort.";
    /// Another membership change.
    ChangePending = 1009, Retry, ThisAttempt, "another change of the shard's replicas is under way" => "a membership change is in progress",
        "A shard makes one membership change at a time. Retry shortly.";
    /// The learner is behind, or the others are.
    NotCaughtUp = 1010, Retry, ThisAttempt, "a replica has not caught up",
        "A replica must be reachable and have nearly the whole log before it can vote. The message names the replica and its progress.";
    /// Not every replica has applied the seal.
    NotFrozenYet = 1011, Retry, ThisAttempt, "not all replicas of the shard are known to stand still" => "not all replicas have confirmed the freeze",
        "A merge waits until every replica of the right shard has applied the freeze, and every replica of the left shard has its data. The message names the missing nodes. If one stays down, cancel the merge.";
    /// Not let in yet.
    NodePending = 1012, Retry, ThisAttempt, "the node waits to be let in" => "the node is awaiting approval",
        "The join token requires an operator's approval, and the host has no certificate until then. Run `isxctl node approve` or `isxctl node reject`. After approval, `isxd join` continues automatically.";
    /// Frozen by an operator.
    ShardHeld = 1013, Retry, ThisAttempt, "an operator has frozen the shard" => "the shard is frozen, or its cluster is not serving",
        "`isxctl shard freeze` blocks writes for a set time; reads continue. `isxctl shard show` shows when the freeze expires, and `isxctl shard thaw` lifts it immediately. A standby, a retired cluster and a cluster that is being restored give this code for reads too; `isxctl health` says which it is.";
    /// Proposed and not heard of again in time.
    OutcomeUnknown = 1101, Unknown, None, "the outcome of the write is not known" => "write outcome unknown",
        "The write was proposed to the shard's log, but no result arrived in time. It may be committed now, later or never. Retry with the same request id to get the result, or look it up with `isxctl request show`.";
    /// Expected version differs.
    VersionConflict = 1201, Refused, Never, "the entity's version is not the one that was asked for" => "version conflict",
        "The entity is not at the version given by `--if-version`. Read it again before you retry.";
    /// Should not exist, does.
    Exists = 1202, Refused, Never, "the entity exists already" => "the entity already exists",
        "`--if-absent` was given and the entity exists.";
    /// Does not exist.
    NotFound = 1203, Refused, Never, "there is no such entity" => "entity not found",
        "The operation, such as a patch or delete, requires an existing entity.";
    /// Same id, other content.
    RequestIdReused = 1204, Refused, ThisAttempt, "the request id was used before for something else" => "request id reused for a different write",
        "The entity has a record of a different write with this request id. Records expire, but are kept for at least ten minutes. `isxctl request show` shows the earlier outcome. Use a new id for each write.";
    /// The receiver's rules.
    NotAccepted = 1205, Refused, Never, "the receiver does not accept this message" => "the receiver refused the message",
        "The receiver's schema does not accept this message, or not in the receiver's current state. The receiver is unchanged. The sender gets a refusal, which `activity show` lists.";
    /// No such message or pair.
    NoSuchMessage = 1206, Refused, Never, "there is no such message outstanding" => "pending message not found",
        "The entity has no open session with that receiver, or the message was already applied. `activity show` lists pending messages.";
    /// Messages caused by messages, too far.
    TooDeep = 1207, Refused, Never, "a message was caused by too long a chain of messages" => "message chain too deep",
        "A chain of messages that trigger further messages is limited to a depth of 16. Check the actions in the schemas for a loop.";
    /// A parent that its schema does not let go.
    HasChildren = 1208, Refused, Never, "the entity has children that would be left behind" => "the entity still has children",
        "The relation has `on_delete = \"refuse\"`. Delete or move the children first; `isxctl entity SERVICE get KEY --with children` lists them.";
    /// An index was asked about before its shard knew of it.
    SchemaBehind = 1209, Refused, Never, "the shard has not heard of the newest schema yet" => "the shard does not have the latest schema yet",
        "The request depends on an index change that has not reached the shard. This lasts a moment after `isxctl schema apply`. `isxctl index` retries automatically with a new request id.";
    /// No such tentative operation.
    NoSuchOperation = 1221, Refused, Never, "the entity has no such operation" => "reservation not found",
        "The entity has no reservation with this number and holder. It keeps open reservations and the last 1,000 that ended; `activity operations` lists them.";
    /// The tentative operation has ended, or is about to.
    OperationIsOver = 1222, Refused, Never, "the operation is decided already" => "the reservation is already decided",
        "The reservation was confirmed, cancelled or expired; the message says which. The decision is final. If it expired, reserve again.";
    /// Less would be left than is reserved.
    PoolInUse = 1223, Refused, Never, "others have reserved of it" => "the change conflicts with existing reservations",
        "The change would shrink a pool below its reserved and consumed amounts, or delete an entity with open reservations. `activity ledger --of` lists them. Cancel them, or wait until they expire.";
    /// Too many tentative operations.
    TooManyOperations = 1224, Refused, Never, "the entity has too many operations open" => "too many open reservations",
        "A requester can have 1,000 open reservations. Confirm or cancel some; `activity operations` lists them.";
    /// Not JSON, not an object, too deep, duplicate field.
    BadDocument = 1301, Refused, Never, "the document is not acceptable" => "invalid document",
        "A document must be a UTF-8 JSON object without duplicate field names. The limits are 64 levels of nesting, 10,000 members per object and 100,000 values in total. The message gives the location of the error.";
    /// Larger than allowed.
    TooLarge = 1302, Refused, Never, "the document or request is too large",
        "The limits are 1 MiB per document, 2 MiB per write including its receivers, and 16 MiB per change including the messages it causes. Send less data, or send to fewer receivers at a time.";
    /// Malformed request.
    BadRequest = 1303, Refused, ThisAttempt, "the request is not well-formed" => "invalid request",
        "A name, key or parameter is invalid; the message says which.";
    /// Unknown service.
    NoService = 1304, Refused, ThisAttempt, "there is no such service" => "service not found",
        "The cluster has no service with this name. `isxctl service list` lists the services.";
    /// A schema that is none, or does not fit the others.
    BadSchema = 1311, Refused, ThisAttempt, "the schema is not acceptable" => "invalid schema",
        "The schema is malformed or conflicts with a schema that it references. The message locates each problem. `isxctl schema check -f FILE` runs the same checks offline.";
    /// A document that is not what its schema says.
    AgainstSchema = 1312, Refused, Never, "the document is not what its service's schema says" => "the document violates the schema",
        "The message names each invalid field, its value and the rule that it breaks, including fields of children in a combined object. `isxctl schema show SERVICE` prints the schema.";
    /// A new version that existing documents may not fit.
    BreakingSchema = 1313, Refused, ThisAttempt, "the new schema may refuse documents that exist" => "breaking schema change",
        "The new schema rejects a field, value or message that is valid today. `isxctl schema diff` lists the breaking changes, and `isxctl schema apply --sample 1000` tests existing documents. Pass `--allow-breaking` to apply it anyway.";
    /// Certificate's role does not allow it.
    Forbidden = 1401, Refused, ThisAttempt, "the client's role does not allow this" => "permission denied",
        "The role in the client's certificate or token does not allow this request. A viewer can read, a writer can also write entities, and an admin can also change the cluster. The error also occurs outside the scope of a user, after its removal, and with a revoked certificate.";
    /// Handshake: other cluster.
    OtherCluster = 1402, Refused, ThisAttempt, "the peer belongs to another cluster",
        "The cluster ids differ. Check the endpoint and the context (`isxctl context show`).";
    /// Handshake: no common protocol.
    ProtocolVersion = 1403, Refused, ThisAttempt, "no protocol version in common" => "incompatible protocol versions",
        "The two programs share no protocol version. Upgrade the older one. A cluster upgrades one release at a time, or with all its nodes stopped.";
    /// Handshake: certificate does not prove the node id, or the store id changed.
    NotProven = 1404, Refused, ThisAttempt, "the peer is not what it says it is" => "peer identity not verified",
        "The certificate does not match the claimed node id, or the node's store is not the one it registered. A node whose disk was wiped, restored or cloned must not vote. Replace it under a new id.";
    /// The node was sent away.
    Removed = 1405, Refused, ThisAttempt, "the node is no member of the cluster any more" => "the node was removed from the cluster",
        "The node left, or was replaced or forgotten. Node ids are never reused. isxd exits with 76; do not restart it. To reuse the host, delete its data and join it as a new node.";
    /// Wiped, restored or cloned.
    OtherLife = 1406, Refused, ThisAttempt, "the node's disk is not the one that its peers know" => "the node's disk was wiped, restored or cloned",
        "The node may have lost acknowledged writes, so it must not vote. Stop it. If it is a clone of a running node, that is all. Otherwise join the host under a new id (`isxctl token create`, then `isxd join` with an empty directory) and run `isxctl node replace OLD --with NEW`. isxd exits with 78 for this error, but also for an invalid configuration: read its message before you replace a node.";
    /// Split point outside or at the edge.
    BadSplit = 1501, Refused, ThisAttempt, "the shard can't be split there" => "invalid split point",
        "The split point must be inside the shard's range and after its start. `isxctl shard show` prints the range.";
    /// Shard id unknown.
    NoSuchShard = 1502, Refused, ThisAttempt, "there is no such shard" => "shard not found",
        "No shard has this id. `isxctl shard list` lists the shards.";
    /// Descriptor changed since the plan.
    StaleEpoch = 1503, Refused, ThisAttempt, "the shard changed since this was planned" => "stale shard epoch",
        "The shard's range or replicas changed after the request was prepared. Check `isxctl shard show` before you retry.";
    /// Target cannot lead.
    BadTarget = 1504, Refused, ThisAttempt, "that node can't do this" => "invalid target node",
        "The node is unknown, or is not a voter of the shard.";
    /// Token refused.
    BadToken = 1505, Refused, ThisAttempt, "the join token is not valid" => "invalid join token",
        "The token is mistyped, expired or from another cluster. Create a new one with `isxctl token create`.";
    /// The change would cost the quorum.
    TooFewReplicas = 1506, Refused, ThisAttempt, "too few healthy replicas would be left",
        "The change would leave the shard without a quorum of live, caught-up voters, or reduce them below the configured replica count. Add a replica first, or wait for the others to catch up.";
    /// Malformed membership change.
    BadChange = 1507, Refused, ThisAttempt, "the shard's replicas can't be changed like that" => "invalid membership change",
        "The replica id is unknown or was used before, or the node already has a replica of the shard; the message says which.";
    /// Shards that do not fit.
    BadMerge = 1508, Refused, ThisAttempt, "these shards can't be merged, or the merge can't be taken back" => "the merge cannot be started or aborted",
        "The shards must be adjacent, in the same service and on the same nodes, and every replica must be a voter. A merge can be aborted only until the left shard absorbs the right one.";
    /// Another operation is in the way.
    OpConflict = 1509, Refused, ThisAttempt, "another operation is in the way" => "conflicting operation in progress",
        "Another operation is changing the same node or shard. Inspect it with `isxctl op show`, then wait for it or cancel it.";
    /// Unknown operation.
    NoSuchOp = 1510, Refused, ThisAttempt, "there is no such operation" => "operation not found",
        "The cluster has no record of this operation. `isxctl op list --all` lists the recorded ones.";
    /// The operation has ended.
    OpIsOver = 1511, Refused, ThisAttempt, "the operation has ended already" => "the operation has already finished",
        "A completed, failed or cancelled operation cannot be changed. `isxctl op undo` starts its inverse, if it has one.";
    /// A safety check refused the operation.
    UnsafeOp = 1512, Refused, ThisAttempt, "a safety check refused the operation",
        "The change would leave shards without enough replicas, zones or disk space. The message lists each blocker and a command to resolve it.";
    /// Unknown node.
    NoSuchNode = 1513, Refused, ThisAttempt, "there is no such node" => "node not found",
        "The cluster has no such node. `isxctl node list` lists the members.";
    /// Made for another configuration.
    StalePlan = 1514, Refused, ThisAttempt, "the plan was made for another configuration of the cluster" => "the plan is out of date",
        "Nodes, shards, rules or services changed after the plan was saved, so it may be unsafe. `isxctl plan check` shows the differences. Save a new plan with `--plan-out`.";
    /// Unknown rule.
    NoSuchRule = 1515, Refused, ThisAttempt, "there is no such rule" => "rule not found",
        "No rule has this name; `isxctl rule list` lists the rules. Use `isxctl service set` to change a rule that is derived from service settings.";
    /// Disk nearly full.
    DiskFull = 1601, Refused, ThisAttempt, "the node's disk is nearly full" => "a disk or a quota is full",
        "Free space on a replica's disk is below the reserve, or the service has reached its quota (`isxctl quota list`); the message says which. Reads and deletes continue. Other writes resume automatically when you free some space. A node whose data files were deleted refuses all writes with this code: see `isxctl health DATA_DELETED`.";
    /// Too many messages outstanding.
    OutboxFull = 1602, Refused, Never, "too many messages are outstanding" => "the entity's outbox is full",
        "An entity can have 10,000 pending and parked messages, or 64 MiB of them. The outbox drains as receivers apply them. `activity list` shows which receivers are behind.";
    /// Checksum mismatch.
    Corrupt = 1701, Corrupt, None, "stored data failed its check" => "stored data is corrupt",
        "A row failed its checksum and was not returned. The node reports the file. The replica must be rebuilt from its peers; check `isxctl health`.";
    /// Should not happen.
    Internal = 1901, Bug, None, "isx broke a promise of its own" => "internal error",
        "This is a bug in isx. Please report it with the node's log.";
    /// Too many messages outstanding in the shard.
    ShardOutboxFull = 1603, Refused, ThisAttempt, "too many messages of the shard are outstanding" => "the shard's outbox is full",
        "A shard can have one million pending messages, or 1 GiB of them. The outbox drains as receivers apply them. `activity list` shows which receivers are behind.";
    /// Unknown user.
    NoSuchUser = 1516, Refused, ThisAttempt, "there is no such user" => "user not found",
        "No user has this name. `isxctl user list` lists the users, and `isxctl user create` adds one.";
    /// A range of keys in a hashed service, or the reverse.
    OtherKeyOrder = 1305, Refused, ThisAttempt, "the service's keys are in another order" => "key order mismatch",
        "A hashed service cannot be read by key range; isxctl, the client library and the HTTP gateway scan and filter it instead. If the service was dropped and recreated, its old continuation and watch tokens are invalid: start again without the token.";
    /// A condition of a commit is false.
    ConditionFailed = 1240, Refused, Never, "a condition is false" => "a condition is false",
        "A condition of the commit, such as `--if 'spend<=95'`, does not hold. The message names it and the value found.";
    /// A part of a commit does not fit the entity.
    BadOperation = 1241, Refused, Never, "the operation cannot be applied" => "the operation cannot be applied",
        "A part of the commit does not fit the entity: an unknown field, a wrong type, an overflow, or an amount that the reservation does not have. The message names the part.";
    /// Outside the retained history.
    NotRetained = 1210, Refused, ThisAttempt, "the history does not reach that far" => "outside the retained history",
        "The service keeps no history, or the time or version is older than its history. The message says how far back the history reaches. `isxctl service set --keep-history` sets the retention for future changes.";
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
            assert!(
                claims
                    .iter()
                    .all(|claim| !code.title().contains(claim) && !code.summary().contains(claim)),
                "{code}"
            );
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
