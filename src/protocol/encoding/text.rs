//! What texts and byte strings from outside may be: one line for each field, with its length and its alphabet.
//!
//! [`check`] looks at a whole request, or a whole change of the directory, through its own way of being written: it meets
//! every text in it by type and field, and refuses one that has no line here. So a field can't be forgotten, neither here
//! nor in a new request. The directory checks again when it applies a change: what was let in by a node with a
//! mistake must not stay.
use std::cell::Cell;
use std::fmt;
use std::sync::LazyLock;

use serde::Serialize;
use serde::ser::{self, Serializer};

use crate::activity::{NAME_BYTES_MAX, REASON_BYTES_MAX};
use crate::codec::DOCUMENT_BYTES_MAX;
use crate::error::{Code, WireError};
use crate::key::{self, SERVICE_NAME_BYTES_MAX};
use crate::member::{self, LABEL_BYTES_MAX};
use crate::schema::{SCHEMA_BYTES_MAX, index};
use crate::user::USER_NAME_BYTES_MAX;

/// Longest name of a rule, or version of a program. Unit: bytes.
pub const WORD_BYTES_MAX: usize = 64;
/// Longest `host:port`: a DNS name has 253 bytes at most. Unit: bytes.
pub const ADDRESS_BYTES_MAX: usize = 261;
/// Longest value of a label. Unit: bytes.
pub const VALUE_BYTES_MAX: usize = 255;
/// Longest certificate signing request; an elliptic key's has under 1 KiB. Unit: bytes.
pub const PEM_BYTES_MAX: usize = 16 << 10;
/// Longest join token. Unit: bytes.
pub const TOKEN_BYTES_MAX: usize = 1 << 10;
/// Longest mark of where a listing ended. Unit: bytes.
pub const RESUME_BYTES_MAX: usize = 4 << 10;
/// Longest position: an index's service, and an entry's key. Unit: bytes.
pub const POSITION_BYTES_MAX: usize = SERVICE_NAME_BYTES_MAX + 4 + NAME_BYTES_MAX + 1 + index::ENTRY_KEY_BYTES_MAX + 1;

/// What a text is made of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Alphabet {
    /// The name of a service, or of an index.
    Service,
    /// The key of an entity: no control characters.
    Key,
    /// Letters and digits of ASCII, `.`, `_`, `-`, `:` and `@`.
    Word,
    /// The name of a node or a zone.
    Label,
    /// What an address is made of: a word with `[`, `]` and `%`.
    Address,
    /// What can be seen, and spaces; no control characters.
    Line,
    /// The same, and ends of lines and tabs.
    Lines,
    /// Any bytes, or any text where another check knows more.
    Any,
}

/// What one field may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rule {
    /// Type, or type and variant.
    pub of: &'static str,
    /// Field.
    pub field: &'static str,
    /// Fewest bytes.
    pub min: usize,
    /// Most bytes.
    pub max: usize,
    /// What it is made of.
    pub alphabet: Alphabet,
}

macro_rules! rules {
    ($($of:literal $field:literal: $min:literal, $max:expr, $alphabet:ident;)*) => {
        /// All of them, in the order of their names.
        pub const RULES: &[Rule] = &[$(Rule {
            of: $of, field: $field, min: $min, max: $max, alphabet: Alphabet::$alphabet,
        },)*];
    };
}

rules! {
    // A node words these, from what was asked of it; the directory cuts them.
    "AccessChange::CreateUser" "name": 1, USER_NAME_BYTES_MAX, Word;
    "AccessChange::Revoke" "key": 1, crate::access_list::KEY_ID_LENGTH, Word;
    "AccessChange::SetScope" "name": 1, USER_NAME_BYTES_MAX, Word;
    "Allowed" "name": 1, LABEL_BYTES_MAX, Label;
    "Allowed" "zone": 1, LABEL_BYTES_MAX, Label;
    "Answer::Refused" "0": 0, REASON_BYTES_MAX, Lines;
    "Answer::Replied" "0": 0, crate::inbox::DATA_BYTES_MAX, Any;
    "AuditEntry" "about": 0, SCHEMA_BYTES_MAX, Any;
    "AuditEntry" "call": 0, SCHEMA_BYTES_MAX, Any;
    "AuditEntry" "who": 0, SCHEMA_BYTES_MAX, Any;
    "BodyOf::Answer" "token": 0, REASON_BYTES_MAX, Line;
    "BodyOf::Ask" "action": 0, NAME_BYTES_MAX, Line;
    "BodyOf::Ask" "params": 0, DOCUMENT_BYTES_MAX, Any;
    "BodyOf::Ask" "token": 0, REASON_BYTES_MAX, Line;
    "BodyOf::Attach" "relation": 0, NAME_BYTES_MAX, Line;
    "BodyOf::Attach" "values": 0, NAME_BYTES_MAX, Line;
    "BodyOf::Call" "action": 0, NAME_BYTES_MAX, Line;
    "BodyOf::Call" "params": 0, DOCUMENT_BYTES_MAX, Any;
    "BodyOf::Cancelled" "by": 0, REASON_BYTES_MAX, Line;
    "BodyOf::Decided" "reason": 0, REASON_BYTES_MAX, Lines;
    "BodyOf::Detach" "field": 0, NAME_BYTES_MAX, Line;
    "BodyOf::Leave" "relation": 0, NAME_BYTES_MAX, Line;
    "BodyOf::Merge" "patch": 0, DOCUMENT_BYTES_MAX, Any;
    "BodyOf::Put" "document": 0, DOCUMENT_BYTES_MAX, Any;
    "BodyOf::Refused" "action": 0, NAME_BYTES_MAX, Line;
    "BodyOf::Refused" "reason": 0, REASON_BYTES_MAX, Lines;
    "BodyOf::Reply" "action": 0, NAME_BYTES_MAX, Line;
    "BodyOf::Reply" "params": 0, DOCUMENT_BYTES_MAX, Any;
    "BodyOf::Reply" "reply": 0, crate::inbox::REPLY_BYTES_MAX, Any;
    "BodyOf::Reserve" "resource": 0, NAME_BYTES_MAX, Line;
    "BodyOf::Retract" "reason": 0, REASON_BYTES_MAX, Lines;
    "BodyOf::Retract" "token": 0, REASON_BYTES_MAX, Line;
    "BodyOf::Timer" "action": 0, NAME_BYTES_MAX, Line;
    "BodyOf::Timer" "name": 0, NAME_BYTES_MAX, Line;
    "BodyOf::Timer" "params": 0, DOCUMENT_BYTES_MAX, Any;
    "BodyOf::Withdrawn" "by": 0, REASON_BYTES_MAX, Line;
    "Change::Activity" "because": 0, REASON_BYTES_MAX, Line;
    "Change::Activity" "by": 0, REASON_BYTES_MAX, Line;
    "Change::Patch" "0": 0, DOCUMENT_BYTES_MAX, Any;
    "Change::Post" "0": 0, DOCUMENT_BYTES_MAX, Any;
    "Change::Put" "0": 0, DOCUMENT_BYTES_MAX, Any;
    "Change::PutFor" "document": 0, DOCUMENT_BYTES_MAX, Any;
    "Change::PutUntil" "document": 0, DOCUMENT_BYTES_MAX, Any;
    "Change::Reindex" "field": 0, NAME_BYTES_MAX, Line;
    "Change::Reindex" "stale": 1, index::ENTRY_KEY_BYTES_MAX, Key;
    "Cursor" "row": 0, RESUME_BYTES_MAX, Any;
    "CutPart" "records": 0, crate::backup::RECORDS_BYTES_MAX, Any;
    "CutPart" "removed": 0, DOCUMENT_BYTES_MAX, Any;
    "DirectoryCommand::BeginDrop" "name": 1, SERVICE_NAME_BYTES_MAX, Service;
    "DirectoryCommand::CancelDrop" "because": 0, REASON_BYTES_MAX, Any;
    "DirectoryCommand::CancelDrop" "name": 1, SERVICE_NAME_BYTES_MAX, Service;
    "DirectoryCommand::FinishDrop" "name": 1, SERVICE_NAME_BYTES_MAX, Service;
    "DirectoryCommand::Order" "by": 0, REASON_BYTES_MAX, Line;
    "DirectoryCommand::Rebuilt" "name": 1, POSITION_BYTES_MAX, Service;
    "DirectoryCommand::SetService" "name": 1, POSITION_BYTES_MAX, Service;
    "DirectoryCommand::SetSettings" "by": 0, REASON_BYTES_MAX, Line;
    "DirectoryStep::AddDestination" "id": 1, WORD_BYTES_MAX, Word;
    "DirectoryStep::Begin" "backup": 1, WORD_BYTES_MAX, Word;
    "DirectoryStep::FollowerFailed" "error": 0, crate::backup::REPORT_BYTES_MAX, Line;
    "DirectoryStep::Record" "backup": 1, WORD_BYTES_MAX, Word;
    "DirectoryStep::Reinstate" "successor": 1, WORD_BYTES_MAX, Word;
    "DirectoryStep::Report" "error": 0, crate::backup::REPORT_BYTES_MAX, Line;
    "DirectoryStep::Retire" "successor": 1, WORD_BYTES_MAX, Word;
    "DirectoryStep::SetAncestors" "clusters": 1, WORD_BYTES_MAX, Word;
    "DirectoryStep::SetSchemas" "unbuilt": 1, POSITION_BYTES_MAX, Service;
    "Edit" "value": 1, DOCUMENT_BYTES_MAX, Any;
    "Edit::History" "0": 1, POSITION_BYTES_MAX, Service;
    "Edit::ReclaimAfter" "0": 1, POSITION_BYTES_MAX, Service;
    "Edit::Service" "0": 1, POSITION_BYTES_MAX, Service;
    "Erasure" "service": 1, POSITION_BYTES_MAX, Service;
    "EventFilter" "about": 1, POSITION_BYTES_MAX, Line;
    "Examined" "conflict": 0, RESUME_BYTES_MAX, Any;
    "Examined" "fields": 0, WORD_BYTES_MAX * 4, Any;
    "Examined" "foreign": 0, RESUME_BYTES_MAX, Any;
    "Extras" "confirmed": 1, NAME_BYTES_MAX, Line;
    "FollowStep::Begin" "collector": 1, VALUE_BYTES_MAX, Word;
    "FollowStep::Claim" "collector": 1, VALUE_BYTES_MAX, Word;
    "FollowStep::Report" "collector": 1, VALUE_BYTES_MAX, Word;
    "FollowStep::Report" "error": 0, crate::backup::REPORT_BYTES_MAX, Line;
    "Goal::scatter" "service": 1, POSITION_BYTES_MAX, Service;
    "Goal::split" "at": 0, index::ENTRY_KEY_BYTES_MAX, Key;
    "Grant" "prefix": 0, key::ENTITY_KEY_BYTES_MAX, Key;
    "Grant" "service": 1, SERVICE_NAME_BYTES_MAX, Service;
    "HandlerName" "handler": 1, WORD_BYTES_MAX, Word;
    "HandlerName" "service": 1, SERVICE_NAME_BYTES_MAX, Service;
    "HistoryCommand::Erase" "resume": 0, RESUME_BYTES_MAX, Any;
    "HistoryCommand::Erase" "user": 0, REASON_BYTES_MAX, Line;
    "HistoryCommand::Erasure" "user": 0, REASON_BYTES_MAX, Line;
    "HistorySearch" "resume": 0, RESUME_BYTES_MAX, Any;
    "HistorySearch" "user": 1, REASON_BYTES_MAX, Line;
    "HistoryTrim" "rows": 1, RESUME_BYTES_MAX, Any;
    "HttpToken" "by": 0, REASON_BYTES_MAX, Line;
    "InboxWrite::Call" "data": 0, crate::inbox::DATA_BYTES_MAX, Any;
    "InboxWrite::Call" "handler": 1, WORD_BYTES_MAX, Word;
    "InboxWrite::CallWithDeadline" "data": 0, crate::inbox::DATA_BYTES_MAX, Any;
    "InboxWrite::CallWithDeadline" "handler": 1, WORD_BYTES_MAX, Word;
    "InboxWrite::Clear" "by": 0, REASON_BYTES_MAX, Line;
    "InboxWrite::Skip" "by": 0, REASON_BYTES_MAX, Line;
    "InboxWrite::ToRun" "action": 1, WORD_BYTES_MAX, Word;
    "InboxWrite::ToRun" "data": 0, crate::inbox::DATA_BYTES_MAX, Any;
    "Job" "by": 0, REASON_BYTES_MAX, Line;
    "Job" "detail": 0, RESUME_BYTES_MAX, Any;
    "Job" "kind": 0, WORD_BYTES_MAX, Word;
    "Job" "object": 0, RESUME_BYTES_MAX, Any;
    "JobBatch" "user": 0, REASON_BYTES_MAX, Line;
    "JobCommand::Advance" "failure": 0, RESUME_BYTES_MAX, Any;
    "JobCursor" "resume": 0, RESUME_BYTES_MAX, Any;
    "JobEdit::Patch" "0": 0, DOCUMENT_BYTES_MAX, Any;
    "JobItem" "stale": 0, index::ENTRY_KEY_BYTES_MAX, Any;
    "JobPass" "prefix": 0, key::ENTITY_KEY_BYTES_MAX, Key;
    "JobPlan" "without_history": 1, SERVICE_NAME_BYTES_MAX, Service;
    "JobSelection" "conditions": 1, RESUME_BYTES_MAX, Any;
    "JobSelection" "prefix": 0, key::ENTITY_KEY_BYTES_MAX, Key;
    "JobSelection" "service": 1, SERVICE_NAME_BYTES_MAX, Service;
    "JobTask::Index" "name": 1, POSITION_BYTES_MAX, Service;
    "JobTask::Renew" "0": 0, NAME_BYTES_MAX, Line;
    "LedgerCommand::Turn" "result": 0, SCHEMA_BYTES_MAX, Any;
    "Listed" "detail": 0, REASON_BYTES_MAX, Any;
    "NewSchema" "service": 1, SERVICE_NAME_BYTES_MAX, Service;
    "NewSchema" "text": 0, SCHEMA_BYTES_MAX, Any;
    "NewService" "name": 1, POSITION_BYTES_MAX, Service;
    "NodeChange::Label" "0": 0, VALUE_BYTES_MAX, Line;
    "NodeInfo" "address": 0, ADDRESS_BYTES_MAX, Address;
    "NodeInfo" "name": 1, LABEL_BYTES_MAX, Label;
    "NodeInfo" "version": 0, WORD_BYTES_MAX, Line;
    "NodeInfo" "zone": 0, LABEL_BYTES_MAX, Label;
    "Op" "because": 0, REASON_BYTES_MAX, Line;
    "Op" "by": 0, REASON_BYTES_MAX, Line;
    "Op" "result": 0, SCHEMA_BYTES_MAX, Any;
    "Order::CreateUser" "name": 1, USER_NAME_BYTES_MAX, Word;
    "Order::CreateUserToken" "user": 1, USER_NAME_BYTES_MAX, Word;
    "Order::IndexBuilt" "index": 1, POSITION_BYTES_MAX, Service;
    "Order::Mute" "code": 1, WORD_BYTES_MAX, Word;
    "Order::RemoveRule" "0": 0, WORD_BYTES_MAX, Word;
    "Order::RemoveUser" "name": 1, USER_NAME_BYTES_MAX, Word;
    "Order::SetRetention" "service": 1, POSITION_BYTES_MAX, Service;
    "Outcome::Done" "reply": 0, crate::inbox::REPLY_BYTES_MAX, Any;
    "Outcome::Failed" "0": 0, REASON_BYTES_MAX, Lines;
    "Outcome::Refused" "0": 0, REASON_BYTES_MAX, Lines;
    "Overlay" "labels": 0, VALUE_BYTES_MAX, Line;
    "Part::CancelTimer" "0": 1, WORD_BYTES_MAX, Word;
    "Part::Initial" "0": 0, DOCUMENT_BYTES_MAX, Any;
    "Part::Patch" "0": 0, DOCUMENT_BYTES_MAX, Any;
    "Part::Put" "0": 0, DOCUMENT_BYTES_MAX, Any;
    "Part::Reserve" "resource": 0, NAME_BYTES_MAX, Line;
    "Part::Reset" "resource": 0, NAME_BYTES_MAX, Line;
    "PlacementRule" "leader_zone": 0, LABEL_BYTES_MAX, Label;
    "PlacementRule" "name": 1, WORD_BYTES_MAX, Word;
    "PlacementRule" "prefix": 0, index::ENTRY_KEY_BYTES_MAX, Key;
    "PlacementRule" "service": 1, POSITION_BYTES_MAX, Service;
    "Policy" "unbuilt": 1, POSITION_BYTES_MAX, Service;
    "Position" "0": 0, POSITION_BYTES_MAX, Any;
    "Predicate" "value": 1, DOCUMENT_BYTES_MAX, Any;
    "Question::Users" "name": 1, USER_NAME_BYTES_MAX, Word;
    "QuotaChange::Bytes" "service": 1, POSITION_BYTES_MAX, Service;
    "QuotaChange::History" "service": 1, POSITION_BYTES_MAX, Service;
    "QuotaChange::Rate" "user": 1, USER_NAME_BYTES_MAX, Word;
    "RebuildStep" "name": 1, POSITION_BYTES_MAX, Service;
    "RebuildTask" "other": 0, index::ENTRY_KEY_BYTES_MAX, Any;
    "RecoveryState" "backup": 1, WORD_BYTES_MAX, Word;
    "RecoveryStep::Replace" "backup": 1, WORD_BYTES_MAX, Word;
    "Request::Activities" "key": 1, index::ENTRY_KEY_BYTES_MAX, Key;
    "Request::Activities" "service": 1, POSITION_BYTES_MAX, Service;
    "Request::Children" "after": 0, index::ENTRY_KEY_BYTES_MAX, Key;
    "Request::Children" "key": 1, index::ENTRY_KEY_BYTES_MAX, Key;
    "Request::Children" "relation": 0, NAME_BYTES_MAX, Line;
    "Request::Children" "service": 1, POSITION_BYTES_MAX, Service;
    "Request::CreateService" "name": 0, SERVICE_NAME_BYTES_MAX, Service;
    "Request::DropService" "name": 0, SERVICE_NAME_BYTES_MAX, Service;
    "Request::EraseHistory" "key": 1, index::ENTRY_KEY_BYTES_MAX, Key;
    "Request::EraseHistory" "resume": 0, RESUME_BYTES_MAX, Any;
    "Request::EraseHistory" "service": 1, POSITION_BYTES_MAX, Service;
    "Request::Get" "key": 1, index::ENTRY_KEY_BYTES_MAX, Key;
    "Request::Get" "service": 1, POSITION_BYTES_MAX, Service;
    "Request::History" "key": 1, index::ENTRY_KEY_BYTES_MAX, Key;
    "Request::History" "service": 1, POSITION_BYTES_MAX, Service;
    "Request::Inbox" "key": 1, index::ENTRY_KEY_BYTES_MAX, Key;
    "Request::Inbox" "service": 1, POSITION_BYTES_MAX, Service;
    "Request::Join" "address": 1, ADDRESS_BYTES_MAX, Address;
    "Request::Join" "csr_pem": 1, PEM_BYTES_MAX, Lines;
    "Request::Join" "name": 1, LABEL_BYTES_MAX, Label;
    "Request::Join" "token": 0, TOKEN_BYTES_MAX, Line;
    "Request::Join" "zone": 1, LABEL_BYTES_MAX, Label;
    "Request::Ledger" "resume": 0, RESUME_BYTES_MAX, Any;
    "Request::MessageOutcome" "key": 1, index::ENTRY_KEY_BYTES_MAX, Key;
    "Request::MessageOutcome" "service": 1, POSITION_BYTES_MAX, Service;
    "Request::Reservations" "key": 1, index::ENTRY_KEY_BYTES_MAX, Key;
    "Request::Reservations" "service": 1, POSITION_BYTES_MAX, Service;
    "Request::Retained" "key": 1, index::ENTRY_KEY_BYTES_MAX, Key;
    "Request::Retained" "service": 1, POSITION_BYTES_MAX, Service;
    "Request::SchemaRevision" "key": 1, index::ENTRY_KEY_BYTES_MAX, Key;
    "Request::SchemaRevision" "service": 1, SERVICE_NAME_BYTES_MAX, Service;
    "Request::SetSchemas" "because": 0, REASON_BYTES_MAX, Line;
    "Request::SetService" "name": 0, POSITION_BYTES_MAX, Service;
    "Request::ShowIndexes" "service": 1, SERVICE_NAME_BYTES_MAX, Service;
    "Request::ShowPair" "key": 1, index::ENTRY_KEY_BYTES_MAX, Key;
    "Request::ShowPair" "service": 1, POSITION_BYTES_MAX, Service;
    "Request::ShowRequest" "key": 1, index::ENTRY_KEY_BYTES_MAX, Key;
    "Request::ShowRequest" "service": 1, POSITION_BYTES_MAX, Service;
    "Request::ShowSchemas" "service": 1, SERVICE_NAME_BYTES_MAX, Service;
    "Request::SignCertificate" "csr_pem": 1, PEM_BYTES_MAX, Lines;
    "Request::SignCertificate" "user": 0, USER_NAME_BYTES_MAX, Word;
    "Request::StartOp" "because": 0, REASON_BYTES_MAX, Line;
    "Revert" "key": 1, key::ENTITY_KEY_BYTES_MAX, Key;
    "Revert" "service": 1, SERVICE_NAME_BYTES_MAX, Service;
    "Saved" "document": 0, DOCUMENT_BYTES_MAX, Any;
    "Scan" "prefix": 0, key::ENTITY_KEY_BYTES_MAX, Key;
    "Scan" "resume": 0, RESUME_BYTES_MAX, Any;
    "Schedule::Cron" "expression": 1, crate::timer::CRON_BYTES_MAX, Line;
    "Schedule::Cron" "zone": 1, WORD_BYTES_MAX, Line;
    "SchemaRecord" "because": 0, REASON_BYTES_MAX, Line;
    "SchemaRecord" "by": 0, REASON_BYTES_MAX, Line;
    "SchemaText" "service": 1, SERVICE_NAME_BYTES_MAX, Service;
    "SchemaText" "text": 0, SCHEMA_BYTES_MAX, Any;
    "Scope::service" "0": 1, POSITION_BYTES_MAX, Service;
    "Segment::Field" "0": 0, crate::path::SEGMENT_BYTES_MAX, Any;
    "Selected" "services": 1, SERVICE_NAME_BYTES_MAX, Service;
    "Selection" "handler": 1, WORD_BYTES_MAX, Word;
    "Selector::Job" "1": 0, REASON_BYTES_MAX, Line;
    "Selector::User" "0": 1, REASON_BYTES_MAX, Line;
    "ServiceInfo" "kept_because": 0, REASON_BYTES_MAX, Any;
    "ServiceInfo" "name": 1, POSITION_BYTES_MAX, Service;
    "Settlement::Refund" "resource": 0, NAME_BYTES_MAX, Line;
    "ShardStep::Load" "records": 0, crate::backup::RECORDS_BYTES_MAX, Any;
    "SourceService" "name": 1, POSITION_BYTES_MAX, Service;
    "StandbyStep::Attach" "ca": 1, VALUE_BYTES_MAX, Line;
    "StandbyStep::Attach" "cluster": 1, WORD_BYTES_MAX, Word;
    "StandbyStep::Catalog" "ca": 1, VALUE_BYTES_MAX, Line;
    "StandbyStep::Catalog" "unbuilt": 1, POSITION_BYTES_MAX, Service;
    "Tentative::Reserve" "resource": 0, NAME_BYTES_MAX, Line;
    "Then::Cancelled" "0": 0, REASON_BYTES_MAX, Lines;
    "Then::Complete" "0": 0, crate::inbox::DATA_BYTES_MAX, Any;
    "Then::Fail" "0": 0, REASON_BYTES_MAX, Lines;
    "Then::Park" "0": 0, REASON_BYTES_MAX, Lines;
    "Then::Restart" "input": 0, crate::inbox::DATA_BYTES_MAX, Any;
    "Then::Restart" "signals": 0, crate::inbox::DATA_BYTES_MAX, Any;
    "Timer" "action": 1, NAME_BYTES_MAX, Line;
    "Timer" "data": 0, crate::timer::DATA_BYTES_MAX, Any;
    "Timer" "name": 1, WORD_BYTES_MAX, Word;
    "TrustStep::AddKey" "key": 1, PEM_BYTES_MAX, Lines;
    "TrustStep::SetAuthorities" "authorities": 1, 4 * PEM_BYTES_MAX, Lines;
    "TrustStep::SetAuthorities" "expected": 1, 4 * PEM_BYTES_MAX, Lines;
    "Turn" "waiting": 0, REASON_BYTES_MAX, Lines;
    "TurnEffect" "id": 1, crate::workflow::ID_BYTES_MAX, Word;
    "TurnEntry" "json": 0, crate::workflow::ENTRY_BYTES_MAX, Any;
    "TurnReport" "fields": 0, crate::inbox::DATA_BYTES_MAX, Any;
    "TurnReport" "untaken": 1, WORD_BYTES_MAX, Word;
    "UserWrite" "user": 0, REASON_BYTES_MAX, Line;
    "Walk::After" "0": 1, POSITION_BYTES_MAX, Service;
    "Work::Index" "from": 0, key::ENTITY_KEY_BYTES_MAX, Key;
    "Work::Index" "name": 1, POSITION_BYTES_MAX, Service;
    "Work::UndoUser" "name": 1, REASON_BYTES_MAX, Line;
    "Work::UndoUser" "services": 1, SERVICE_NAME_BYTES_MAX, Service;
    "Write" "key": 0, key::ENTITY_KEY_BYTES_MAX, Key;
    "Write" "service": 1, SERVICE_NAME_BYTES_MAX, Service;
}

/// The line for a field of a type, or of a type's variant.
pub fn rule(of: &str, variant: &str, field: &str) -> Option<&'static Rule> {
    // Each text of each request is looked up, and few rules have names of the same lengths.
    static BY_LENGTHS: LazyLock<[Vec<&Rule>; 256]> = LazyLock::new(|| {
        let is_in = |rule: &Rule, at| bucket(rule.of.len(), rule.field) == at;
        std::array::from_fn(|at| RULES.iter().filter(|rule| is_in(rule, at)).collect())
    });
    let separator = if variant.is_empty() { "" } else { "::" };
    let is_it = |rule: &&Rule| {
        rule.field == field && rule.of.strip_prefix(of).and_then(|rest| rest.strip_prefix(separator)) == Some(variant)
    };
    let candidates = &BY_LENGTHS[bucket(of.len() + separator.len() + variant.len(), field)];
    candidates.iter().copied().find(is_it)
}

fn bucket(type_length: usize, field: &str) -> usize {
    (type_length * 13 + field.len()) % 256
}

impl Alphabet {
    /// What is allowed, for people.
    fn told(self) -> &'static str {
        match self {
            Alphabet::Service => "a service's name: a to z, 0 to 9, `_` and `-`, a letter first",
            Alphabet::Key => "a key: no control characters",
            Alphabet::Word => "a word: letters and digits of ASCII, `.`, `_`, `-`, `:` and `@`",
            Alphabet::Label => "letters and digits of ASCII, `-`, `_` or `.`",
            Alphabet::Address => "an address, `host:port`",
            Alphabet::Line => "one line: no control characters",
            Alphabet::Lines => "text: no control characters but ends of lines and tabs",
            Alphabet::Any => "anything",
        }
    }

    /// Whether `text` is made of it.
    pub fn has(self, text: &str) -> bool {
        let is_word = |b: u8| b.is_ascii_alphanumeric() || b".-_:@".contains(&b);
        let plain = |c: char| !c.is_control();
        match self {
            Alphabet::Service => match index::parts(text) {
                Some((service, field)) => key::check_service(service).is_ok() && field.chars().all(plain),
                None => text.is_empty() || key::check_service(text).is_ok(),
            },
            Alphabet::Key => text.bytes().all(|b| b >= 0x20 && b != 0x7f),
            Alphabet::Word => text.bytes().all(is_word),
            Alphabet::Label => text.is_empty() || member::check_label(text).is_ok(),
            Alphabet::Address => text.bytes().all(|b| is_word(b) || b"[]%".contains(&b)),
            Alphabet::Line => text.chars().all(plain),
            Alphabet::Lines => text.chars().all(|c| plain(c) || matches!(c, '\n' | '\r' | '\t')),
            Alphabet::Any => true,
        }
    }
}

impl Rule {
    fn check(&self, bytes: &[u8], text: Option<&str>) -> Result<(), Refusal> {
        if !(self.min..=self.max).contains(&bytes.len()) {
            return Err(Refusal(format!(
                "`{}` has {} bytes, {} to {} are allowed",
                self.field,
                bytes.len(),
                self.min,
                self.max
            )));
        }
        if !text.is_none_or(|text| self.alphabet.has(text)) {
            return Err(Refusal(format!("`{}` must be {}", self.field, self.alphabet.told())));
        }
        Ok(())
    }
}

/// Checks every text and byte string in `value`. Nothing was changed where it fails.
pub fn check<T: Serialize>(value: &T) -> Result<(), WireError> {
    let place = Cell::new(("", "", ""));
    value
        .serialize(Checker(&place))
        .map_err(|Refusal(why)| WireError::new(Code::BadRequest, format!("{why}; nothing was changed")))
}

/// Why a text is refused.
#[derive(Debug)]
struct Refusal(String);

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Refusal {}

impl ser::Error for Refusal {
    fn custom<T: fmt::Display>(text: T) -> Self {
        Self(text.to_string())
    }
}

/// Type, variant and field that a value is in.
type Place = (&'static str, &'static str, &'static str);

/// Is written to, writes nothing, and looks at texts.
#[derive(Clone, Copy)]
struct Checker<'p>(&'p Cell<Place>);

/// The same in a struct or a variant.
struct Fields<'p> {
    checker: Checker<'p>,
    of: &'static str,
    /// Empty in a struct.
    variant: &'static str,
    at: usize,
    outer: Place,
}

impl Checker<'_> {
    fn look(self, bytes: &[u8], text: Option<&str>) -> Result<(), Refusal> {
        let (of, variant, field) = self.0.get();
        match rule(of, variant, field) {
            Some(rule) => rule.check(bytes, text),
            None => Err(Refusal(format!("{field} of {of} {variant} has no stated bound"))),
        }
    }
}

const PLACES: &[&str] = &["0", "1", "2", "3", "4", "5", "6", "7"];

impl<'p> Checker<'p> {
    fn fields(self, of: &'static str, variant: &'static str) -> Fields<'p> {
        Fields {
            checker: self,
            of,
            variant,
            at: 0,
            outer: self.0.get(),
        }
    }
}

impl Fields<'_> {
    fn field<T: Serialize + ?Sized>(&mut self, field: &'static str, value: &T) -> Result<(), Refusal> {
        self.checker.0.set((self.of, self.variant, field));
        value.serialize(self.checker)
    }

    fn next<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Refusal> {
        let at = self.at;
        self.at += 1;
        self.field(PLACES.get(at).copied().unwrap_or("?"), value)
    }

    fn done(self) -> Result<(), Refusal> {
        self.checker.0.set(self.outer);
        Ok(())
    }
}

macro_rules! plain {
    ($($method:ident($type:ty);)*) => {$(
        fn $method(self, _: $type) -> Result<(), Refusal> {
            Ok(())
        }
    )*};
}

impl<'p> Serializer for Checker<'p> {
    type Ok = ();
    type Error = Refusal;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Fields<'p>;
    type SerializeTupleVariant = Fields<'p>;
    type SerializeMap = Self;
    type SerializeStruct = Fields<'p>;
    type SerializeStructVariant = Fields<'p>;

    plain! {
        serialize_bool(bool);
        serialize_i8(i8);
        serialize_i16(i16);
        serialize_i32(i32);
        serialize_i64(i64);
        serialize_i128(i128);
        serialize_u8(u8);
        serialize_u16(u16);
        serialize_u32(u32);
        serialize_u64(u64);
        serialize_u128(u128);
        serialize_f32(f32);
        serialize_f64(f64);
        serialize_char(char);
        serialize_unit_struct(&'static str);
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_str(self, text: &str) -> Result<(), Refusal> {
        self.look(text.as_bytes(), Some(text))
    }

    fn serialize_bytes(self, bytes: &[u8]) -> Result<(), Refusal> {
        self.look(bytes, None)
    }

    fn serialize_none(self) -> Result<(), Refusal> {
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Refusal> {
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result<(), Refusal> {
        Ok(())
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, _: &'static str) -> Result<(), Refusal> {
        Ok(())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, of: &'static str, value: &T) -> Result<(), Refusal> {
        let mut fields = self.fields(of, "");
        fields.next(value)?;
        fields.done()
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        of: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), Refusal> {
        let mut fields = self.fields(of, variant);
        fields.next(value)?;
        fields.done()
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Self, Refusal> {
        Ok(self)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, Refusal> {
        Ok(self)
    }

    fn serialize_tuple_struct(self, of: &'static str, _: usize) -> Result<Fields<'p>, Refusal> {
        Ok(self.fields(of, ""))
    }

    fn serialize_tuple_variant(
        self,
        of: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Fields<'p>, Refusal> {
        Ok(self.fields(of, variant))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self, Refusal> {
        Ok(self)
    }

    fn serialize_struct(self, of: &'static str, _: usize) -> Result<Fields<'p>, Refusal> {
        Ok(self.fields(of, ""))
    }

    fn serialize_struct_variant(
        self,
        of: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Fields<'p>, Refusal> {
        Ok(self.fields(of, variant))
    }
}

impl ser::SerializeSeq for Checker<'_> {
    type Ok = ();
    type Error = Refusal;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Refusal> {
        value.serialize(*self)
    }

    fn end(self) -> Result<(), Refusal> {
        Ok(())
    }
}

impl ser::SerializeTuple for Checker<'_> {
    type Ok = ();
    type Error = Refusal;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Refusal> {
        value.serialize(*self)
    }

    fn end(self) -> Result<(), Refusal> {
        Ok(())
    }
}

impl ser::SerializeMap for Checker<'_> {
    type Ok = ();
    type Error = Refusal;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Refusal> {
        key.serialize(*self)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Refusal> {
        value.serialize(*self)
    }

    fn end(self) -> Result<(), Refusal> {
        Ok(())
    }
}

impl ser::SerializeTupleStruct for Fields<'_> {
    type Ok = ();
    type Error = Refusal;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Refusal> {
        self.next(value)
    }

    fn end(self) -> Result<(), Refusal> {
        self.done()
    }
}

impl ser::SerializeTupleVariant for Fields<'_> {
    type Ok = ();
    type Error = Refusal;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Refusal> {
        self.next(value)
    }

    fn end(self) -> Result<(), Refusal> {
        self.done()
    }
}

impl ser::SerializeStruct for Fields<'_> {
    type Ok = ();
    type Error = Refusal;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, field: &'static str, value: &T) -> Result<(), Refusal> {
        self.field(field, value)
    }

    fn end(self) -> Result<(), Refusal> {
        self.done()
    }
}

impl ser::SerializeStructVariant for Fields<'_> {
    type Ok = ();
    type Error = Refusal;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, field: &'static str, value: &T) -> Result<(), Refusal> {
        self.field(field, value)
    }

    fn end(self) -> Result<(), Refusal> {
        self.done()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Serialize)]
    struct Planted {
        text: String,
    }

    #[test]
    fn a_text_without_a_line_is_refused() {
        let error = check(&Planted { text: String::new() }).expect_err("nobody has said what it may be");
        assert!(error.text.contains("has no stated bound"), "{error}");
    }

    #[test]
    fn alphabets_keep_out_what_they_should() {
        for (alphabet, good, bad) in [
            (Alphabet::Word, "n-1.eu_A:2@x", "a b"),
            (Alphabet::Label, "zone-1.eu_A", "a:b"),
            (Alphabet::Address, "[2001:db8::1%eth0]:7400", "a b:1"),
            (Alphabet::Line, "Zoë says: möchte", "a\nb"),
            (Alphabet::Lines, "a\n\tb\r\n", "a\u{1b}[2J"),
            (Alphabet::Key, "c-1 é", "a\u{7f}"),
            (Alphabet::Service, "campaign.by-state", "Campaign"),
        ] {
            assert!(alphabet.has(good), "{alphabet:?} {good}");
            assert!(!alphabet.has(bad), "{alphabet:?} {bad}");
        }
    }
}
