//! Nodes with several lanes. The scripts are in `scenarios.sh`.
use crate::backup::on;
use crate::support::Sandbox;

#[track_caller]
fn run(home: &Sandbox, script: &str) -> String {
    on(
        home,
        "a",
        &format!(r#". "$REPO/tests/cluster/lanes/scenarios.sh"; {script}"#),
    )
}

#[test]
#[ignore = "slow"]
fn a_node_with_three_lanes_is_one_node_and_guards_their_files() {
    let home = &Sandbox::empty();
    for step in [
        "new_cluster a 1; fill_lanes 3",
        "shows_only_hosts",
        "refuses_wrong_starts",
        "loses_and_regains_a_lane",
        "lowers_and_raises",
    ] {
        run(home, step);
    }
}

mod sweep {
    use super::*;
    use crate::backup::bank;

    /// Ends the benchmark of `start_bench` if the test fails.
    struct Bench<'a>(&'a Sandbox);

    impl Drop for Bench<'_> {
        fn drop(&mut self) {
            self.0.run("[ -e bench.code ] || kill $(cat bench.pid)");
        }
    }

    #[test]
    #[ignore = "sweep"]
    fn a_host_with_a_deleted_lane_takes_no_replica_and_counts_for_no_quorum() {
        run(&Sandbox::empty(), "new_cluster a 3; deletes_a_running_lane");
    }

    #[test]
    #[ignore = "sweep"]
    fn three_hosts_of_four_lanes_lose_and_double_nothing() {
        let home = &Sandbox::empty();
        bank::open(home, 3);
        run(home, "set_lanes 4; scatter account; start_bench");
        let _bench = Bench(home);
        let mut load = bank::Load::start(home);
        let steps = [
            "split_and_merge",
            "kill_and_start n1",
            "drain_to_new_node",
            "kill_and_start n3",
            "set_lanes 2",
            "set_lanes 4; scatter account; scatter load",
            "lose_a_lane",
            "isxctl backup create --to b --timeout 60s",
        ];
        for step in steps {
            run(home, step);
            load.after(50);
        }
        load.stop();
        print!("{}", run(home, "finish_bench; verify_shards"));
        let check = |cluster| {
            let (total, transfers) = bank::books(home, cluster);
            let wrong = transfers.iter().find(|(_, times)| **times != [1, 1]);
            assert_eq!((total, wrong), (bank::TOTAL, None), "{cluster}");
            transfers
        };
        let transfers = check("a");
        assert!(
            load.after(0)
                .iter()
                .all(|transfer| transfers.contains_key(&transfer.id))
        );
        run(
            home,
            "isxctl dev down; new_cluster restored 1; isxctl restore run --from b --yes --timeout 60s; isxctl dev down",
        );
        on(home, "restored", "new_cluster restored 1");
        check("restored");
        run(home, "recover_from_two_hosts");
        assert_eq!(check("recovered"), transfers);
    }

    /// More than 64 lanes make a large cluster, and the sixth host has no replica of the directory.
    #[test]
    #[ignore = "sweep"]
    fn a_host_with_a_partial_map_serves_all_keys() {
        run(&Sandbox::empty(), "new_cluster a 6; serves_with_a_partial_map");
    }

    #[test]
    #[ignore = "sweep"]
    fn a_light_load_stays_together_and_a_heavy_one_spreads() {
        run(&Sandbox::empty(), "new_cluster a 1; set_lanes 2; spreads_under_load");
    }
}
