//! Bounds of [`crate::limits`] that a simulation draws tiny or huge, so that a run of seconds meets them (as FoundationDB does with its
//! knobs). Without the feature `planted` each function is its constant.
use crate::limits::*;
use crate::time::Span;

/// One row per bound: its function, then the usual, the tiny and the huge value.
macro_rules! knobs {
    ($($name:ident: $of:ty = $usual:ident, $tiny:expr, $huge:expr;)+) => {
        #[expect(non_camel_case_types, reason = "it only numbers the functions")]
        enum Knob { $($name,)+ }

        /// The constants that have a knob.
        pub const NAMES: &[&str] = &[$(stringify!($usual),)+];

        $(
            #[doc = concat!("[`", stringify!($usual), "`], unless a simulation has drawn another value.")]
            #[inline]
            pub fn $name() -> $of {
                [$usual, $usual, $tiny, $huge][(setting() >> (2 * Knob::$name as u32) & 3) as usize]
            }
        )+
    };
}

knobs! {
    entry_bytes_max: usize = ENTRY_BYTES_MAX, 200, ENTRY_BYTES_MAX;
    append_bytes_max: u64 = APPEND_BYTES_MAX, 400, 4 << 20;
    inflight_appends_max: usize = INFLIGHT_APPENDS_MAX, 2, 1_024;
    uncommitted_bytes_max: u64 = UNCOMMITTED_BYTES_MAX, 2_000, 1 << 40;
    log_tail_bytes_max: usize = LOG_TAIL_BYTES_MAX, 8_000, 1 << 30;
    followed_log_bytes_max: usize = FOLLOWED_LOG_BYTES_MAX, 64_000, 1 << 30;
    caught_up_within: u64 = CAUGHT_UP_WITHIN, 8, CAUGHT_UP_WITHIN;
    follow_snapshot_within: Span = FOLLOW_SNAPSHOT_WITHIN, Span::millis(300), Span::secs(600);
    wait_for_merge: Span = WAIT_FOR_MERGE, Span::millis(10), Span::secs(30);
    checkpoint_bytes: usize = CHECKPOINT_BYTES, 30_000, 1 << 28;
    head_requests_max: usize = HEAD_REQUESTS_MAX, 2, 16;
    head_versions_max: usize = HEAD_VERSIONS_MAX, 2, 32;
    made_bytes_max: usize = MADE_BYTES_MAX, 2_000, MADE_BYTES_MAX;
    work_ahead_max: u64 = WORK_AHEAD_MAX, 200_000, 1 << 50;
    entry_work_max: u64 = ENTRY_WORK_MAX, 20_000, ENTRY_WORK_MAX;
    changes_kept_max: usize = CHANGES_KEPT_MAX, 4, 1 << 20;
    change_floors_max: usize = CHANGE_FLOORS_MAX, 1, 1_024;
    look_rows_max: usize = LOOK_ROWS_MAX, 8, 1 << 20;
    look_bytes_max: usize = LOOK_BYTES_MAX, 2_000, LOOK_BYTES_MAX;
    turn_answers_bytes_max: usize = TURN_ANSWERS_BYTES_MAX, 100, 1 << 30;
    stash_messages_max: usize = STASH_MESSAGES_MAX, 2, 4_096;
    watchers_max: usize = WATCHERS_MAX, 1, 1 << 20;
    withdrawals_max: usize = WITHDRAWALS_MAX, 1, WITHDRAWALS_MAX;
    unpaged_sends_max: usize = UNPAGED_SENDS_MAX, 1, UNPAGED_SENDS_MAX;
    broadcast_page: usize = BROADCAST_PAGE, 1, BROADCAST_PAGE;
    inbox_messages_max: u64 = INBOX_MESSAGES_MAX, 3, INBOX_MESSAGES_MAX;
    ready_inboxes_max: usize = READY_INBOXES_MAX, 2, READY_INBOXES_MAX;
    whole_map_shards_max: usize = WHOLE_MAP_SHARDS_MAX, 2, WHOLE_MAP_SHARDS_MAX;
    cached_shards_max: usize = CACHED_SHARDS_MAX, 4, CACHED_SHARDS_MAX;
    node_changes_max: usize = NODE_CHANGES_MAX, 2, NODE_CHANGES_MAX;
    journal_page_bytes: usize = JOURNAL_PAGE_BYTES, 1_500, JOURNAL_PAGE_BYTES;
    run_sweep_rows: u64 = RUN_SWEEP_ROWS, 2, RUN_SWEEP_ROWS;
}

const _: () = assert!(2 * NAMES.len() <= u64::BITS as usize);

/// The setting that makes the named bounds tiny.
pub fn tiny(names: &[&str]) -> u64 {
    NAMES
        .iter()
        .enumerate()
        .filter(|(_, name)| names.contains(name))
        .map(|(at, _)| 2 << (2 * at))
        .sum()
}

/// The setting that makes every bound tiny.
pub const TINY: u64 = u64::MAX / 3 * 2;

#[cfg(any(test, feature = "planted"))]
thread_local! {
    static SETTING: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Sets the bounds of all nodes on this thread, with two bits for each. 0 gives the usual ones.
pub fn set(setting: u64) {
    #[cfg(any(test, feature = "planted"))]
    SETTING.set(setting);
    let _ = setting;
}

#[inline]
fn setting() -> u64 {
    #[cfg(any(test, feature = "planted"))]
    return SETTING.get();
    #[cfg(not(any(test, feature = "planted")))]
    return 0;
}
