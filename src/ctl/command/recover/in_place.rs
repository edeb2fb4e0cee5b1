//! Recovers the shards without a majority while the others serve, or only backs up what is left.
use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;

use isx_protocol::id::NodeId;
use isx_protocol::key::KeyRange;
use isx_protocol::recovery::{Overview, RecoveryState, RecoveryStep, view_id};
use isx_state::backup::audit::{Audit, Finding};
use isx_state::backup::in_place::{self, Loss, raise_counters};
use isx_state::backup::json;
use isx_state::backup::manifest::Manifest;
use isx_state::backup::record::Record;
use isx_state::backup::salvage::{Piece, Plan, Salvage, Source};

use super::Inputs;
use super::fallback::{Fallback, Search};
use super::report::Report;
use super::sources::{Sources, gap, refuse_gap};
use super::survivors::{Draft, SalvageFile};
use crate::backup::{Access, Copier, Failure, Link, Lock, Purpose, Repository, Upload, invalid};
use crate::command::restore::{exact, remaining};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::shell::command;

/// The lost ranges are down until all data is read, so this is higher than the default of a backup. Unit: bytes per second.
const RATE: u64 = 128 << 20;

/// A cluster that has lost some nodes.
struct Damaged<'a> {
    env: &'a Environment,
    link: Link,
    cluster: String,
    overview: Overview,
    named: Vec<NodeId>,
    search: Search<'a>,
    fallback: RefCell<Option<Rc<Fallback>>>,
}

/// Where and why what is left is stored.
#[derive(Clone, Copy)]
struct Store<'a> {
    repository: &'a Repository,
    upload: &'a Upload<'a>,
    lock: &'a Lock<'a>,
    /// The cluster will load it.
    is_final: bool,
}

struct Gathered {
    manifest: Manifest,
    report: Report,
    findings: Vec<Finding>,
    has_gaps: bool,
}

fn failed(what: &str) -> impl Fn(Failure) -> CtlError {
    move |failure| {
        let mut error = match failure {
            Failure::Cluster(error) => CtlError::new(exit::of(error.code), error.text).next("isxctl health"),
            Failure::Other(error) => error,
        };
        error.message += &format!("; {what}");
        error
    }
}

fn find_lost(overview: &Overview, wanted: &str) -> Result<NodeId, CtlError> {
    let mut hosts = overview.nodes.iter().filter(|node| node.id.lane() == 0);
    let by_id = || overview.nodes.iter().find(|node| wanted.parse() == Ok(node.id));
    let found = hosts.find(|node| node.name == wanted).or_else(by_id);
    found.map(|node| node.id).ok_or_else(|| {
        CtlError::new(exit::NOT_FOUND, format!("the cluster has no node `{wanted}`")).next("isxctl node list")
    })
}

impl<'a> Damaged<'a> {
    async fn connect(env: &'a Environment, lost: &[String], search: Search<'a>) -> Result<Self, CtlError> {
        let (link, _) = Link::connect(env).await.map_err(|mut error| {
            if [exit::UNREACHABLE, exit::TIME_LIMIT].contains(&error.exit) {
                error.message += "; --lost needs a directory with a majority, and without one the survivors must be stopped and named";
                error = error.next("isxctl recover run --help");
            }
            error
        })?;
        let overview = in_place::ask(&link, RecoveryStep::Show).await?;
        let named = lost.iter().map(|name| find_lost(&overview, name));
        Ok(Self {
            env,
            cluster: link.client.cluster().to_string(),
            named: named.collect::<Result<_, _>>()?,
            link,
            overview,
            search,
            fallback: RefCell::default(),
        })
    }

    async fn find_loss(&self) -> Result<Loss, Failure> {
        let bar = self
            .env
            .progress(None, "{spinner} looking for the shards without a majority");
        let loss = Loss::find(&self.link, &self.named, self.link.patience).await;
        bar.finish_and_clear();
        Ok(loss?)
    }

    async fn fallback(&self, loss: &Loss, survivors: &[Salvage]) -> Result<Rc<Fallback>, CtlError> {
        let chosen = match self.fallback.take().filter(|known| known.suffices(loss, survivors)) {
            Some(known) => known,
            None => {
                let cluster = (self.cluster.as_str(), &self.link.erasures(0).await?[..]);
                Rc::new(self.search.choose(self.env, cluster, (loss, survivors)).await?)
            }
        };
        self.fallback.replace(Some(Rc::clone(&chosen)));
        Ok(chosen)
    }

    fn check_gaps(&self, plan: &Plan<'_>) -> Result<(), CtlError> {
        match self.search.allow_gaps {
            true => Ok(()),
            false => refuse_gap(self.env, plan),
        }
    }

    /// Fails early if the replicas that the search has found leave a range without a source.
    async fn check_sources(&self, loss: &Loss) -> Result<(), CtlError> {
        let survivors = loss.survivors();
        self.check_gaps(&self.fallback(loss, &survivors).await?.plan(loss, &survivors))
    }

    /// Reads all that is left, and stores it with its repairs if there is a `store`.
    async fn gather(&self, loss: &Loss, copier: &Copier<'_>, store: Option<Store<'_>>) -> Result<Gathered, Failure> {
        let is_final = store.is_some_and(|store| store.is_final);
        let mut views = loss.take_views(&self.link, copier.cut, is_final).await?;
        let (audit, mut manifest) = (RefCell::new(Audit::default()), views.manifest);
        let see = |range: &KeyRange, lines: &[u8]| {
            for line in json::lines(lines) {
                let record = Record::parse(line, range).map_err(invalid)?;
                audit.borrow_mut().add(range.service(), &record);
            }
            Ok(())
        };
        let upload = store.map(|store| store.upload);
        copier.copy((&mut manifest.shards, &views.served), upload, see).await?;
        let mut files = Vec::new();
        for survivor in &mut views.survivors {
            files.push(download(copier, survivor).await?);
        }
        copier.bar.finish_and_clear();
        // An export can find a replica damaged that the search took for sound.
        let fallback = self.fallback(loss, &views.survivors).await?;
        let sources = Sources {
            files: &files,
            backups: fallback.backup.as_ref().map(|(repository, _)| repository),
        };
        let (mut plan, mut audit) = (fallback.plan(loss, &views.survivors), audit.into_inner());
        self.check_gaps(&plan)?;
        sources.audit(self.env, &mut plan, &mut audit).await?;
        let mut repairs = audit.repairs_in_place(|entity| plan.is_complete(entity), manifest.cut_ms);
        let mut report = Report::new(&self.cluster, &views.survivors, &plan, &repairs.findings);
        report
            .warn("lost effects are not listed for a pair that has sent again since the loss, after five idle seconds");
        if loss.has_closed_shards() {
            report.warn("an earlier recovery has not finished, and this report may omit what that one had lost");
        }
        if let Some(store) = store {
            let stored = Sources {
                files: &[],
                backups: Some(store.repository),
            };
            for shard in &mut manifest.shards {
                if repairs.parks_in(&shard.range) {
                    let piece = Piece {
                        shard: shard.clone(),
                        source: Source::Backup(shard),
                        loss_from_ms: None,
                    };
                    shard.chunks = stored.save(&piece, &mut repairs, store.upload, |_| ()).await?;
                }
            }
            for piece in &plan.pieces {
                let mut shard = piece.shard.clone();
                if is_final {
                    loss.renumber(&mut shard);
                }
                let raise = |record: &mut Record| {
                    if is_final {
                        raise_counters(record, &shard);
                    }
                };
                shard.chunks = sources.save(piece, &mut repairs, store.upload, raise).await?;
                manifest.shards.push(shard);
            }
            manifest.shards.sort_by(|a, b| a.range.start.cmp(&b.range.start));
            manifest.id = store.repository.next_id(manifest.cut_ms, fastrand::u32(..)).await?;
            manifest.cluster = self.cluster.clone();
            (manifest.is_recovery, manifest.catalog.recheck) = (true, true);
            store.upload.finish(&manifest, store.lock).await?;
        }
        Ok(Gathered {
            manifest,
            report,
            findings: repairs.findings,
            has_gaps: gap(&plan).is_some(),
        })
    }

    /// Gathers until an attempt succeeds, and replaces the shards if the store is final. Without a `first` loss, and after a failure,
    /// it looks for the lost ranges again.
    async fn attempts(
        &self,
        (first, rate): (Option<Loss>, u64),
        store: Option<Store<'_>>,
        before: impl AsyncFn(&Loss) -> Result<(), Failure>,
    ) -> Result<(Loss, Gathered), Failure> {
        let first = RefCell::new(first);
        Copier::attempts((self.env, &self.link), rate, in_place::may_pass, async |copier| {
            let loss = match first.take() {
                Some(loss) => loss,
                None => self.find_loss().await?,
            };
            before(&loss).await?;
            let gathered = self.gather(&loss, copier, store).await?;
            if store.is_some_and(|store| store.is_final) {
                // The operator must get this even if the command is killed later, because a repeated one only loads.
                self.env.say_in_any_format(gathered.report.text.trim_end());
                loss.replace(&self.link, (&gathered.manifest, copier.cut.0), &gathered.findings)
                    .await?;
            }
            Ok((loss, gathered))
        })
        .await
    }

    /// Loads and opens the new shards.
    async fn load(&self, repository: &Repository, manifest: &Manifest, number: u64) -> Result<(), CtlError> {
        let loaded = async {
            let restore = in_place::resume(&self.link, manifest, number).await?;
            exact::load_chunks(self.env, &restore, repository, manifest).await?;
            Ok(in_place::finish(&self.link, &restore, number).await?)
        };
        let state = "the recovery has not finished, and its key ranges may not serve yet";
        loaded.await.map_err(|error| exact::unfinished(self.env, error, state))
    }

    fn replacement_steps(&self) -> Vec<String> {
        let hosts = self.overview.nodes.iter().filter(|node| node.id.lane() == 0);
        let (lost, left): (Vec<_>, Vec<_>) = hosts.partition(|node| self.named.contains(&node.id));
        let has_signer = left.iter().any(|node| node.signs && !node.is_given_up());
        let signer = (!has_signer && !lost.is_empty()).then(|| {
            "give a remaining node the CA key, so that new nodes can join: isxctl health SIGNERS_FEW".to_owned()
        });
        let replace = |name: &str| command!("isxctl node add --replaces {}", name);
        let replacements = lost
            .iter()
            .map(|node| format!("replace {}, unless that has begun: {}", node.name, replace(&node.name)));
        signer.into_iter().chain(replacements).collect()
    }

    fn remaining_steps(&self) -> Vec<String> {
        let mut steps = self.replacement_steps();
        steps.push("start the watches of the recovered ranges again, and check your application's totals".to_owned());
        steps
    }

    fn report_without_ranges(&self) -> Report {
        let plan = Plan {
            catalog: Default::default(),
            pieces: Vec::new(),
        };
        Report::new(&self.cluster, &[], &plan, &[])
    }

    /// Continues the recovery that has replaced the shards. Returns `None` if its backup is gone, and the operator has named what to
    /// use instead.
    async fn resume(&self, inputs: &Inputs, to: Option<&str>) -> Result<Option<Report>, CtlError> {
        let (RecoveryState { number, backup, .. }, env) = (&self.overview.latest, self.env);
        let mut report = self.report_without_ranges();
        report.text =
            format!("the recovery from backup {backup} has not finished; `isxctl recover run` continues it\n");
        let Some(to) = to else { return Ok(Some(report)) };
        let found = async {
            let repository = Repository::open(to, &inputs.access, false, env.notifier()).await?;
            Ok::<_, CtlError>((repository.manifest(backup).await?, repository))
        };
        let (manifest, repository) = match found.await {
            Err(error) if error.exit == exit::NOT_FOUND && (inputs.backup.is_some() || self.search.allow_gaps) => {
                env.say_in_any_format(&format!(
                    "warning: {}, which has the survivors' data; this recovery starts over without it",
                    error.message
                ));
                return Ok(None);
            }
            Err(error) if error.exit == exit::NOT_FOUND => {
                let text = format!(
                    "{}; the unfinished recovery needs backup {backup}. If that is gone, start over from the newest remaining data with --from and --allow-gaps, or name an earlier one with --backup",
                    error.message
                );
                return Err(CtlError::new(error.exit, text));
            }
            found => found?,
        };
        if env.global.dry_run {
            return Ok(Some(report));
        }
        // A recovery that continues has had its consent.
        env.agreed();
        env.changes_here();
        env.say(&format!("continuing the recovery from backup {backup}"));
        self.load(&repository, &manifest, *number).await?;
        report.has_doubts = true;
        report.finish(backup, Vec::new(), self.remaining_steps());
        Ok(Some(report))
    }

    async fn recover(&self, inputs: &Inputs, to: Option<&str>) -> Result<Report, CtlError> {
        let (env, unchanged) = (self.env, failed("nothing was changed"));
        // A mistyped destination must not cost the time of a search.
        if let Some(from) = &inputs.from {
            Repository::open(from, &inputs.access, false, env.notifier()).await?;
        }
        let loss = self.find_loss().await.map_err(&unchanged)?;
        if loss.ranges.is_empty() {
            let mut report = self.report_without_ranges();
            report.text = "every shard has a majority, so there is nothing to recover\n".to_owned();
            report.text += &remaining::lines(&self.replacement_steps());
            return Ok(report);
        }
        self.check_sources(&loss).await?;
        let mut loss = Some(loss);
        // With the consent at hand, reading all data twice would only lengthen the outage.
        if to.is_none() || env.global.dry_run || env.global.confirm.is_none() {
            let planned = self.attempts((loss.take(), RATE), None, async |_| Ok(())).await;
            let report = planned.map_err(&unchanged)?.1.report;
            if to.is_none() || env.global.dry_run {
                return Ok(report);
            }
            env.say_in_any_format(report.text.trim_end());
        }
        let names = inputs.lost.join(",");
        env.type_name(
            &format!("give up {names} for good, with the writes that only they have"),
            &names,
        )?;
        let repository = &Repository::open(to.unwrap_or_default(), &inputs.access, true, env.notifier()).await?;
        env.changes_here();
        let fence = async |loss: &Loss| {
            if loss.ranges.is_empty() {
                let text = "every shard has a majority again, so there is nothing to recover";
                return Err(CtlError::new(exit::CONFLICT, text).into());
            }
            self.check_sources(loss).await?;
            Ok(loss.fence(&self.link).await?)
        };
        let replaced = Lock::during(repository, Purpose::Backup, async |lock| {
            let store = Store {
                repository,
                upload: &Upload::begin(repository).await?,
                lock,
                is_final: true,
            };
            let replaced = self.attempts((loss, RATE), Some(store), fence).await;
            let state = "the lost nodes may be given up already, and the recovery has not finished";
            replaced.map_err(|failure| failed(state)(failure).next(env.again(&[], &[])))
        });
        let (loss, mut gathered) = replaced.await?;
        self.load(repository, &gathered.manifest, loss.number()).await?;
        gathered
            .report
            .finish(&gathered.manifest.id, Vec::new(), self.remaining_steps());
        Ok(gathered.report)
    }
}

/// Copies a node's views of its surviving replicas to a temporary file.
async fn download(copier: &Copier<'_>, survivor: &mut Salvage) -> Result<SalvageFile, Failure> {
    let mut draft = Draft::new()?;
    for replica in &mut survivor.replicas {
        let (start, is_dated) = (draft.length, replica.complete_ms > 0);
        let view = (survivor.node.host(), view_id(survivor.node, replica.shard.id));
        let take = async |lines: Bytes| {
            replica.checksum = crc32c::crc32c_append(replica.checksum, &lines);
            for line in json::lines(&lines).filter(|_| !is_dated) {
                replica.date_by(&Record::parse(line, &replica.shard.range).map_err(invalid)?);
            }
            draft.add(&lines)
        };
        copier.read_view(view, take).await?;
        replica.bytes = start..draft.length;
    }
    Ok(draft.finish(format!("of {}", survivor.node))?)
}

/// Without a destination, it only prints the plan.
pub(super) async fn run(env: &Environment, inputs: &Inputs, to: Option<&str>, allow_gaps: bool) -> Ended {
    inputs.access.secret()?;
    let search = Search {
        access: &inputs.access,
        from: inputs.from.as_deref(),
        id: inputs.backup.as_deref(),
        to,
        allow_gaps,
    };
    let damaged = Damaged::connect(env, &inputs.lost, search).await?;
    let resumed = match in_place::is_unfinished(&damaged.overview, &damaged.named) {
        true => damaged.resume(inputs, to).await?,
        false => None,
    };
    let report = match resumed {
        Some(report) => report,
        None => damaged.recover(inputs, to).await?,
    };
    damaged.link.client.close().await;
    report.print(env)
}

/// Backs up what is left, and changes nothing in the cluster. Returns the backup, the bytes written, and whether a range is empty.
pub(crate) async fn save(
    env: &Environment,
    lost: &[String],
    (to, access): (&str, &Access),
    rate: u64,
) -> Result<(Manifest, u64, bool), CtlError> {
    access.secret()?;
    let search = Search {
        access,
        from: None,
        id: None,
        to: Some(to),
        allow_gaps: true,
    };
    let (damaged, no_backup) = (Damaged::connect(env, lost, search).await?, failed("no backup was made"));
    let loss = damaged.find_loss().await.map_err(&no_backup)?;
    if loss.ranges.is_empty() {
        let text = "every shard has a majority, so an ordinary backup works; no backup was made";
        return Err(CtlError::new(exit::REFUSED, text).next(env.again(&["--lost="], &[])));
    }
    let repository = &Repository::open(to, access, true, env.notifier()).await?;
    env.changes_here();
    let saved = Lock::during(repository, Purpose::Backup, async |lock| {
        damaged.check_sources(&loss).await?;
        let store = Store {
            repository,
            upload: &Upload::begin(repository).await?,
            lock,
            is_final: false,
        };
        let saved = damaged
            .attempts((Some(loss), rate), Some(store), async |_| Ok(()))
            .await;
        Ok((saved.map_err(&no_backup)?.1, store.upload.written_bytes.get()))
    });
    let (gathered, written) = saved.await?;
    damaged.link.client.close().await;
    env.say_in_any_format(gathered.report.text.trim_end());
    Ok((gathered.manifest, written, gathered.has_gaps))
}
