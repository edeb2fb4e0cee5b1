//! A node whose driver stalls is slow, not down.
use super::*;
use crate::shell::inbox::Report;
use isx_client::{Client, ConnectOptions};

#[test]
fn a_status_request_outlasts_the_replacement_of_its_connection() {
    test(async {
        let cluster = Cluster::of(1);
        let node = RunningNode::start(cluster.config_with(1, "io_threads = 2"), Surroundings::default()).unwrap();
        let root = cluster.authority.issue_client("root", Role::Admin).unwrap();
        write_identity(cluster.dir.path(), "root", &root);
        let [ca, certificate, key] = ["ca.pem", "root.pem", "root.key"].map(|name| cluster.dir.path().join(name));
        let identity = isx_client::Identity { ca, certificate, key };
        let mut options = ConnectOptions::new(vec![cluster.address(1).to_owned()], identity);
        (options.connect_timeout, options.timeout) = (PATIENCE, PATIENCE);
        let client = Client::connect(options).await.unwrap();

        let (resume, resumed) = std::sync::mpsc::channel::<()>();
        node.inbox.push(Report::Run(Box::new(move |_| _ = resumed.recv())));
        let dials = client.counters().dials;
        let (answer, ()) = tokio::join!(client.ask(NodeId(1), Request::Status), async {
            let deadline = Instant::now() + PATIENCE;
            while client.counters().dials == dials {
                assert!(Instant::now() < deadline, "the client does not dial again");
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            drop(resume);
        });
        assert!(matches!(answer, Ok(Response::Status(_))), "{answer:?}");
    });
}
