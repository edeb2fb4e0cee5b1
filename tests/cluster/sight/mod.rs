//! What an operator sees of real nodes with known faults and a known load.
mod faults;
mod recovery;

use serde_json::Value;

use crate::support::{Sandbox, items};

/// Three nodes, after `setup`. `campaign` is `s-1` below `m` and `s-2` from there on; `profile` is `s-3` and `s-4`.
fn up(setup: &str) -> Sandbox {
    let place = Sandbox::with_nodes(3, "--cuts campaign=m --cuts profile=m");
    place.sh(&format!("settle; {setup}"));
    place
}

fn first(document: &Value) -> &Value {
    &document["items"][0]
}

#[test]
#[ignore = "slow"]
fn the_doctor_finds_a_clock_a_cut_and_an_open_key() {
    let place = up("isxctl dev time n2 --ahead 1m; isxctl dev chaos cut n3 --from n1; chmod 644 dev/n1/node.key");
    let wanted = [
        ("clock", "n2", "FIX"),
        ("clock", "n1", "OK"),
        ("network", "n3", "FIX"),
        ("key-files", "n1", "FIX"),
        ("key-files", "n3", "OK"),
    ];
    place.until("isxctl doctor --bundle all.tar", "all three", |found| {
        let has = |(check, node, result): (&str, &str, &str)| {
            items(found)
                .iter()
                .any(|row| row["check"] == check && row["node"] == node && row["result"] == result)
        };
        wanted.into_iter().all(has)
    });
    let names = place.sh("tar -tf all.tar");
    for name in [
        "doctor.json",
        "status.txt",
        "n3/log.txt",
        "n3/config.txt",
        "n3/metrics.txt",
        "n3/status.json",
    ] {
        assert!(names.contains(name), "{name} is not among {names}");
    }
    let (all, key) = (place.sh("tar -xOf all.tar"), place.sh("sed -n 2p dev/n1/node.key"));
    assert!(all.contains("tls.key = ") && !all.contains(key.trim()) && !all.contains("PRIVATE KEY"));
}

#[test]
#[ignore = "slow"]
fn events_say_who_did_what_and_a_mute_ends_a_warning() {
    let place = up("isxctl config set cooldown=1m --yes; isxctl shard split s-1 --at d --yes --because growth");
    place.sh("isxctl shard freeze s-2 --for 1h; isxctl node leave n3 --confirm n3 || true");
    let has = |filter: &str, part: &str| {
        place.until(&format!("isxctl events {filter}"), part, |all| {
            items(all).iter().any(|event| event.to_string().contains(part))
        });
    };
    has("--kind setting", r#""who":"operator","what":"cooldown: 10m -> 1m""#);
    has("--kind op --about s-1", "growth");
    has("--kind finding", "began: s-2 is frozen");
    assert_eq!(place.run("isxctl health --exit-code").code, 11);
    place.sh("isxctl health --mute shard_frozen --for 1h");
    place.until("isxctl health", "OK", |health| {
        health["health"] == "OK" && first(health)["code"] == "SHARD_FROZEN"
    });
    place.sh("isxctl health --unmute shard_frozen");
    place.until("isxctl health", "WARN", |health| health["health"] == "WARN");
    let follow = "isxctl events --follow --kind finding --limit 1 > followed & isxctl shard thaw s-2; await 'grep -q ended followed'; kill $!";
    place.sh(follow);
}

#[test]
#[ignore = "slow"]
fn completions_know_the_cluster() {
    let place = up("");
    let complete = |words: &str| place.sh(&format!("COMPLETE=fish isxctl -- isxctl {words} | cut -f1 | xargs"));
    assert_eq!(complete("node drain n"), "n1 n2 n3\n");
    assert_eq!(complete("shard move s-1 --to n"), "n1 n2 n3\n");
    assert_eq!(complete("shard list --service c"), "campaign\n");
    assert_eq!(complete("health NODE_R"), "NODE_REFUSED\n");
    assert_eq!(complete("context use d"), "dev\n");
    place.sh("isxctl dev down");
    assert_eq!(complete("why s-"), "s-0 s-1 s-2 s-3 s-4\n", "from the cache");
}

#[test]
#[ignore = "slow"]
fn the_demo_runs_its_steps_and_loses_nothing() {
    let place = Sandbox::empty();
    let is_title = |line: &&str| {
        line.split_once(". ")
            .is_some_and(|(number, _)| number.parse::<u8>().is_ok())
    };
    let found = place.sh("isxctl demo");
    let steps = |text| {
        str::lines(text)
            .filter(|line| is_title(line) || line.starts_with("  $ "))
            .collect::<Vec<_>>()
    };
    assert_eq!(steps(&found), steps(include_str!("demo.txt")), "{found}");
    assert!(found.contains("none is lost, none is doubled"), "{found}");
    assert_eq!(place.sh("ls"), "", "it leaves nothing behind");
}

#[test]
#[ignore = "slow"]
fn a_batch_that_stops_is_resumed_without_a_gap() {
    let place = up(r#"for op in put patch; do for key in a b; do
        echo '{"op":"'$op'","service":"campaign","key":"'$key'","document":{}}'; done; done | sed '2s/put/patch/' > lines"#);
    assert_eq!(place.run("isxctl batch -f lines --columns NOPE").code, 2);
    assert_eq!(
        place.sh("isxctl campaign list -o name"),
        "",
        "a wrong flag writes nothing"
    );
    let stopped = place.run("isxctl batch -f lines --parallel 1 --stop-on-error -o json");
    let stopped: Value = stopped.out.parse().expect("JSON");
    assert_eq!(
        (&stopped["resumeFrom"], items(&stopped).len()),
        (&2.into(), 2),
        "{stopped:#}"
    );
    place.sh("sed -i 2s/patch/put/ lines; isxctl batch -f lines --resume-from 2");
    assert_eq!(
        place.sh("isxctl campaign list -o plain --columns KEY,VERSION"),
        "a\t2\nb\t2\n"
    );
}

mod sweep {
    use super::*;

    #[test]
    #[ignore = "sweep"]
    fn a_hot_key_a_hot_shard_and_a_slow_disk_are_named() {
        let place = up("puts 3000 'z-&'; puts 200 'c-&'");
        place.until("isxctl top shards", "s-2", |top| first(top)["shard"] == "s-2");
        place.until("isxctl shard hot", "s-2", |hot| {
            first(hot)["shard"] == "s-2" && first(hot)["verdict"] == "hot shard"
        });
        let heat = place.until("isxctl heat --svg heat.svg", "four shards", |heat| {
            items(heat).len() == 4
        });
        let peaks: Vec<f64> = items(&heat)
            .iter()
            .filter_map(|row| row["peakPerSecond"].as_f64())
            .collect();
        assert!(
            peaks[1] > 3.0 * peaks[0] && peaks[0] > 0.0 && peaks[2] + peaks[3] == 0.0,
            "{heat:#}"
        );
        assert!(place.sh("cat heat.svg").contains("campaign [m .. -)"));

        place.sh("puts 1500 c-hot; for n in $(seq 20); do isxctl profile list; done");
        assert!(
            !place.sh("isxctl top entities --limit 500").contains("profile/"),
            "a listing is no entity"
        );
        place.until("isxctl top entities", "c-hot", |top| {
            first(top)["entity"] == "campaign/c-hot"
        });
        let is_hot_key = |row: &Value| row["verdict"] == "hot key" && row["topEntity"] == "campaign/c-hot";
        // The verdict rests on recent requests, so the key must stay busy while the test waits.
        let command = "puts 200 c-hot > /dev/null; isxctl shard hot";
        place.until(command, "c-hot", |hot| items(hot).iter().any(is_hot_key));

        // Slow, but not so slow that the node gives its leaderships away.
        let began = std::time::Instant::now();
        place.sh("isxctl shard lead s-1 --on n2 --pin 1h --timeout 60s
            isxctl dev chaos slow-disk n2 --delay 100ms; puts 60 c-slow");
        let is_disk = |slow: &Value| slow["mostTime"]["of"] == "n2" && slow["mostTime"]["part"] == "disk";
        // The real disk of a busy machine may have been slower under the load before.
        let command = format!("isxctl slow --min 95ms --since {}s", began.elapsed().as_secs() + 2);
        let slow = place.until(&command, "the disk of n2", is_disk);
        assert!(
            items(&slow)
                .iter()
                .any(|row| row["key"] == "c-slow" && row["diskUs"].as_u64() >= Some(95_000)),
            "{slow:#}"
        );
    }
}
