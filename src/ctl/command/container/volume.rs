//! Turns an empty volume into a node: it founds the cluster, joins it, or replaces the node that had this name.
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::io::AsyncWriteExt as _;

use super::settings::Settings;
use super::{RETRY, isxd, secret};
use crate::command::token::line::join_line;
use crate::dev::{self, DevError, NewCluster};
use crate::environment::Environment;
use crate::error::CtlError;
use crate::exit;
use crate::render::text::now_ms;
use crate::roll_call::{Phase, RollCall};
use isx_client::context::{Context, Contexts};
use isx_client::{Client, ConnectError, ConnectOptions};
use isx_durable::first_start::{HOLDS_FOR, MARK};
use isx_protocol::message::Role;
use isx_protocol::request::Request;
use isx_protocol::shard_map::usual_copies;
use isx_protocol::token::Allowed;
use isx_security::ca::{self, Authority};
use isx_security::files::{Draft, read_credentials};

const NEEDS_MAJORITY: &str =
    "A node joins only while a majority of the others runs; if their volumes are lost too, see `isxctl recover --help`";
const TOKEN_TTL: Duration = Duration::from_secs(600);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Volume {
    dir: PathBuf,
    pub(super) settings: Settings,
    /// Keeps a second container off this volume.
    _lock: File,
}

impl Volume {
    pub(super) fn open(dir: &Path, settings: Settings) -> Result<Self, CtlError> {
        let lock = || {
            fs::create_dir_all(dir)?;
            let lock = File::create(dir.join("container.lock"))?;
            lock.try_lock()
                .map_err(|_| io::Error::other("another container uses it"))?;
            Ok((std::path::absolute(dir)?, lock))
        };
        let (dir, _lock) = lock().map_err(|error: io::Error| {
            let user = rustix::process::getuid().as_raw();
            CtlError::new(
                exit::INVALID,
                format!("cannot use the volume `{}` as user {user}: {error}", dir.display()),
            )
        })?;
        Ok(Self { dir, settings, _lock })
    }

    pub(super) fn config(&self) -> PathBuf {
        self.dir.join("isxd.toml")
    }

    pub(super) fn read_config(&self) -> Option<toml::Table> {
        fs::read_to_string(self.config()).ok()?.parse().ok()
    }

    pub(super) fn client(&self) -> PathBuf {
        self.dir.join("client")
    }

    fn ca_key(&self) -> PathBuf {
        self.dir.join("ca.key")
    }

    /// Every container has a gateway and signs certificates, so that any one can be lost.
    pub(super) fn overrides(&self) -> [(&str, OsString); 2] {
        [
            ("ISX_HTTP_LISTEN", self.settings.http.to_string().into()),
            ("ISX_TLS_CA_KEY", self.ca_key().into()),
        ]
    }

    pub(super) async fn prepare(&self, env: &Environment) -> Result<(), CtlError> {
        let has_files = self.config().exists();
        if has_files {
            self.check_name()?;
        }
        let has_run = has_files && !self.dir.join("data").join(MARK).exists();
        let authority = match &self.settings.secret {
            _ if has_run => return Ok(()),
            Some(path) => secret::read(path)?,
            None if has_files => return Ok(()),
            None => return self.found(&secret::create(&[])?).await,
        };
        let phase = if has_files { Phase::Prepared } else { Phase::Empty };
        let roll_call = RollCall::new(&authority, &self.settings.founders, phase);
        let listen = self.settings.listen;
        tokio::select! {
            Err(error) = roll_call.serve(&self.settings.own.name, listen) => {
                return Err(CtlError::new(exit::UNEXPECTED, format!("cannot listen on {listen}: {error}")));
            }
            entered = self.enter(env, &authority, &roll_call) => entered?,
        }
        Ok(replace_key(&self.ca_key(), &authority.key_pem())?)
    }

    /// isxd would start under the stored name, at an address where no peer looks for it.
    fn check_name(&self) -> Result<(), CtlError> {
        let config = self.read_config();
        let stored = config
            .as_ref()
            .and_then(|config| config.get("node")?.get("name")?.as_str());
        match stored.filter(|&stored| stored != self.settings.own.name) {
            None => Ok(()),
            Some(stored) => Err(CtlError::new(
                exit::INVALID,
                format!(
                    "the volume belongs to the node `{stored}`, and this container is `{}`; check ISX_PEERS and ISX_NODE_NAME",
                    self.settings.own.name
                ),
            )),
        }
    }

    async fn enter(&self, env: &Environment, authority: &Authority, roll_call: &RollCall) -> Result<(), CtlError> {
        let peers = self.settings.peers().map(|peer| peer.address.clone());
        let mut options = ConnectOptions::from(self.write_client(authority, peers.collect())?);
        options.connect_timeout = CONNECT_TIMEOUT;
        let mut reported = String::new();
        loop {
            let obstacle = match self.call_roll(authority, roll_call).await? {
                None => return Ok(()),
                Some(obstacle) => match Client::connect(options.clone()).await {
                    Err(ConnectError::Certificate { endpoint, .. }) => {
                        format!("{endpoint} runs with another CA than this secret has")
                    }
                    Err(_) => obstacle,
                    Ok(client) => {
                        let joined = self.join(env, &client).await;
                        client.close().await;
                        match joined {
                            Err(error)
                                if [exit::UNREACHABLE, exit::TIME_LIMIT, exit::UNKNOWN].contains(&error.exit) =>
                            {
                                format!("{}. {NEEDS_MAJORITY}", error.message)
                            }
                            joined => return joined,
                        }
                    }
                },
            };
            if obstacle != reported {
                env.say(&format!("waiting: {obstacle}"));
                reported = obstacle;
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Advances the founding. Returns what keeps isxd from starting.
    async fn call_roll(&self, authority: &Authority, roll_call: &RollCall) -> Result<Option<String>, CtlError> {
        if !self.settings.is_founder() {
            return Ok(Some("no node of ISX_PEERS runs and accepts this secret".to_owned()));
        }
        let answers = join_all(
            self.settings
                .peers()
                .map(async |peer| (roll_call.ask(peer).await, &peer.name)),
        )
        .await;
        let least = answers.into_iter().min();
        match least {
            Some((None, name)) => {
                let peer = self.settings.peers().find(|peer| peer.name == *name);
                let address = peer.map_or("", |peer| &peer.address);
                return Ok(Some(format!(
                    "{name} does not answer at {address}; a new cluster needs all of ISX_PEERS"
                )));
            }
            Some((Some(Phase::Foreign), name)) => {
                return Ok(Some(format!("{name} has another secret, name or ISX_PEERS")));
            }
            _ => (),
        }
        if roll_call.phase.get() == Phase::Empty {
            self.found(authority).await?;
            roll_call.phase.set(Phase::Prepared);
        }
        let unprepared = least.filter(|(phase, _)| *phase == Some(Phase::Empty));
        Ok(unprepared.map(|(_, name)| format!("{name} is preparing its volume")))
    }

    async fn found(&self, authority: &Authority) -> Result<(), CtlError> {
        let created = isx_security::tls::facts(authority.certificate_pem()).map_or(0, |facts| facts.validity.begins_ms);
        if u128::from(now_ms().saturating_sub(created)) > HOLDS_FOR.as_millis() {
            let message =
                "all volumes are empty, and the secret is over 7 days old: check that the volumes are mounted";
            return Err(CtlError::new(exit::REFUSED, message)
                .next("isxctl container init   prints a secret for a new, empty cluster"));
        }
        let founders = &self.settings.founders;

        let new = NewCluster {
            id: secret::cluster_id(authority),
            name: secret::CLUSTER_NAME,
            nodes: founders,
            replicas: usual_copies(founders.len()),
            services: &dev::usual_services(),
            signers: &Vec::from_iter(founders.iter().map(|founder| founder.name.clone())),
            http_port: None,
        };
        let staging =
            tempfile::tempdir_in(&self.dir).map_err(|error| CtlError::from_error(exit::UNEXPECTED, &error))?;
        dev::init_under(authority, staging.path(), &new)?;
        let folder = staging.path().join(&self.settings.own.name);
        self.run_isxd(&["install", &folder.to_string_lossy()], "").await
    }

    /// A peer runs isxd. A volume that already has its files only needs to start.
    async fn join(&self, env: &Environment, client: &Client) -> Result<(), CtlError> {
        if self.config().exists() {
            return Ok(());
        }
        let (own, mut nodes) = (&self.settings.own, client.cached_map().nodes);
        nodes.retain(|node| node.name == own.name && node.membership.is_member());
        let old = nodes.iter().map(|node| node.id).max();
        if let Some(old) = old {
            if client.ask(old, Request::Map).await.is_ok() {
                return Err(CtlError::new(
                    exit::CONFLICT,
                    format!("a node named {} is running already", own.name),
                ));
            }
            env.say(&format!(
                "the volume is empty: {} replaces {old} as a new member",
                own.name
            ));
        }
        let allowed = Allowed {
            uses: 1,
            name: Some(own.name.clone()),
            zone: Some(own.zone.clone()),
            needs_approval: false,
        };
        let (line, _) = join_line(client, &self.client().join("ca.pem"), TOKEN_TTL, allowed, old).await?;
        let listen = self.settings.listen.to_string();
        let arguments = [
            "join",
            "--name",
            &own.name,
            "--zone",
            &own.zone,
            "--listen",
            &listen,
            "--advertise",
            &own.address,
            "--no-http",
        ];
        self.run_isxd(&arguments, &line.to_string()).await
    }

    async fn run_isxd(&self, arguments: &[&str], input: &str) -> Result<(), CtlError> {
        let mut command = isxd()?;
        command
            .args(arguments)
            .arg("--dir")
            .arg(&self.dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::null());
        let run = async {
            let mut child = command.spawn()?;
            if let Some(mut stdin) = child.stdin.take() {
                stdin.write_all(input.as_bytes()).await?;
            }
            match child.wait().await? {
                status if status.success() => Ok(()),
                status => Err(io::Error::other(status.to_string())),
            }
        };
        let failed = |error| {
            CtlError::new(
                exit::UNEXPECTED,
                format!("the `{}` command of isxd failed: {error}", arguments[0]),
            )
        };
        run.await.map_err(failed)
    }

    /// Signs with the CA on the volume, which follows rotations.
    pub(super) fn renew_client(&self) -> Result<Context, CtlError> {
        let read = |path: PathBuf| {
            read_credentials(&path).map_err(|source| DevError::File {
                what: "read",
                path,
                source,
            })
        };
        let authority =
            Authority::load(&read(self.dir.join("ca.pem"))?, &read(self.ca_key())?).map_err(DevError::from)?;
        let nodes = [&self.settings.own].into_iter().chain(self.settings.peers());
        self.write_client(&authority, nodes.map(|node| node.address.clone()).collect())
    }

    /// Writes an admin's credentials and a context with relative paths, so that the folder can be copied out of the container.
    fn write_client(&self, authority: &Authority, endpoints: Vec<String>) -> Result<Context, CtlError> {
        let folder = self.client();
        let path = folder.join("contexts.toml");
        let context = Context {
            cluster: None,
            endpoints,
            ca: "ca.pem".into(),
            certificate: "admin.pem".into(),
            key: "admin.key".into(),
        };
        let write = || -> Result<Context, DevError> {
            let name = secret::CLUSTER_NAME;
            Contexts::update(&path, |contexts| {
                contexts.contexts.insert(name.to_owned(), context);
                contexts.current.get_or_insert_with(|| name.to_owned());
            })?;
            Contexts::set_gateways(&path, name, vec![self.settings.local_url()])?;
            // A CA rotation waits for every key that has been used, so the key stays.
            let request = match read_credentials(folder.join("admin.key")) {
                Ok(key) => ca::certificate_request_for("operator", &key)?,
                Err(_) => ca::certificate_request("operator")?,
            };
            let certificate = authority.sign_client_request(&request.csr_pem, "operator", Role::Admin, None)?;
            ca::replace_certificate(&folder.join("ca.pem"), authority.certificate_pem())?;
            ca::replace_certificate(&folder.join("admin.pem"), &certificate)?;
            replace_key(&folder.join("admin.key"), &request.key_pem)?;
            Ok(Contexts::read(&path)?.find(Some(name), &path)?.1)
        };
        Ok(write()?)
    }
}

fn replace_key(path: &Path, pem: &str) -> Result<(), DevError> {
    let write = || {
        let mut draft = Draft::replacing(path)?;
        fs::set_permissions(draft.place(), fs::Permissions::from_mode(0o600))?;
        draft.write_all(pem.as_bytes())?;
        draft.finish()
    };
    write().map_err(|source| DevError::File {
        what: "write",
        path: path.to_owned(),
        source,
    })
}
