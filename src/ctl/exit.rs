//! Exit codes.
use isx_protocol::error::{Class, Code};

/// Done, or nothing to do.
pub const OK: u8 = 0;
/// Unexpected error.
pub const UNEXPECTED: u8 = 1;
/// Wrong usage.
pub const USAGE: u8 = 2;
/// Not found.
pub const NOT_FOUND: u8 = 3;
/// Conflict: version or epoch is stale, or the entity exists.
pub const CONFLICT: u8 = 4;
/// Refused by a check.
pub const REFUSED: u8 = 5;
/// Not allowed, or certificate not accepted.
pub const NOT_ALLOWED: u8 = 6;
/// No node reachable, or no quorum for this request.
pub const UNREACHABLE: u8 = 7;
/// Time limit reached.
pub const TIME_LIMIT: u8 = 8;
/// Outcome unknown; resolve with `isxctl request show`.
pub const UNKNOWN: u8 = 9;
/// Partly done; per-item results in the output.
pub const PARTLY: u8 = 10;
/// Health is WARN (`status --exit-code`).
pub const WARN: u8 = 11;
/// Health is CRITICAL (`status --exit-code`).
pub const CRITICAL: u8 = 12;
/// Needs consent; rerun with the named flag.
pub const CONSENT: u8 = 13;
/// Version skew.
pub const SKEW: u8 = 14;
/// Throttled.
pub const THROTTLED: u8 = 15;
/// Resource exhausted.
pub const EXHAUSTED: u8 = 16;
/// Configuration, document or schema invalid.
pub const INVALID: u8 = 17;
/// `plan --exit-code`: there is something to do.
pub const CHANGES: u8 = 20;
/// Interrupted by Ctrl-C; what was started goes on.
pub const INTERRUPTED: u8 = 130;

/// The exit code of a request that reached its time limit, with this as its last error.
pub(crate) fn after_retries(code: Code) -> u8 {
    match code {
        // The shard has no leader: report a missing quorum, not a slow answer.
        Code::NoLeader | Code::LeaderChanged => UNREACHABLE,
        Code::Busy => THROTTLED,
        _ => TIME_LIMIT,
    }
}

/// The exit code of an error that a node answered.
pub fn of(code: Code) -> u8 {
    match code {
        Code::NotFound
        | Code::NoService
        | Code::NoSuchShard
        | Code::NoSuchOp
        | Code::NoSuchNode
        | Code::NoSuchOperation
        | Code::NoSuchMessage
        | Code::NoSuchRule
        | Code::NoSuchUser => NOT_FOUND,
        Code::VersionConflict
        | Code::ConditionFailed
        | Code::Exists
        | Code::RequestIdReused
        | Code::StaleEpoch
        | Code::OpConflict
        | Code::OpIsOver
        | Code::StalePlan
        | Code::OperationIsOver => CONFLICT,
        Code::PoolInUse | Code::SchemaBehind | Code::NotRetained => REFUSED,
        Code::TooManyOperations => EXHAUSTED,
        Code::BreakingSchema | Code::HasChildren => REFUSED,
        Code::BadSplit | Code::BadTarget | Code::BadMerge | Code::BadChange | Code::TooFewReplicas | Code::UnsafeOp => {
            REFUSED
        }
        Code::Forbidden | Code::OtherCluster | Code::NotProven | Code::Removed | Code::BadToken => NOT_ALLOWED,
        Code::ProtocolVersion => SKEW,
        Code::Busy => THROTTLED,
        Code::DiskFull => EXHAUSTED,
        Code::BadDocument
        | Code::BadOperation
        | Code::TooLarge
        | Code::BadRequest
        | Code::BadSchema
        | Code::AgainstSchema => INVALID,
        Code::OutcomeUnknown => UNKNOWN,
        _ if code.class() == Class::Retry => UNREACHABLE,
        _ => UNEXPECTED,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_do_not_change() {
        let table: Vec<(u16, u8)> = Code::ALL.iter().map(|&code| (code.number(), of(code))).collect();
        let wanted = [
            (1001, UNREACHABLE),
            (1002, UNREACHABLE),
            (1003, THROTTLED),
            (1004, UNREACHABLE),
            (1005, UNREACHABLE),
            (1006, UNREACHABLE),
            (1007, UNREACHABLE),
            (1101, UNKNOWN),
            (1201, CONFLICT),
            (1202, CONFLICT),
            (1203, NOT_FOUND),
            (1204, CONFLICT),
            (1301, INVALID),
            (1302, INVALID),
            (1303, INVALID),
            (1304, NOT_FOUND),
            (1401, NOT_ALLOWED),
            (1402, NOT_ALLOWED),
            (1403, SKEW),
            (1404, NOT_ALLOWED),
            (1501, REFUSED),
            (1502, NOT_FOUND),
            (1503, CONFLICT),
            (1504, REFUSED),
            (1505, NOT_ALLOWED),
            (1601, EXHAUSTED),
            (1701, UNEXPECTED),
            (1901, UNEXPECTED),
        ];
        // New codes may be added; those that are known keep theirs.
        for known in wanted {
            assert!(table.contains(&known), "{known:?}, now {table:?}");
        }
    }
}
