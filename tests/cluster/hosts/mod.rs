//! Hosts, certificates and advice. Each test runs functions of a script in this folder on a new cluster of three nodes.
use crate::support::Sandbox;

/// `campaign` is `s-1` below `m` and `s-2` from there on; `profile` is `s-3` and `s-4`. `spare` holds free addresses.
fn run(script: &str, functions: &str) {
    let home = Sandbox::with_nodes(3, "--cuts campaign=m --cuts profile=m");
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
        remedies_for_operators_faults = "remedies" "frozen_shard message_to_frozen_shard parked_pair paused_operation forgotten_drain impossible_rule";
        remedies_for_addresses = "remedies" "wrong_address_of_member all_addresses_changed wrong_address_at_join";
        remedies_for_lost_disks = "remedies" "old_disk_image two_wiped_disks";
        rotation_fails_no_request = "certificates" "rotation_under_load";
        gateway_uses_own_certificate = "certificates" "own_gateway_certificate advertised_host";
        host_is_installed_and_checked = "layout" "install_founder check_config file_system";
    }
}

mod sweep {
    scenarios! { "sweep":
        remedies_for_machines_faults = "remedies" "full_disk slow_disk wrong_clock cut_link stopped_process damaged_copy no_signer";
        predictions_agree_with_runs = "predictions" "refusals drop_with_open_messages removal_of_signer";
    }
}
