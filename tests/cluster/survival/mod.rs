//! Runs each cell of the tables in `docs/reference/survival.md`, with the states of `states.sh` and the events of `events.sh`.
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use isx::protocol::key::RowKind;

use crate::support::{Release, Sandbox, Wait};

/// Each group has a cluster of its own, and runs its events in turn.
const GROUPS: [&[&str]; 12] = [
    &[
        "split",
        "merge",
        "move",
        "new_leader",
        "restart",
        "add",
        "edit",
        "remove_and_restore",
    ],
    &["delete"],
    &["reclaim"],
    &["drop"],
    &["export_and_import"],
    &["restore_of_documents"],
    &["full_restore"],
    &["recovery"],
    &["upgrade"],
    &["restore_to_a_second"],
    &["promotion"],
    &["recovery_in_place"],
];
/// The entity of each state that can block an event.
const BLOCKERS: [(&str, &str); 3] = [
    ("reservations", "reservation"),
    ("outgoing_messages", "outgoing"),
    ("parked_messages", "parked"),
];
/// A deleted entity stays for as long as its requests may be retried. The test cannot skip that time: a cluster refuses to while a
/// message waits or is leased, and the cells `inboxes` and `leases` need both.
const RECLAIMED_WITHIN: Duration = Duration::from_secs(25 * 60);

fn states_of(kind: RowKind) -> &'static [&'static str] {
    use RowKind::*;
    match kind {
        Head => &[
            "documents",
            "versions",
            "expiry",
            "request_ids",
            "index_entries",
            "stream_positions",
        ],
        Request => &["request_ids", "replies"],
        Source | Tally | Partner | Outbox | Body | BodyUses | Broadcast => &["outgoing_messages"],
        Relation => &["links_and_sums"],
        Tentative => &["confirmed_amounts", "reservations"],
        Rejected => &["refusals"],
        Parked => &["parked_messages"],
        Queued => &["inboxes", "pending_timers", "fired_timers", "runs_and_journals"],
        Inbox => &["inboxes", "leases"],
        Timer => &["pending_timers", "expiry"],
        // These belong to the cluster or to a shard, and to no entity.
        Directory | Skipped => &[],
    }
}

/// The cells by event and state.
fn table() -> BTreeMap<String, BTreeMap<String, String>> {
    let (mut table, mut events) = (BTreeMap::<_, BTreeMap<_, _>>::new(), Vec::new());
    let lines = include_str!("../../../docs/reference/survival.md").lines();
    for line in lines.filter_map(|line| line.strip_prefix("| ")?.strip_suffix(" |")) {
        let mut cells = line
            .split(" | ")
            .map(|cell| cell.trim_matches('*').to_lowercase().replace(' ', "_"));
        match cells.next().unwrap() {
            state if state == "state" => events = cells.collect(),
            state => events.iter().zip(cells).for_each(|(event, cell)| {
                table.entry(event.clone()).or_default().insert(state.clone(), cell);
            }),
        }
    }
    table
}

#[test]
fn every_row_kind_has_a_cell_for_every_event() {
    let (table, mut events) = (table(), GROUPS.concat());
    events.sort_unstable();
    assert_eq!(Vec::from_iter(table.keys()), events);
    let mut states = Vec::from_iter((0..=u8::MAX).filter_map(RowKind::of).flat_map(states_of).copied());
    // History rows lie in a key space of their own, and have no kind.
    states.extend(["retained_history", "history_setting"]);
    states.sort_unstable();
    states.dedup();
    for (event, column) in &table {
        assert_eq!(Vec::from_iter(column.keys()), states, "{event}");
        assert!(
            column
                .values()
                .all(|cell| ["kept", "lost", "may_be_lost", "blocks"].contains(&&**cell)),
            "{event}"
        );
    }
}

/// Loads the functions, and selects the latest cluster.
fn script(line: &str) -> String {
    let load = r#". "$REPO"/tests/cluster/backup/prelude.sh; for file in "$REPO"/tests/cluster/survival/*.sh; do . "$file"; done"#;
    format!("{load}; use a; [ ! -d dev/b ] || use b\n{line}")
}

fn await_probe(home: &Sandbox, (event, state): (&str, &str), is_right: impl Fn(&str) -> bool) -> String {
    let wait = Wait::start();
    loop {
        let ran = home.run(&script(&format!("probe_{state}")));
        if is_right(&ran.out) {
            return ran.out;
        }
        wait.block(format!("{state} after {event}: `{}` {}", ran.out, ran.err));
    }
}

/// The event is refused for each blocker, until that is released.
fn release_blockers(home: &Sandbox, event: &str, column: &BTreeMap<String, String>) {
    let states = column
        .iter()
        .filter(|(_, cell)| *cell == "blocks")
        .map(|(state, _)| state);
    let mut keys = Vec::from_iter(states.map(|state| BLOCKERS.iter().find(|(known, _)| known == state).unwrap().1));
    while !keys.is_empty() {
        let ran = home.run(&script(&format!("set -e; event_{event}")));
        let named = keys.iter().position(|key| ran.err.contains(&format!("item/{key}")));
        let at = named.filter(|_| ran.code != 0);
        let key = keys.remove(at.unwrap_or_else(|| panic!("{keys:?} do not block {event}: {}", ran.err)));
        home.sh(&script(&format!("release_{key}")));
    }
}

fn check(group: usize, founder: Option<Release>) {
    let (home, table, events) = (Sandbox::empty(), table(), GROUPS[group]);
    let nodes = match () {
        () if events.contains(&"recovery_in_place") => 5,
        () if events.contains(&"move") => 4,
        () => 3,
    };
    // With a base from before the states, they all come from the journals.
    let is_followed = events.contains(&"restore_to_a_second") || events.contains(&"promotion");
    let base = if is_followed {
        "isxctl backup follow --to backups --once"
    } else {
        ":"
    };
    let create = script(&format!("new_cluster a {nodes}; settle; {base}; create_states"));
    home.sh(r#"cp "$REPO"/tests/cluster/survival/*.toml ."#);
    match founder {
        None => home.sh(&create),
        Some(release) => home.sh(&release.script(&create)),
    };
    let exists = |found: &str| !found.is_empty();
    let before = Vec::from_iter(
        table[events[0]]
            .keys()
            .map(|state| await_probe(&home, ("creation", state), exists)),
    );
    for &event in events {
        release_blockers(&home, event, &table[event]);
        home.sh(&script(&format!("event_{event}")));
        let began = Instant::now();
        while event == "reclaim" && home.run(&script("is_reclaimed")).code != 0 {
            assert!(began.elapsed() < RECLAIMED_WITHIN, "the entities are not reclaimed");
            std::thread::sleep(Duration::from_secs(5));
        }
        for ((state, cell), before) in table[event].iter().zip(&before) {
            await_probe(&home, (event, state), |found| match &**cell {
                // This recovery renumbers the current version, and with it the answer of the request that made it.
                "kept" if (event, &**state) == ("recovery_in_place", "request_ids") => {
                    found.trim() == r#""version": 1000000000"#
                }
                "kept" => found == before,
                "may_be_lost" => found == before || found.is_empty(),
                _ => found.is_empty(),
            });
        }
    }
}

macro_rules! groups {
    ($($name:ident: $group:literal,)+) => {
        $(#[test]
        #[ignore = "sweep"]
        fn $name() {
            super::check($group, None);
        })+
    };
}

mod sweep {
    groups! {
        changes_of_the_cluster_and_the_schema: 0,
        a_delete: 1,
        reclaiming: 2,
        a_drop: 3,
        an_export_and_an_import: 4,
        a_restore_of_documents: 5,
        a_full_restore: 6,
        a_recovery: 7,
        a_restore_to_a_second: 9,
        a_promotion: 10,
        a_recovery_in_place: 11,
    }
}

/// It needs a release's programs, so `sweep::upgrade` runs it.
pub fn check_upgrade_from(release: Release) {
    check(8, Some(release));
}
