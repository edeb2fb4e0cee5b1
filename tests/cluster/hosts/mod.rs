//! Hosts, certificates and advice. Each test runs functions of a script in this folder on a new cluster of three nodes.
use crate::support::Sandbox;

/// `campaign` is `s-1` below `m` and `s-2` from there on; `profile` is `s-3` and `s-4`. `spare` holds free addresses.
fn run(script: &str, functions: &str) {
    run_on(3, script, functions);
}

fn run_on(nodes: usize, script: &str, functions: &str) {
    let home = Sandbox::with_nodes(nodes, "--cuts campaign=m --cuts profile=m");
    let spare = [(); 4].map(|()| home.address().to_string()).join(" ");
    for name in ["first", "second"] {
        let own = rcgen::generate_simple_self_signed(["api.example.org".to_owned()]).unwrap();
        isx_security::ca::write_certificate(&home.path(format!("{name}.pem")), &own.cert.pem()).unwrap();
        isx_security::ca::write_key(&home.path(format!("{name}.key")), &own.signing_key.serialize_pem()).unwrap();
    }
    for function in ["prepare"].into_iter().chain(functions.split(' ')) {
        home.sh(&format!(r#"spare=({spare}); for file in prelude {script}; do . "$REPO/tests/cluster/hosts/$file.sh"; done; {function}"#));
    }
}

/// Runs functions of a script that makes its own clusters. They end with the namespaces.
fn isolated(script: &str, functions: &str) {
    let home = Sandbox::empty();
    let key = rcgen::KeyPair::generate().unwrap();
    for (name, year) in [("expired", 2001), ("valid", 2200)] {
        let mut params = rcgen::CertificateParams::new(["api.example.org".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        std::fs::write(
            home.path(format!("{name}.pem")),
            params.self_signed(&key).unwrap().pem(),
        )
        .unwrap();
    }
    isx_security::ca::write_key(&home.path("gateway.key"), &key.serialize_pem()).unwrap();
    let files =
        format!(r#"for file in support/prelude cluster/hosts/{{prelude,{script}}}; do . "$REPO/tests/$file.sh"; done"#);
    let steps = functions.replace(' ', "; ");
    home.sh(&format!("unshare --net --mount --pid --fork --mount-proc --kill-child bash -e -o pipefail -c '{files}; prepare; {steps}'"));
}

macro_rules! isolated {
    ($($name:ident = $functions:literal;)*) => {$(
        #[test]
        #[ignore = "sweep"]
        fn $name() {
            super::isolated("network", $functions);
        }
    )*};
}

macro_rules! scenarios {
    ($tier:literal: $($name:ident = $script:literal $functions:literal;)*) => {$(
        #[test]
        #[ignore = $tier]
        fn $name() {
            super::run($script, $functions);
        }
    )*};
}

mod slow {
    scenarios! { "slow":
        remedies_for_operators_faults = "remedies" "frozen_shard message_to_frozen_shard parked_pair paused_operation corrected_replicas forgotten_drain impossible_rule";
        remedies_for_lost_disks = "remedies" "old_disk_image two_wiped_disks";
        rotation_fails_no_request = "certificates" "rotation_under_load";
        gateway_uses_own_certificate = "certificates" "own_gateway_certificate advertised_host";
        a_setting_is_rolled_out = "rollout" "resumed_restart";
        a_full_quota_stops_only_its_service = "quotas" "flood";
        containers_form_a_cluster = "containers" "three_containers";
        containers_that_were_founded_apart_stop = "containers" "founded_apart";
        host_is_installed_and_checked = "layout" "install_founder check_config file_system";
    }
}

mod sweep {
    scenarios! { "sweep":
        remedies_for_machines_faults = "remedies" "full_disk slow_disk wrong_clock cut_link stopped_process damaged_copy no_signer";
        remedies_for_addresses = "remedies" "wrong_address_of_member all_addresses_changed wrong_address_at_join";
        a_dead_node_leaves_beside_a_merge = "remedies" "merge_beside_a_dead_node";
        predictions_agree_with_runs = "predictions" "refusals drop_with_open_messages removal_of_signer";
        costly_writes_cause_no_election = "overload" "families large_increments writes_at_their_limits work_at_its_limits";
        a_rate_holds_over_all_nodes = "quotas" "rate scoped_user scoped_messages";
        quotas_survive_a_restore = "quotas" "restored";
        lost_volumes_found_no_cluster = "containers" "two_lost_volumes";
        an_earlier_clusters_volume_stops_no_member = "containers" "volume_of_an_earlier_cluster";
        a_volume_is_lost_during_its_replacement = "containers" "volume_lost_during_its_replacement";
        a_successor_that_never_started_is_replaced = "containers" "successor_that_never_started";
    }

    #[test]
    #[ignore = "sweep"]
    fn a_move_waits_for_slow_followers() {
        super::run_on(4, "remedies", "move_beside_slow_followers");
    }

    isolated! {
        network_faults_are_diagnosed = "operator_cut_off packet_loss small_mtu stale_dns_record";
        host_faults_are_diagnosed = "stopped_daemon crash_loop unwritable_files foreign_node deleted_files";
        partial_faults_are_diagnosed = "settings_beside_an_isolated_node broken_link unmounted_volume blocked_gateway too_many_connections";
        passing_faults_are_diagnosed = "flapping_link starved_node";
        hidden_faults_are_diagnosed = "broken_configuration stolen_address no_file_descriptors truncated_log";
        slow_faults_are_diagnosed = "congested_uplink hung_worker";
        failing_followers_are_diagnosed = "failing_followers";
        newcomers_are_diagnosed = "never_started replacement_waits";
        application_faults_are_diagnosed = "narrow_scope expired_token";
        setup_faults_are_diagnosed = "no_gateway expired_gateway_certificate failing_backup";
    }
}
