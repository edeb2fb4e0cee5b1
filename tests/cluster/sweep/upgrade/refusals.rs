//! What the user of a program that is too old sees. `refusals.sh` has the steps.
use super::TOO_OLD;
use super::hosts::Hosts;

#[test]
#[ignore = "sweep"]
fn a_program_that_is_too_old_is_told_the_upgrade_step() {
    for release in TOO_OLD {
        let hosts = Hosts::prepare(release, 3, &["refusals"]);
        for step in ["new_isxctl", "old_peer", "old_clients", "old_host"] {
            println!("{release}: {}", hosts.sh(&format!("refuses_{step}")));
        }
    }
}
