//! `isxctl demo`: a cluster of its own goes through a split, a join, a drain and a death while it is written to.
//!
//! Each step runs the command that it prints, as a process with a home of its own. So the operator's contexts and local cluster stay as
//! they are, and what is shown is what those commands print.
mod load;

use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::{Value, json};

use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::render::shell::quote;
use crate::{dev, exit};
use isx_client::Client;
use isx_protocol::id::{NodeId, RequestId};
use isx_protocol::key::Position;
use isx_protocol::request::Change;
use isx_protocol::tentative::{Stage, Tentative};
use load::Writers;

const SCHEMAS: [(&str, &str); 3] = [
    ("advertiser.toml", include_str!("advertiser.toml")),
    ("campaign.toml", include_str!("campaign.toml")),
    ("profile.toml", include_str!("profile.toml")),
];
const CAMPAIGNS: u64 = 100;
const PROFILES_EACH: u64 = 3;
/// Profiles that each want 30 of a budget of 100.
const RACERS: u64 = 10;
/// For each request and each wait: a slow machine makes the demo long, not wrong.
const PATIENCE: Duration = Duration::from_secs(60);

struct Demo<'a> {
    env: &'a Environment,
    home: PathBuf,
    /// Titles so far.
    steps: Vec<&'static str>,
}

pub(crate) async fn run(env: &Environment) -> Ended {
    let began = Instant::now();
    let home = std::env::temp_dir().join(format!("isx-demo-{}", RequestId::fresh()));
    let made = std::os::unix::fs::DirBuilderExt::mode(&mut std::fs::DirBuilder::new(), 0o700).create(&home);
    let made = made.and_then(|()| {
        SCHEMAS
            .iter()
            .try_for_each(|(name, text)| std::fs::write(home.join(name), text))
    });
    made.map_err(|error| {
        CtlError::new(
            exit::UNEXPECTED,
            format!("cannot write into `{}`: {error}", home.display()),
        )
    })?;
    let mut demo = Demo {
        env,
        home,
        steps: Vec::new(),
    };
    let played = tokio::select! {
        played = demo.play() => played,
        _ = tokio::signal::ctrl_c() => Err(CtlError::new(exit::INTERRUPTED, "interrupted")),
    };
    env.disconnect().await;
    for node in dev::nodes(&demo.home.join("dev")).unwrap_or_default() {
        let _ = dev::stop(&node, true).and_then(|_| dev::wait_stopped(&node, PATIENCE));
    }
    let _ = std::fs::remove_dir_all(&demo.home);
    let ((writes, messages), seconds) = (played?, began.elapsed().as_secs());
    let document = json!({"schema": "isx.demo/1", "steps": demo.steps, "writes": writes, "messages": messages, "seconds": seconds});
    env.print_either(
        &document,
        &format!("\nDone in {seconds} s, and the cluster is removed. One of your own: isxctl dev up\n"),
    )
}

fn wrong(what: String) -> CtlError {
    CtlError::new(exit::UNEXPECTED, format!("the demo found something wrong: {what}"))
}

impl Demo<'_> {
    fn say(&self, text: &str) -> Result<(), CtlError> {
        match self.env.format().is_table() {
            true => self
                .env
                .print_document(&text.lines().map(|line| format!("  {line}\n")).collect::<String>())
                .map(drop),
            false => Ok(()),
        }
    }

    fn step(&mut self, title: &'static str) -> Result<(), CtlError> {
        self.steps.push(title);
        match self.env.format().is_table() {
            true => self
                .env
                .print_document(&format!("\n{}. {title}\n", self.steps.len()))
                .map(drop),
            false => Ok(()),
        }
    }

    /// Runs `isxctl` with these words, and returns its output.
    async fn quietly(&self, line: &str) -> Result<String, CtlError> {
        let failed = |error: std::io::Error| CtlError::from_error(exit::UNEXPECTED, &error);
        let mut command = tokio::process::Command::new(std::env::current_exe().map_err(failed)?);
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ISX_")) {
            command.env_remove(name);
        }
        command
            .args(line.split(' '))
            .args(["--timeout", "60s"])
            .current_dir(&self.home)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command
            .env("ISX_CONFIG", self.home.join("contexts.toml"))
            .env("ISX_DEV_DIR", self.home.join("dev"))
            .env("XDG_STATE_HOME", &self.home);
        let bar = self.env.progress(None, "  {spinner} {elapsed}");
        let output = command.output().await.map_err(failed);
        bar.finish_and_clear();
        match output? {
            output if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            output => Err(wrong(format!(
                "`{line}` failed: {}",
                String::from_utf8_lossy(&output.stderr).trim()
            ))),
        }
    }

    /// The same, and shows the command and the beginning of its output.
    async fn shown(&self, line: &str, lines: usize) -> Result<(), CtlError> {
        self.say(
            &line
                .split(' ')
                .fold("$ isxctl".to_owned(), |text, word| text + " " + &quote(word)),
        )?;
        let output = self.quietly(line).await?;
        let output = output
            .lines()
            .take_while(|line| !line.starts_with("next") && !line.starts_with("lately"));
        self.say(&output.take(lines).collect::<Vec<_>>().join("\n"))
    }

    /// Waits until `ask` has an answer.
    async fn until<T>(&self, what: &str, ask: impl AsyncFn() -> Result<Option<T>, CtlError>) -> Result<T, CtlError> {
        let (began, bar) = (Instant::now(), self.env.progress(None, "  {spinner} {msg}"));
        bar.set_message(format!("waiting until {what}"));
        let found = loop {
            match ask().await.transpose() {
                Some(found) => break found,
                None if began.elapsed() > PATIENCE => break Err(wrong(format!("waited in vain until {what}"))),
                None => tokio::time::sleep(Duration::from_millis(200)).await,
            }
        };
        bar.finish_and_clear();
        found
    }

    /// Returns the writes and the messages that were checked.
    async fn play(&mut self) -> Result<(u64, u64), CtlError> {
        self.step("A cluster of four nodes on this machine, three copies of everything")?;
        // With the first of the usual ports taken, `dev up` leaves them all to the operator's own local cluster.
        let usual_port = std::net::UdpSocket::bind(("127.0.0.1", dev::FIRST_PORT));
        self.shown("dev up --nodes 4 --cuts campaign=m --cuts profile=m", 1)
            .await?;
        drop(usual_port);
        let mut options = isx_client::ConnectOptions::from(dev::context(&self.home.join("dev"))?);
        options.timeout = PATIENCE;
        let client = Client::connect(options).await?;
        self.step("Schemas, and campaigns that are put together with their profiles")?;
        self.fill(&client).await?;
        self.step("Writers start. They write and send messages until the end, and remember what was acknowledged")?;
        let writers = Writers::start(&client);
        self.step("A shard is split; no data moves")?;
        self.shown("shard split s-1 --at c-050 --yes", 4).await?;
        self.step("A fifth node joins")?;
        self.shown("dev add", 1).await?;
        self.step("n1 is drained of all its copies")?;
        self.shown("node drain n1 --for leave --yes", 1).await?;
        self.step("n2 is killed")?;
        self.shown("dev kill n2", 1).await?;
        self.shown("why n2", 3).await?;
        self.step("The cluster heals: n2's copies are made again elsewhere")?;
        self.shown("config set heal-after=2s --yes", 1).await?;
        let is_healed = async || {
            Ok(client
                .map()
                .await?
                .shards
                .iter()
                .all(|shard| shard.replica_on(NodeId(2)).is_none())
                .then_some(()))
        };
        self.until("n2's copies are made again", is_healed).await?;
        self.shown("events --kind op --about n2 --columns WHO,OBJECT,WHAT --no-headers", 2)
            .await?;
        self.step("An action: pausing a campaign pauses its profiles, by messages")?;
        self.shown(
            "campaign patch c-007 --set status=paused --wait children",
            2 + PROFILES_EACH as usize,
        )
        .await?;
        self.step("A race: ten profiles each reserve 30 of a budget of 100, all at once")?;
        self.race(&client).await?;
        self.step("The proof")?;
        self.prove(&client, writers).await
    }

    async fn fill(&self, client: &Client) -> Result<(), CtlError> {
        self.quietly("service create advertiser").await?;
        self.shown("schema apply -f advertiser.toml -f campaign.toml -f profile.toml", 3)
            .await?;
        let mut puts = tokio::task::JoinSet::new();
        for n in 1..=CAMPAIGNS {
            let profiles: Vec<Value> = (1..=PROFILES_EACH)
                .map(|p| json!({"key": format!("p-{n:03}-{p}"), "reach": 10 * p}))
                .collect();
            let document = json!({"name": format!("campaign {n}"), "budget": 100, "profiles": profiles});
            let client = client.clone();
            puts.spawn(async move { client.put("campaign", &format!("c-{n:03}"), document.to_string()).await });
        }
        puts.join_all().await.into_iter().try_for_each(|put| put.map(drop))?;
        self.say(&format!(
            "{CAMPAIGNS} campaigns with {PROFILES_EACH} profiles each are committed"
        ))
    }

    async fn race(&self, client: &Client) -> Result<(), CtlError> {
        let racers = || (1..=RACERS).map(|n| format!("p-{n:03}-1"));
        let mut asked = tokio::task::JoinSet::new();
        for key in racers() {
            let (client, holder) = (client.clone(), Position::new("campaign", "c-042"));
            let wanted = Tentative::Reserve {
                holder,
                resource: "budget".to_owned(),
                amount: 30,
                ttl_ms: 600_000,
            };
            asked.spawn(async move { client.change("profile", &key, Change::Tentative(wanted)).await });
        }
        asked
            .join_all()
            .await
            .into_iter()
            .try_for_each(|asked| asked.map(drop))?;
        let mut winners = 0;
        for key in racers() {
            let decided = async || {
                let all = client.reservations("profile", &key, &[]).await?.items;
                Ok(all
                    .first()
                    .map(|known| known.operation.stage)
                    .filter(|stage| *stage != Stage::Asked))
            };
            winners += u64::from(matches!(
                self.until("the campaign has decided", decided).await?,
                Stage::Tentative { .. }
            ));
        }
        if winners != 3 {
            return Err(wrong(format!("{winners} reservations of 30 fit a budget of 100")));
        }
        self.say(&format!(
            "{winners} got their 30, and {} were declined",
            RACERS - winners
        ))
    }

    async fn prove(&self, client: &Client, writers: Writers) -> Result<(u64, u64), CtlError> {
        let number = |document: &Bytes, field: &str| {
            serde_json::from_slice::<Value>(document)
                .ok()
                .and_then(|value| value[field].as_u64())
        };
        let (mut writes, mut messages) = (0, 0);
        for (key, count) in writers.stop().await? {
            // Each write and each message makes one version and leaves its number. One too few is lost, one too many doubled.
            for (service, field) in [("campaign", "budget"), ("profile", "reach")] {
                let last = async || {
                    Ok(client
                        .get(service, &key)
                        .await?
                        .filter(|entity| number(&entity.document, field) == Some(count)))
                };
                let version = self.until("the last message has arrived", last).await?.version;
                if version != count {
                    return Err(wrong(format!(
                        "{service}/{key} is at version {version} after {count} changes"
                    )));
                }
            }
            (writes, messages) = (writes + count, messages + count);
        }
        self.say(&format!(
            "{writes} acknowledged writes made {writes} versions: none is lost, none is doubled"
        ))?;
        self.say(&format!(
            "{messages} messages were each applied once, and the last one last"
        ))?;
        self.shown("activity audit", 1).await?;
        client.close().await;
        Ok((writes, messages))
    }
}
