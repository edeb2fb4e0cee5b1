//! Continuous backup and standbys under load, and their errors.
use std::collections::BTreeMap;

use isx::protocol::units::{instant_text, parse_instant};

use crate::backup::bank::{self, Load, TOTAL, Transfer};
use crate::backup::{json, on};
use crate::support::Sandbox;

/// A restore may end this long before its time.
const TOLERANCE_MS: u64 = 5_000;

/// Returns the transfers in a restored bank, each of which must have left one account and reached another.
fn exact_books(home: &Sandbox, cluster: &str) -> BTreeMap<u64, [u32; 2]> {
    let (total, transfers) = bank::books(home, cluster);
    let wrong = transfers.iter().find(|(_, times)| **times != [1, 1]);
    assert_eq!((total, wrong), (TOTAL, None));
    transfers
}

fn first_missing_ms(acknowledged: &[Transfer], restored: &BTreeMap<u64, [u32; 2]>) -> u64 {
    let missing = acknowledged
        .iter()
        .filter(|transfer| !restored.contains_key(&transfer.id));
    missing
        .map(|transfer| transfer.acknowledged_ms)
        .min()
        .unwrap_or(u64::MAX)
}

#[test]
#[ignore = "sweep"]
fn a_bank_under_faults_is_restored_exactly_to_20_random_seconds() {
    let home = &Sandbox::empty();
    bank::open(home, 4);
    let start = r#"
        isxctl dev time n4 --ahead 1h
        await 'finding CLOCK'
        follow --to b"#;
    on(home, "a", start);
    let trouble = r#"
        shard=$(isxctl shard list -o name --service account | tail -1)
        isxctl shard split $shard --at a-5$round --yes --timeout 60s
        holders=$(isxctl shard list -o plain --columns replicas --filter SHARD=$shard | grep -oE 'n[0-9]')
        isxctl shard move $shard --from ${holders:0:2} --to $(printf 'n%d\n' 1 2 3 4 | grep -v "$holders") --yes --timeout 60s
        stop collector KILL
        await 'victim=$(isxctl shard list --service account -o plain --columns LEADER | grep -m1 "n[123]" || echo n1)'
        isxctl dev kill $victim; isxctl dev start $victim || [ $? = 7 ]
        follow --to b
        await '! finding "NODE_DOWN|SHARD_(NO_|UNDER_|BEHIND)"'"#;
    let mut load = Load::start(home);
    for round in 0..6 {
        load.after(200);
        on(home, "a", &format!("round={round}{trouble}"));
    }
    load.stop();
    on(
        home,
        "a",
        "stop collector; isxctl backup follow --to b --once; isxctl dev down",
    );
    let listed = json(home, "a", "backup list --from b");
    // A node with a wrong clock that has heard no collector can leave a gap, but the journal must have continued.
    on(home, "a", "[ $(ls b/rounds | wc -l) = 1 ]");
    let second = |time: &serde_json::Value| parse_instant(time.as_str().unwrap()).unwrap() / 1_000;
    let spans = listed["restorable"].as_array().unwrap().iter();
    let seconds = Vec::from_iter(spans.flat_map(|span| second(&span["from"])..=second(&span["to"])));
    let (mut rng, acknowledged, mut counts) = (fastrand::Rng::with_seed(1), load.after(0), BTreeMap::new());
    for run in 0..20 {
        let (name, time_ms) = (format!("r{run}"), rng.choice(&seconds).unwrap() * 1_000);
        let time = instant_text(time_ms);
        on(
            home,
            &name,
            &format!("new_cluster {name} 1; isxctl restore run --from b --at {time} --yes"),
        );
        let restored = exact_books(home, &name);
        assert!(
            first_missing_ms(&acknowledged, &restored) >= time_ms - TOLERANCE_MS,
            "{time}"
        );
        counts.insert(time_ms, restored.len());
        on(home, &name, "isxctl dev down");
    }
    println!("{} transfers in {listed}; by time: {counts:?}", acknowledged.len());
    assert!(counts.values().is_sorted() && counts.values().min() < counts.values().max());
}

/// The bank `a` under load, and its standby `s`, which follows a new service and a split of its own.
fn bank_with_standby(home: &Sandbox) -> Load {
    bank::open(home, 3);
    let load = Load::start(home);
    let script = r#"
        follow --to b
        isxctl user create shop --role writer; isxctl cert issue shop --out shop
        use s; isxctl dev up --ca dev/a > /dev/null || [ $? = 7 ]; await serving
        isxctl standby follow --from b --yes &> standby.log &
        echo $! > standby.pid
        await 'grep -q ^following standby.log'
        fails 5 'no standby' env ISX_CONFIG=a.toml isxctl standby promote --from b --yes
        isxctl shard split "$(isxctl shard list -o name --service account | tail -1)" --at a-50 --yes --timeout 60s
        use a
        isxctl service create late --schema - <<< $'service = "late"\nfields.n = { type = "integer", index = true }'
        await 'isxctl entity late put old --data {}'
        isxctl service drop late --with-data --confirm late --timeout 60s
        isxctl service create late --key-order hashed --presplit 2 --schema - <<< $'service = "late"\nfields.n = { type = "integer", default = 7 }'
        await 'isxctl entity late put new --data {} && isxctl entity late get new | grep -w 7'
        isxctl user create reader --role viewer --scope late
        isxctl token create --http --user shop --out kept; isxctl token create --http --user reader --out ended
        use s
        await 'isxctl user list -o name | grep -x reader'
        await 'isxctl token list | grep reader'
        ISX_CONFIG=a.toml isxctl token revoke "$(isxctl token list | awk '/reader/ { print $1 }')"
        ISX_CONFIG=a.toml isxctl user set reader --all-services
        await '! isxctl token list | grep reader && ! isxctl user list | grep late'
        finding 'RESTORE|STANDBY|BACKUP' && exit 1
        says 'standby .* behind' isxctl status"#;
    on(home, "a", script);
    load.after(200);
    load
}

const CHECK_PROMOTED: &str = r#"
    await 'grep -q "taken over" standby.log'
    [ "$(isxctl entity late list -o name)" = new ]
    isxctl entity late put next --data {}; isxctl entity late get next | grep -w 7
    address=$(isxctl dev status -o plain --columns ADDRESS | sed -n 1p)
    ISX_CONFIG=shop.toml isxctl context add new --endpoint $address --ca shop/ca.pem --certificate shop/shop.pem --key shop/shop.key
    ISX_CONFIG=shop.toml isxctl entity late put shop --data {}
    curl -fsSK dev/s/curl -H "authorization: Bearer $(cat kept)" https://isx.internal/v1/late/shop
    says 'already promoted' isxctl standby promote --from b --yes
    fails 5 'promoted|not empty' isxctl standby follow --from b --yes"#;

#[test]
#[ignore = "sweep"]
fn a_standby_takes_over_from_a_cluster_that_is_killed_under_load() {
    let home = &Sandbox::empty();
    let mut load = bank_with_standby(home);
    let kill = "kill -KILL $(cut -d' ' -f1 dev/a/n?/pid); date +%s%3N; stop collector KILL";
    let killed_ms: u64 = on(home, "a", kill).trim().parse().unwrap();
    on(
        home,
        "s",
        &format!("isxctl standby promote --from b --yes{CHECK_PROMOTED}"),
    );
    load.stop();
    let lost_ms = killed_ms.saturating_sub(first_missing_ms(&load.after(0), &exact_books(home, "s")));
    println!("the writes of the last {lost_ms} ms are lost");
}

#[test]
#[ignore = "sweep"]
fn a_planned_promotion_loses_nothing() {
    let home = &Sandbox::empty();
    let mut load = bank_with_standby(home);
    let script = r#"
        sed 's/^\[contexts\.dev/[contexts.old/' a.toml | sed -n '/^\[contexts\.old/,$p' >> s.toml
        fails 5 'is not cluster' isxctl standby promote --from b --planned dev --yes
        isxctl standby promote --from b --planned old --yes
        stop collector"#;
    on(home, "s", &format!("{script}{CHECK_PROMOTED}"));
    load.stop();
    assert_eq!(first_missing_ms(&load.after(0), &exact_books(home, "s")), u64::MAX);
}

#[test]
#[ignore = "sweep"]
fn damage_and_mistakes_get_clear_errors() {
    let script = r#"
        new_cluster a 1
        put() { isxctl campaign put c-1 --data "{\"n\":$1}"; }
        restored() { isxctl restore run --from "$1" --at "$2" --service campaign --as copy --yes >&2; isxctl entity copy get c-1 -o json | grep '"n"' | tr -cd 0-9; }
        isxctl backup create --to b
        fails 3 'no continuous backup' isxctl restore plan --from b --at 1m --service campaign
        follow --to b
        put 1; first=$(next_second)
        fails 4 'another collector' isxctl backup follow --to other; [ ! -e other ]
        # The journals cover the time without a collector.
        stop collector KILL
        put 2; second=$(next_second); put 3
        isxctl backup follow --to b --once
        [ "$(restored b $first)$(restored b $second)$(restored b latest)" = 123 ]
        fails 3 'can restore these times' isxctl restore plan --from b --at 1h --service campaign
        fails 3 'can restore these times' isxctl restore plan --from b --at 2999-01-01T00:00:00Z --service campaign

        for damage in 'rm $round' 'printf x | dd of=$round bs=1 seek=20 conv=notrunc status=none' 'cp $(ls c/rounds/*/*/* | head -1) $round'; do
            rm -rf c; cp -r b c; round=$(ls c/rounds/*/*/* | tail -2 | head -1); eval "$damage"
            fails 17 "$round is (missing|altered)" isxctl backup verify --from c
            fails 17 "$round is (missing|altered)" isxctl restore run --from c --at latest --service campaign --yes
            [ "$(restored c $first)" = 1 ]
        done
        rm $round; fails 10 'ends a restorable span' isxctl backup list --from c

        # A destination that has lost trimmed rounds is not continued.
        cp -r b old; follow --to b
        for n in $(seq 100); do put 4; done; next_second > /dev/null
        stop collector; isxctl backup follow --to b --once
        says 'lacks rounds' isxctl backup follow --to old --once
        says '^gap ' isxctl backup list --from old
        [ "$(restored old $first)$(restored old latest)" = 14 ]
        says 'deleted +[0-9]+ rounds' isxctl backup prune --from old --keep 1 --yes
        [ "$(restored old latest)" = 4 ]
        fails 3 'cannot restore' isxctl restore plan --from old --at $first --service campaign

        # A later collector cannot tell when the service was created.
        before=$(next_second); isxctl service create unseen --replicas 1; isxctl backup follow --to old --once
        isxctl restore plan --from old --at $before --service unseen && exit 1

        # Each file that it writes is too large.
        ( trap '' XFSZ; ulimit -f 0; fails 16 'cannot write' isxctl backup follow --to old --once )
        put 5; isxctl backup follow --to old --once
        [ "$(restored old latest)" = 5 ]; [ $(ls old/rounds | wc -l) -le 2 ]

        follow --to old
        says 'follow .* behind' isxctl status
        isxctl backup unfollow --yes
        await 'grep -q "turned off" collector.log'
        await '! isxctl status | grep "^follow"'

        # Neither the latest second nor the newest base shows which of two concurrent clusters is meant.
        new_cluster other 1; isxctl backup follow --to b --once
        other=$(isxctl backup list --from b -o plain --columns CLUSTER | tail -1)
        use a; isxctl backup follow --to b --once
        new_cluster new 1
        fails 5 'choose one with --cluster' isxctl restore plan --from b
        fails 5 'choose one with --cluster' isxctl standby follow --from b --once --yes
        says 'removals of users' isxctl restore plan --from b --at $first
        says 'content +0 entities' isxctl restore plan --from b --cluster $other
        fails 3 'no such backup' isxctl restore plan --from b --cluster nowhere"#;
    on(&Sandbox::empty(), "a", script);
}

#[test]
#[ignore = "sweep"]
fn a_dead_collector_fills_no_disk_and_stops_no_write() {
    let script = r#"
        mkdir -p dev; mount -t tmpfs -o size=800M tmpfs dev; trap 'umount -l dev' EXIT
        new_cluster a 1
        isxctl backup follow --to b --once
        # That is less than the limit of one shard, and more than this disk allows.
        printf '{"text":"%s"}' "$(head -c 750000 /dev/urandom | base64 -w0)" > large.json
        for n in $(seq 200); do isxctl campaign put c-1 -f large.json -q --timeout 60s > /dev/null; done
        isxctl backup follow --to b &> collector.log & echo $! > collector.pid
        await 'grep -qE "has a gap|^following" collector.log'; stop collector
        grep 'stopped recording' collector.log
        isxctl dev down"#;
    on(&Sandbox::empty(), "a", script);
}

#[test]
#[ignore = "sweep"]
fn a_collector_waits_for_its_volume_and_replaces_a_broken_chain() {
    let script = r#"
        new_cluster a 1; follow --to b
        mv b volume; mkdir -p b
        isxctl campaign put during --data {}
        await 'grep -q "is the volume mounted" collector.log'
        # This makes a new destination in the mount point, which the collector must not take for its own.
        isxctl backup create --to b
        await 'isxctl health 2>&1 | grep "restart the collector"'
        fails 2 '' ls b/rounds
        mv b mount-point; mv volume b
        await 'grep -q "succeeded again" collector.log'; stop collector
        for _ in 1 2 3; do isxctl backup follow --to b --once; done
        says 'content +1 entity' isxctl restore plan --from b --at latest --service campaign

        # Whichever round is missing, the time that the error names can be restored.
        for round in $(cd b; ls rounds/*/*/* | head -n -1); do
            rm -rf broken; cp -a b broken; rm broken/$round
            time=$(isxctl backup verify --from broken 2>&1 | grep -o -m1 -- '--at [0-9TZ:-]*') || continue
            isxctl restore plan --from broken $time --service campaign
        done
        says 'has a gap.* is missing' isxctl backup follow --to broken --once
        says 'content +1 entity' isxctl restore plan --from broken --at latest --service campaign"#;
    on(&Sandbox::empty(), "a", script);
}

#[test]
#[ignore = "sweep"]
fn a_collector_begins_again_on_a_volume_that_is_mounted_late() {
    let script = r#"
        new_cluster a 1; isxctl backup follow --to volume --once
        follow --to b
        isxctl campaign put early --data {}
        mv b mount-point; mv -T volume b
        await 'grep -q "has a gap.* is missing" collector.log'
        await 'isxctl restore plan --from b --at latest --service campaign | grep -E "content +1 entity"'
        stop collector"#;
    on(&Sandbox::empty(), "a", script);
}

#[test]
#[ignore = "sweep"]
fn a_stopped_standby_gets_past_a_gap_and_a_prune() {
    let script = r#"
        new_cluster s 1; new_cluster a 1
        on_standby() { (use s; "$@"); }
        isxctl campaign put deleted --data {}; isxctl backup follow --to b --once
        on_standby isxctl standby follow --from b --once --yes
        on_standby fails 5 'is a standby' isxctl backup follow --to other --once
        on_standby fails 4 'is a standby' isxctl backup create --to other; on_standby eval '! finding BACKUP_FAILED'
        on_standby fails 5 'belongs to a standby' isxctl service drop campaign --dry-run
        isxctl backup unfollow --yes; says 'is not on' isxctl backup unfollow
        isxctl campaign delete deleted --yes; isxctl backup follow --to b --once
        on_standby fails 5 'newer data' isxctl standby promote --from b --yes
        on_standby says 'has a gap' isxctl standby follow --from b --once
        isxctl campaign put kept --data {}; isxctl backup follow --to b --once
        isxctl backup create --to b; isxctl backup follow --to b --once; isxctl backup prune --from b --keep 1 --yes
        use s
        fails 17 'is missing; `standby follow --once` loads' isxctl standby promote --from b --dry-run
        says 'is missing; loading backup' isxctl standby follow --from b --once
        (use a; isxctl campaign put unfollowed --data {}; isxctl backup create --to b)
        says 'newer than the continuous' isxctl standby follow --from b --once
        fails 5 'newer than the continuous' isxctl standby promote --from b --yes
        isxctl standby promote --as-is --yes
        [ "$(isxctl campaign list -o name)" = kept ]"#;
    on(&Sandbox::empty(), "a", script);
}

#[test]
#[ignore = "sweep"]
fn a_promotion_notices_the_cluster_that_has_replaced_its_source() {
    let script = r#"
        new_cluster a 1; isxctl campaign put old --data {}; isxctl backup follow --to b --once
        new_cluster standby 1; isxctl standby follow --from b --once --yes
        new_cluster successor 1; isxctl restore run --from b --yes
        isxctl campaign put new --data {}; isxctl backup follow --to b --once
        use standby
        says 'has replaced the source' isxctl standby follow --from b --once
        fails 5 'has replaced the source' isxctl standby promote --from b --yes
        isxctl standby promote --as-is --yes
        [ "$(isxctl campaign list -o name)" = old ]"#;
    on(&Sandbox::empty(), "a", script);
}

#[test]
#[ignore = "sweep"]
fn a_standby_and_a_restore_notice_the_sources_new_ca() {
    let script = r#"
        new_cluster a 1; mkdir first; cp -p dev/a/ca.{pem,key} first
        with_ca() { use $1; isxctl dev up --nodes 1 --ca $2 > /dev/null || [ $? = 7 ]; await serving; }
        isxctl user create shop --role writer; isxctl backup follow --to b --once
        base=$(isxctl backup list --from b -o name)
        with_ca s first; isxctl standby follow --from b --once --yes
        says 'certificates remain valid' isxctl standby promote --from b --dry-run

        use a; follow --to b; isxctl cert rotate-ca --out second --yes; isxctl cert rotate-ca --finish --yes
        isxctl cert issue shop --out shop; now=$(next_second)
        await 'isxctl backup show --from b --at $now'; stop collector
        with_ca old first
        says 'another CA' isxctl restore plan --from b
        says 'another CA' isxctl restore plan --from b --backup $base
        with_ca new second; [ $(grep -c BEGIN dev/new/n1/ca.pem) = 1 ]
        says 'certificates remain valid' isxctl restore run --from b --yes

        use s; says 'another CA' isxctl standby follow --from b --once
        says 'new certificates' isxctl standby promote --from b --dry-run
        fails 5 'current CA' isxctl cert rotate-ca --ca first --yes
        fails 2 'cannot read' isxctl cert rotate-ca --ca nowhere --yes; [ ! -e nowhere ]
        for _ in started repeated; do isxctl cert rotate-ca --ca second --yes; done
        isxctl cert rotate-ca --finish --yes
        says 'certificates remain valid' isxctl standby promote --from b --yes
        address=$(isxctl dev status -o plain --columns ADDRESS)
        export ISX_CONFIG=shop.toml
        isxctl context add new --endpoint $address --ca shop/ca.pem --certificate shop/shop.pem --key shop/shop.key
        isxctl campaign put c-1 --data {}"#;
    on(&Sandbox::empty(), "a", script);
}

#[test]
#[ignore = "sweep"]
fn a_standby_splits_its_shards_as_they_grow() {
    let script = r#"
        new_cluster s 1; new_cluster a 1
        isxctl service set campaign --split-size 1MiB --merge-size 64KiB --yes
        follow --to b
        use s; isxctl standby follow --from b --yes &> standby.log &
        await 'grep -q ^following standby.log'
        await '(isxctl campaign get c-1 --timeout 1s 2>&1 || true) | grep "is a standby"'
        shards() { isxctl shard list -o name --service campaign | wc -l; }
        before=$(shards)
        use a; fill 20000; expected=$(contents)
        stop collector; isxctl backup follow --to b --once
        use s; await '(($(shards) > before))'
        isxctl standby promote --from b --yes
        [ "$(contents)" = "$expected" ]"#;
    on(&Sandbox::empty(), "a", script);
}

#[test]
#[ignore = "sweep"]
fn a_failed_planned_promotion_lets_its_source_serve_again() {
    let script = r#"
        new_cluster a 3; isxctl backup follow --to b --once
        for name in second first; do
            new_cluster $name 1; says 'at most 1 replica' isxctl standby follow --from b --once --yes
            sed 's/^\[contexts\.dev/[contexts.old/' a.toml | sed -n '/^\[contexts\.old/,$p' >> $name.toml
        done
        promote='isxctl standby promote --from b --planned old --yes'
        fails 5 'no collector' $promote
        use a; follow --to b; stop collector KILL; use first
        for signal in INT TERM; do
            $promote &> $signal.log & echo $! > promote.pid
            await 'grep -q "old is retired" $signal.log'
            kill -HUP $(cat promote.pid)
            stop promote $signal; grep 'old serves again' $signal.log
            isxctl --context old campaign put $signal --data {}
        done
        use a; follow --to b; use first
        says 'three replicas' $promote
        [ "$(isxctl campaign list -o name | xargs)" = "INT TERM" ]
        stop collector KILL; use second
        fails 4 'another successor' $promote"#;
    on(&Sandbox::empty(), "a", script);
}

#[test]
#[ignore = "sweep"]
fn a_dropped_service_that_no_base_has_returns_with_its_schema() {
    let script = r#"
        new_cluster a 1; follow --to b
        isxctl service create late --replicas 1 --schema - <<< $'service = "late"\nfields.n.type = "integer"'
        await 'isxctl entity late put k --data {}'
        await 'isxctl backup show --from b --at latest | grep "1 entity"'
        time=$(next_second); await 'isxctl backup show --from b --at $time'
        isxctl service drop late --with-data --confirm late --timeout 60s
        fails 3 'no schema' isxctl backup show --from b --schema late
        fails 3 'no such backup' isxctl backup show --from b --at $time --cluster nowhere
        isxctl backup show --from b --at $time --schema late > late.toml; grep integer late.toml
        isxctl service create late --replicas 1 --schema late.toml
        isxctl restore run --from b --at $time --service late --yes; isxctl entity late get k
        stop collector"#;
    on(&Sandbox::empty(), "a", script);
}
