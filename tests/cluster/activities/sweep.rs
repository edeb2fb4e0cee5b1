//! Each update of a parent reaches its children once and in order.
//!
//! The writer saturates unoptimized nodes, and merges then exceed their time limit.
use isx::client::{Client, ListQuery, Scope, Watch, WatchEvent};
use isx::protocol::activity::ActivityView;
use isx::protocol::change::How;
use isx::protocol::key::Position;
use isx::protocol::request::Change;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use super::{CAMPAIGN, PROFILE, activities, apply, keys, progress, quiet, trouble, written};
use crate::support::{Cluster, PATIENCE, test};

fn combined(round: u64, profiles: &[String]) -> Change {
    let children: Vec<_> = profiles
        .iter()
        .map(|key| serde_json::json!({"key": key, "round": round}))
        .collect();
    let document = serde_json::json!({"round": round, "profiles": children});
    Change::Put(document.to_string().into())
}

/// Puts the campaign with all its profiles until it is told to stop; how often.
async fn put_on(
    client: Client,
    campaign: String,
    profiles: Vec<String>,
    stop: Arc<AtomicBool>,
    rounds: Arc<AtomicU64>,
) -> u64 {
    let full = AtomicU64::new(0);
    let mut round = 0;
    while !stop.load(Ordering::Relaxed) || round < 30 {
        round += 1;
        let done = written(&client, "campaign", &campaign, combined(round, &profiles), &full).await;
        assert_eq!(done.version, round, "one version for each update");
        let to = |action: &str| done.sent.iter().filter(|sent| sent.action == action).count();
        // An outbox with space for the puts alone sends the action in pages, and the answer has one message for all children.
        let is_paged = done.sent.iter().any(|sent| sent.to == Position::new("profile", "*"));
        let actions = if is_paged { 1 } else { profiles.len() };
        assert_eq!((to("put"), to("hear")), (profiles.len(), actions));
        rounds.fetch_add(1, Ordering::Relaxed);
    }
    eprintln!(
        "{round} combined updates; the outbox was full {} times",
        full.into_inner()
    );
    round
}

/// What a profile must be at a version.
fn check_profile(key: &str, version: u64, document: &[u8]) {
    let document: serde_json::Value = serde_json::from_slice(document).expect("JSON");
    let (round, heard) = (document["round"].as_u64(), document["heard"].as_u64());
    let expected = match version % 2 {
        1 => (Some(version.div_ceil(2)), None),
        _ => (Some(version / 2), Some(version / 2)),
    };
    assert_eq!((round, heard), expected, "{key} at version {version}: {document}");
}

/// Follows the profiles until all are at a version: each version is told once and in order, and is what it should be.
async fn follow(mut watch: Watch, count: usize, last: Arc<AtomicU64>) -> (u64, u64) {
    let mut versions: BTreeMap<String, u64> = BTreeMap::new();
    let (mut told, mut gaps) = (0, 0);
    loop {
        let last = last.load(Ordering::Relaxed);
        if last > 0 && versions.len() == count && versions.values().all(|&version| version == last) {
            return (told, gaps);
        }
        let Ok(event) = tokio::time::timeout(Duration::from_millis(50), watch.next()).await else {
            continue;
        };
        let event = event.expect("a watch outlives everything");
        let WatchEvent::Changed { change, after_gap, .. } = event else {
            continue;
        };
        let known = versions.insert(change.key.clone(), change.version).unwrap_or(0);
        assert!(
            change.version > known,
            "{}: {} after {known}",
            change.key,
            change.version
        );
        if change.version != known + 1 {
            assert!(after_gap, "{}: {} was told after {known}", change.key, change.version);
            gaps += 1;
        }
        if let Some(document) = &change.document {
            check_profile(&change.key, change.version, document);
        }
        told += 1;
    }
}

/// Compares what both ends of pairs say, as long as it is told to: what the sender knows to be applied is applied, and nothing is that the
/// sender has not sent. The two can't be asked at one moment, so the sender is asked before and after.
async fn audit(client: Client, campaign: String, profiles: Vec<String>, stop: Arc<AtomicBool>) -> u64 {
    let (mut compared, mut next) = (0, 0);
    while !stop.load(Ordering::Relaxed) {
        let key = &profiles[next % profiles.len()];
        next += 7;
        let with = Some(Position::new("profile", key));
        let Ok(before) = activities(&client, "campaign", &campaign, with.clone()).await else {
            continue;
        };
        let from = Some(Position::new("campaign", &campaign));
        let Ok(there) = activities(&client, "profile", key, from).await else {
            continue;
        };
        let Ok(after) = activities(&client, "campaign", &campaign, with).await else {
            continue;
        };
        let sends = |view: &ActivityView| view.pairs.first().and_then(|pair| pair.sends.clone());
        let (Some(before), Some(after)) = (sends(&before), sends(&after)) else {
            continue;
        };
        if before.session != after.session {
            continue;
        }
        match there.pairs.first().and_then(|pair| pair.had) {
            Some((session, number, _)) if session == before.session => {
                let may_be = before.acked..after.next;
                assert!(
                    may_be.contains(&number),
                    "{key} has had {number}, its campaign says {may_be:?}"
                );
                compared += 1;
            }
            Some((session, ..)) => assert!(
                session < before.session && before.acked == 0,
                "{key}: {before:?}, {session}"
            ),
            None => assert!(before.acked == 0 || after.closing, "{key} has had nothing: {before:?}"),
        }
    }
    compared
}

/// One campaign, a hundred profiles, one object: put again and again while leaders die, shards of both are cut, moved and merged and all
/// nodes restart. Every profile has every update exactly once and in order, and when all is said no trace of the saying is left.
#[test]
#[ignore = "sweep"]
fn a_campaign_and_its_hundred_profiles_stay_one_through_everything() {
    test(async {
        let mut cluster = Cluster::start();
        cluster.home.sh("settle");
        let client = cluster.client().await;
        apply(&client, &[("campaign", CAMPAIGN), ("profile", PROFILE)]).await;
        let (campaign, profiles) = ("m-1".to_owned(), keys(100));

        let mut watch = client.watch("profile", &Scope::All).documents();
        watch.begin().await.expect("a place to begin");
        let last = Arc::new(AtomicU64::new(0));
        let reader = tokio::spawn(follow(watch, profiles.len(), last.clone()));
        let (stop, rounds) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let writer = put_on(
            client.clone(),
            campaign.clone(),
            profiles.clone(),
            stop.clone(),
            rounds.clone(),
        );
        let writer = tokio::spawn(writer);
        progress("first updates", &rounds, 2).await;
        let auditor = tokio::spawn(audit(client.clone(), campaign.clone(), profiles.clone(), stop.clone()));
        trouble(&mut cluster, &client, (&campaign, &profiles), &rounds).await;
        stop.store(true, Ordering::Relaxed);
        let puts = writer.await.expect("the writer's expectation held");
        let compared = auditor.await.expect("no pair disagrees");
        let took = quiet(&client, &campaign, &profiles).await;
        eprintln!("{compared} pairs compared under faults; quiet {took:?} after the last update");
        assert!(compared > 0, "no pair was compared");

        for key in &profiles {
            let entity = client
                .get("profile", key)
                .await
                .expect("an answer")
                .expect("it is there");
            assert_eq!(entity.version, 2 * puts, "{key}");
            check_profile(key, entity.version, &entity.document);
            // What is remembered of how it came to be: one message after the other, none twice.
            let history = client.history("profile", key).await.expect("an answer");
            let mut newer: Option<(u64, u64)> = None;
            for version in &history {
                let How::Message { number, .. } = &version.how else {
                    panic!("{key}: {version:?}")
                };
                if let Some((above, following)) = newer {
                    let follows = above == version.version + 1 && (following == number + 1 || following == 1);
                    assert!(follows, "{key}: {history:?}");
                }
                newer = Some((version.version, *number));
            }
            assert!(!history.is_empty());
        }
        let entity = client
            .get("campaign", &campaign)
            .await
            .expect("an answer")
            .expect("there");
        let fed: BTreeMap<String, i64> = entity.aggregates.into_iter().collect();
        let expected = [("profiles_known", 100), ("rounds", 100 * puts as i64)];
        assert_eq!(fed, expected.map(|(name, sum)| (name.to_owned(), sum)).into());
        last.store(2 * puts, Ordering::Relaxed);
        let (told, gaps) = tokio::time::timeout(PATIENCE, reader)
            .await
            .expect("told in time")
            .expect("as it should be");
        eprintln!("{told} versions of profiles told, {gaps} times after a gap");

        // And all go with it.
        client.delete("campaign", &campaign).await.expect("deleted");
        quiet(&client, &campaign, &profiles).await;
        let query = ListQuery {
            service: "profile".into(),
            limit: 10,
            ..ListQuery::default()
        };
        let left = client.list(&query).await.expect("a page");
        assert!(left.items.is_empty(), "{:?}", left.items);
    });
}
