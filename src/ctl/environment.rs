//! What every command is given: the global arguments, the way to a cluster, and the way back to the operator.
use std::cell::{Cell, RefCell};
use std::io::{self, IsTerminal};
use std::path::Path;
use std::time::Instant;

use serde_json::Value;

use crate::args::{Danger, Global, Limit};
use crate::error::{CtlError, Done};
use crate::render::json;
use crate::render::order::SortKey;
use crate::render::shell::command;
use crate::render::table::{Format, Rows, Shape, Sheet};
use crate::render::text::{now_ms, span, timestamp};
use crate::render::{visible, yaml};
use crate::screen::{self, Progress, Text, pager, tell, waiting};
use crate::{exit, journal};
use isx_client::context::{Context, Contexts};
use isx_client::{Client, ClientError, ConnectError, ConnectOptions};
use isx_protocol::commit;
use isx_protocol::error::Proof;
use isx_protocol::id::RequestId;
use isx_protocol::request::{Write, Written};
use isx_security::files::read_credentials;
use isx_security::tls::facts;

/// What is waited for where nothing closer is known.
const THE_CLUSTER: &str = "waiting for the cluster";

/// What a command ends with: an exit code, or an error with its own.
pub(crate) type Ended = Result<u8, CtlError>;

/// What every command is given.
pub(crate) struct Environment {
    pub(crate) global: Global,
    /// What lists are cut down to.
    shape: Shape,
    /// Whether the command has printed a list.
    is_shaped: Cell<bool>,
    /// Whether the reader has closed the output.
    pub(crate) is_closed: Cell<bool>,
    /// Connections that the command has made.
    clients: RefCell<Vec<Client>>,
    /// Writes that were committed.
    done: RefCell<Vec<Done>>,
    /// Whether the operator has agreed to what the command does, or need not be asked.
    is_agreed: Cell<bool>,
    /// Whether the command may have changed files or processes of this machine.
    changes_here: Cell<bool>,
    /// See [`Self::warn`].
    warnings: RefCell<Vec<String>>,
}

/// Shows a line of progress or a warning.
pub(crate) type Notify = fn(&str);

impl Environment {
    pub(crate) fn new(mut global: Global, format: Format) -> Self {
        global.output = format;
        let shape = Shape {
            columns: global.columns.clone(),
            sort: global.sort.clone(),
            filters: global.filter.clone(),
            headers: !global.no_headers,
            typed: global.typed.clone(),
        };
        Self {
            global,
            shape,
            is_shaped: Cell::new(false),
            is_closed: Cell::new(false),
            clients: RefCell::new(Vec::new()),
            done: RefCell::new(Vec::new()),
            is_agreed: Cell::new(false),
            changes_here: Cell::new(false),
            warnings: RefCell::default(),
        }
    }

    /// Whether requests are only tried: in a dry run, and until the operator has agreed to what is dangerous. So whatever can't be done
    /// is said before the operator is asked, by the very checks of the real request.
    pub(crate) fn only_tries(&self) -> bool {
        let (danger, _) = self.global.danger;
        self.global.dry_run || danger >= Danger::Moderate && !self.is_agreed.get()
    }

    /// From here on the command does what it has tried, unless it is a dry run.
    pub(crate) fn agreed(&self) {
        waiting::wait_for(THE_CLUSTER);
        self.is_agreed.set(true);
        for client in self.clients.borrow().iter() {
            client.set_dry_run(self.only_tries());
        }
    }

    /// Whether the command now changes files or processes of this machine, which it does not in a dry run. Asked once all checks are
    /// made, and before the first change: from here on no error says that nothing was changed.
    pub(crate) fn changes_here(&self) -> bool {
        self.changes_here.set(!self.global.dry_run);
        !self.global.dry_run
    }

    /// What a dry run says at its end, on standard error.
    pub(crate) fn say_if_dry(&self) {
        if self.global.dry_run {
            self.say("dry run: nothing was changed");
        }
    }

    /// Text with printed commands in it, as they are run on this cluster.
    pub(crate) fn here(&self, text: &str) -> String {
        self.global.typed.here(text)
    }

    /// The command line with other flags: see [`Typed::again`](crate::render::shell::Typed::again).
    pub(crate) fn again(&self, without: &[&str], with: &[&str]) -> String {
        self.global.typed.again(without, with)
    }

    /// The context that the command is about, with its name: the one that an argument names, else that of the command line, the
    /// environment or the contexts file. Its nodes are those of the command line or the environment where these name some.
    pub(crate) fn context(&self, name: Option<&str>) -> Result<(String, Context), CtlError> {
        let path = Contexts::path(|variable| std::env::var(variable).ok())?;
        let contexts = Contexts::read(&path).map_err(ConnectError::from)?;
        let found = contexts.find(name.or(self.global.context.as_deref()), &path);
        let (name, mut context) = found.map_err(ConnectError::from)?;
        if !self.global.endpoint.is_empty() {
            context.endpoints = self.global.endpoint.iter().map(ToString::to_string).collect();
        }
        Ok((name, context))
    }

    pub(crate) async fn connect(&self) -> Result<Client, CtlError> {
        let (_, context) = self.context(None)?;
        let client = self.connect_with(context.into()).await?;
        if self.global.endpoint.is_empty() {
            self.refresh_context(&client);
        }
        Ok(client)
    }

    /// Sends one request on the side. Its outcome is no part of what the command says that it changed.
    pub(crate) async fn notify_cluster(&self, request: isx_protocol::request::Request) -> Option<()> {
        let (_, context) = self.context(None).ok()?;
        let client = Client::connect(context.into()).await.ok()?;
        let answer = client.request(request).await;
        client.close().await;
        answer.ok().map(drop)
    }

    /// Writes into the context where the nodes of its cluster are now. It is no reason to fail that this can't be done: the
    /// command has its connection.
    fn refresh_context(&self, client: &Client) {
        let Ok(path) = Contexts::path(|variable| std::env::var(variable).ok()) else {
            return;
        };
        let nodes = client.cached_map().nodes;
        let learn = |contexts: &mut Contexts| {
            let name = self.global.context.clone().or_else(|| contexts.current.clone());
            let context = contexts.contexts.get_mut(&name?)?;
            let is_same = context.cluster.is_none_or(|cluster| cluster == client.cluster());
            Some(is_same && context.learn(&nodes))
        };
        // Most of the time there is nothing new, and no command has to wait for a turn.
        let has_news = Contexts::read(&path).ok().and_then(|mut contexts| learn(&mut contexts));
        if has_news == Some(true) {
            let _ = Contexts::update(&path, learn);
        }
    }

    /// Connects to a cluster that is not that of the context.
    pub(crate) async fn connect_with(&self, mut options: ConnectOptions) -> Result<Client, CtlError> {
        options.timeout = self.global.timeout;
        options.dry_run = self.only_tries();
        options.connect_timeout = options.connect_timeout.min(self.global.timeout);
        options.dial_timeout = options.dial_timeout.min(self.global.timeout);
        let certificate = options.identity.certificate.clone();
        if self.global.watch.is_none() {
            waiting::wait_for(format!("connecting to {}", options.endpoints.join(", ")));
        }
        let (ca, endpoints) = (options.identity.ca.display().to_string(), options.endpoints.join(", "));
        self.explain(2, &format!("certificate {}, authority {ca}", certificate.display()));
        let began = Instant::now();
        let connected = Client::connect(options).await;
        let how = if connected.is_ok() {
            "connected"
        } else {
            "not connected"
        };
        self.explain(
            1,
            &format!("{how} after {}: {endpoints}", span(began.elapsed().as_millis() as u64)),
        );
        if self.global.watch.is_none() && connected.is_ok() {
            waiting::wait_for(THE_CLUSTER);
        }
        let client = connected.map_err(|error| not_connected(error, &certificate))?;
        self.clients.borrow_mut().push(client.clone());
        // A large cluster sends no shards at the start, and some commands look at the cached ones. Others must work without them.
        let map = client.cached_map();
        if let ([directory], [_, ..]) = (&map.shards[..], &map.services[..]) {
            let request = isx_protocol::request::Request::MapFrom {
                from: directory.range.end.clone(),
            };
            _ = client.request_within(request, self.global.timeout / 4).await;
        }
        Ok(client)
    }

    /// A remark for `-v`, or for `-vv` at level 2.
    fn explain(&self, level: u8, text: &str) {
        if self.global.verbose >= level {
            tell(&format!("isxctl: {text}\n"));
        }
    }

    /// For `-v`: what the command has cost.
    pub(crate) fn explain_end(&self, began: Instant) {
        let counters = self.clients.borrow().iter().map(Client::counters).collect::<Vec<_>>();
        let sum = |of: fn(&isx_client::Counters) -> u64| counters.iter().map(of).sum::<u64>();
        let (dials, retries, hedges) = (sum(|of| of.dials), sum(|of| of.retries), sum(|of| of.hedges));
        let took = span(began.elapsed().as_millis() as u64);
        self.explain(
            1,
            &format!("took {took}: dials {dials}, retries {retries}, hedges {hedges}"),
        );
    }

    /// Closes the connections of one look, so that `--watch` does not collect them.
    pub(crate) async fn disconnect(&self) {
        for client in self.clients.take() {
            client.close().await;
        }
    }

    /// The error that a command ends with knows what its last step did. What earlier steps did, what became of requests whose
    /// outcome was not heard, and attempts before this command, are looked at here for all commands.
    pub(crate) fn with_what_is_known(&self, error: CtlError) -> CtlError {
        let clients = self.clients.borrow();
        let counters = || clients.iter().map(Client::counters);
        let is_open = self.changes_here.get() || counters().any(|of| of.open > 0);
        let error = match (counters().any(|of| of.changes > 0), is_open) {
            (true, _) => error.after_what_was_done(),
            (false, true) => error.after_what_is_open(),
            (false, false) => error,
        };
        let error = error.after(self.done.take());
        let error = match self.global.named {
            Some(_) if self.global.danger.0 == Danger::Read => error.after_what_is_open(),
            Some(id) if !self.global.dry_run => error.after_attempts(id),
            _ => error,
        };
        error.at(&self.global.typed)
    }

    /// Sends a write. If the command line names its id, it may have been sent before, by whomever.
    pub(crate) async fn write(&self, client: &Client, write: Write) -> Result<Written, CtlError> {
        Ok(self.write_returning(client, write).await?.written)
    }

    /// The same, with the document that a commit returns.
    pub(crate) async fn write_returning(&self, client: &Client, write: Write) -> Result<commit::Committed, CtlError> {
        let (service, request) = (write.service.clone(), write.id);
        let committed = self.send(client, write).await?;
        let written = &committed.written;
        if !self.only_tries() {
            self.done.borrow_mut().push(Done {
                object: format!("{service}/{}", written.key),
                version: written.version,
                request,
            });
        }
        Ok(committed)
    }

    async fn send(&self, client: &Client, write: Write) -> Result<commit::Committed, CtlError> {
        let (id, key) = (write.id, write.entity_key());
        if self.only_tries() {
            return Ok(client.write_returning(write).await?);
        }
        if self.global.named != Some(id) {
            journal::note(&write.service, &key, id);
            return Ok(client.write_returning(write).await?);
        }
        let first_sent = journal::note_again(&write.service, &key, id);
        let written = client.repeat_returning(write, first_sent).await;
        written.map_err(|error| match error {
            ClientError::Refused(_) => CtlError::from(error).for_all_attempts(),
            other => other.into(),
        })
    }

    /// What became of a write, as far as its entity remembers.
    pub(crate) async fn recall(
        &self,
        client: &Client,
        of: (&str, &str),
        id: RequestId,
    ) -> Result<Option<Written>, CtlError> {
        let shown = client.show_request(of.0, of.1, id).await;
        shown.map_err(|error| {
            // A refusal that is remembered speaks for all attempts that were remembered when it was made.
            let is_refused = error.wire().is_some_and(|error| error.code.proof() == Proof::Never);
            match is_refused && journal::is_young(id) {
                true => CtlError::from(error).for_all_attempts(),
                false => error.into(),
            }
        })
    }

    pub(crate) fn format(&self) -> Format {
        self.global.output
    }

    /// Whether a command that prints no list prints its document: as JSON, or with `-o plain` as a line for each of its values.
    pub(crate) fn wants_document(&self) -> bool {
        self.format().is_json() || self.format() == Format::Plain
    }

    /// Prints a text. A program gets a document with the text in it: there is no command without one.
    pub(crate) fn print(&self, text: &str) -> Ended {
        let text = &self.here(text);
        match self.format() {
            Format::Table | Format::Wide => self.put_out(text, Text::Words),
            Format::Name if self.global.danger.0 == Danger::Read => Err(CtlError::new(
                exit::USAGE,
                "this command has no names to print with -o name; -o plain, json and jsonl go with every command",
            )),
            Format::Name => self.put_out(text, Text::Data),
            Format::Json | Format::Yaml | Format::Jsonl | Format::Plain => self.print_json(&json::message(text)),
        }
    }

    /// Prints the name of the one thing that a command is about, for `-o name`.
    pub(crate) fn print_name(&self, name: &str) -> Ended {
        self.put_out(&format!("{}\n", visible::plain(name)), Text::Data)
    }

    /// Prints what a command has done or found: a document for programs, a text for people.
    pub(crate) fn print_either(&self, document: &Value, text: &str) -> Ended {
        match self.wants_document() {
            true => self.print_json(document),
            false => self.print(text),
        }
    }

    /// Prints data. In a file or a pipe JSON stays byte for byte, and other text keeps all but its control characters.
    pub(crate) fn print_document(&self, text: &str) -> Ended {
        self.put_out(&self.as_asked(text), self.data())
    }

    /// Commands make JSON where YAML is wanted. What is no single document, such as a script, stays as it is.
    fn as_asked<'t>(&self, text: &'t str) -> std::borrow::Cow<'t, str> {
        match self.format() == Format::Yaml && serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok() {
            true => yaml::from_json(text).into(),
            false => text.into(),
        }
    }

    fn data(&self) -> Text {
        if self.format().is_json() {
            Text::Bytes
        } else {
            Text::Data
        }
    }

    fn put_out(&self, text: &str, is: Text) -> Ended {
        let is_open = match self.global.watch.is_some() && self.format() != Format::Jsonl {
            true => screen::print_in_place(text, is),
            false => screen::print(text, is),
        };
        self.heard(is_open)
    }

    /// Notes whether the output is still open.
    fn heard(&self, is_open: io::Result<bool>) -> Ended {
        let is_open = is_open.map_err(|error| {
            let text = format!("the answer can't be written to standard output: {error}");
            let error = CtlError::new(exit::UNEXPECTED, text);
            // What is answered was done before.
            match self.changes_here.get() {
                true => error.after_what_was_done(),
                false => error,
            }
        })?;
        self.is_closed.set(!is_open);
        Ok(exit::OK)
    }

    /// Indented, or on one line where lines of JSON are wanted, or as plain lines. What it says in `next` can be run as it stands there.
    pub(crate) fn print_json(&self, value: &Value) -> Ended {
        let value = &self.global.typed.json_here(value.clone());
        match self.format() {
            Format::Jsonl => self.print_document(&format!("{value}\n")),
            Format::Plain => self.print_document(&json::plain(value)),
            _ => self.print_document(&json::pretty(value)),
        }
    }

    /// Whether the command line has flags that only a list takes.
    pub(crate) fn has_list_flags(&self) -> bool {
        !self.shape.columns.is_empty() || self.shape.sort.is_some() || !self.shape.filters.is_empty()
    }

    /// Reports the flags for lists, if the command has printed none.
    pub(crate) fn say_unused_flags(&self) {
        let Shape {
            columns, sort, filters, ..
        } = &self.shape;
        let flags = [
            ("--columns", !columns.is_empty()),
            ("--sort", sort.is_some()),
            ("--filter", !filters.is_empty()),
        ];
        for (flag, _) in flags.iter().filter(|(_, is_given)| *is_given && !self.is_shaped.get()) {
            self.say(&format!(
                "warning: {flag} had no effect, because the command printed no list"
            ));
        }
    }

    pub(crate) fn last_sort_key(&self, listing: &Sheet) -> Option<SortKey> {
        listing.last_sort_key(&self.shape)
    }

    pub(crate) fn print_listing(&self, listing: &Sheet) -> Ended {
        self.is_shaped.set(true);
        let wrong = |why: String| CtlError::new(exit::USAGE, why);
        if self.global.watch.is_some() && self.format() == Format::Jsonl {
            // One line for each look, not for each item: otherwise a reader could not tell the looks apart.
            let text = listing.render(Format::Json, &self.shape).map_err(wrong)?;
            let line = json::compact(text.as_bytes());
            return self.print_document(&format!("{}\n", String::from_utf8_lossy(&line)));
        }
        let (shape, left_out) = self.fitted(listing)?;
        let text = listing.render(self.format(), &shape).map_err(wrong)?;
        match self.global.watch.is_some() || self.global.no_pager {
            true => self.print_document(&text)?,
            false => self.heard(screen::print_list(&self.as_asked(&text), self.data()))?,
        };
        self.say_left_out(&left_out);
        Ok(exit::OK)
    }

    /// Applies a limit behind `--filter` and `--sort`, and returns how many rows it has dropped.
    pub(crate) fn keep(&self, listing: &mut Sheet, rows: Rows) -> Result<usize, CtlError> {
        listing
            .keep(rows, &self.shape)
            .map_err(|why| CtlError::new(exit::USAGE, why))
    }

    /// Prints one item of a stream: as `line` for people, unless they chose columns or filters. With an empty list it only checks those.
    pub(crate) fn print_streamed(&self, item: &Sheet, line: &str) -> Ended {
        self.is_shaped.set(true);
        let is_shaped = !(self.shape.columns.is_empty() && self.shape.filters.is_empty());
        let format = if self.format().is_json() {
            Format::Jsonl
        } else {
            self.format()
        };
        let shape = Shape {
            headers: false,
            ..self.shape.clone()
        };
        match item
            .render(format, &shape)
            .map_err(|why| CtlError::new(exit::USAGE, why))?
        {
            _ if item.is_empty() => Ok(exit::OK),
            _ if format.is_table() && !is_shaped => self.print_document(line),
            text if text.trim().is_empty() => Ok(exit::OK),
            text => self.print_document(&text),
        }
    }

    /// Prints the beginning of a list that may be long. A table gets its summary on standard error.
    pub(crate) fn print_summed_up(&self, listing: &mut Sheet, limit: Limit, summary: &str) -> Ended {
        const ROWS_USUAL: u32 = 500;
        let is_table = self.format().is_table();
        let limit = limit.limit.or(is_table.then_some(ROWS_USUAL)).unwrap_or(u32::MAX);
        let dropped = self.keep(listing, Rows::First(limit))?;
        if dropped > 0 {
            listing
                .next
                .push(self.again(&["--limit="], &["--limit", &(limit as usize + dropped).to_string()]));
        }
        let ended = self.print_listing(listing)?;
        let shape = &self.shape;
        if is_table && shape.headers && shape.columns.is_empty() && shape.filters.is_empty() {
            self.say(summary);
        }
        if let Some(again) = listing.next.last().filter(|_| dropped > 0) {
            self.say(&format!("{dropped} more are not shown: {again}"));
        }
        Ok(ended)
    }

    /// Prints a text for people with a table below it, which keeps to the terminal as a list does.
    pub(crate) fn print_above(&self, text: &str, listing: &Sheet) -> Ended {
        self.is_shaped.set(true);
        let wrong = |why: String| CtlError::new(exit::USAGE, why);
        let (shape, left_out) = self.fitted(listing)?;
        let table = listing.render(self.format(), &shape).map_err(wrong)?;
        let ended = self.print(&format!("{text}{table}"))?;
        self.say_left_out(&left_out);
        Ok(ended)
    }

    /// What is shown of a list where the terminal is narrow, and which columns are not.
    fn fitted(&self, listing: &Sheet) -> Result<(Shape, Vec<String>), CtlError> {
        let is_on_a_screen = self.format() == Format::Table;
        let room = pager::size().filter(|_| is_on_a_screen).map(|(columns, _)| columns);
        let fitted = listing.fitted(&self.shape, room);
        fitted.map_err(|why| CtlError::new(exit::USAGE, why))
    }

    fn say_left_out(&self, columns: &[String]) {
        if !columns.is_empty() {
            let names = columns.join(", ");
            self.say(&format!(
                "not shown, as the terminal is narrow: {names}; -o wide shows all columns"
            ));
        }
    }

    /// Words beside the data, on standard error. One JSON document says the same in its fields; lines of JSON have no place for it, so the
    /// words are a document of their own there.
    pub(crate) fn say(&self, text: &str) {
        if !self.global.quiet {
            self.say_even_if_quiet(text);
        }
    }

    /// For a remark without which the data would mislead.
    pub(crate) fn say_even_if_quiet(&self, text: &str) {
        if self.global.watch.is_none() && !matches!(self.format(), Format::Json | Format::Yaml) {
            self.say_in_any_format(text);
        }
    }

    /// With JSON or YAML, the warning waits until the command has succeeded, so that an error stays the only document on standard error.
    pub(crate) fn warn(&self, text: &str) {
        match self.format() {
            _ if self.global.watch.is_some() => {}
            Format::Json | Format::Yaml => self.warnings.borrow_mut().push(text.to_owned()),
            _ => self.say_in_any_format(text),
        }
    }

    pub(crate) fn say_deferred_warnings(&self) {
        for text in self.warnings.take() {
            self.say_in_any_format(&text);
        }
    }

    /// For a warning or a report that the command's document does not repeat.
    pub(crate) fn say_in_any_format(&self, text: &str) {
        match self.format() {
            Format::Json | Format::Yaml | Format::Jsonl => tell(&format!(
                "{}\n",
                self.global.typed.json_here(json::message(&self.here(text)))
            )),
            _ => tell(&format!("{}\n", self.here(text))),
        }
    }

    /// Like [`Self::say_even_if_quiet`], for code that has no environment.
    pub(crate) fn notifier(&self) -> Notify {
        match self.format() {
            Format::Json | Format::Yaml => |_| (),
            Format::Jsonl => |text| tell(&format!("{}\n", json::message(text))),
            _ => |text| tell(&format!("{text}\n")),
        }
    }

    /// A progress bar on a terminal, nothing elsewhere.
    pub(crate) fn progress(&self, length: Option<u64>, template: &str) -> Progress {
        Progress::new(length, template)
    }

    /// Consent to something of moderate danger. A protected cluster's name has to be typed.
    pub(crate) fn consent(&self, what: &str) -> Result<(), CtlError> {
        if self.global.dry_run {
            return Ok(());
        }
        match self.protected()? {
            Some(name) => self.type_name(&format!("{what}: the context {name} is protected"), &name),
            None => self.consent_here(what),
        }
    }

    /// The same for what concerns this machine and no cluster elsewhere.
    pub(crate) fn consent_here(&self, what: &str) -> Result<(), CtlError> {
        if self.global.dry_run {
            return Ok(());
        }
        let needs = || {
            let error = CtlError::new(exit::CONSENT, format!("{what}: this needs consent"));
            error.next(self.again(&["--no-input"], &["--yes"]))
        };
        if !self.global.yes {
            if self.global.no_input || !io::stdin().is_terminal() {
                return Err(needs());
            }
            tell(&format!("{what}. Go on? [y/N] "));
            if !matches!(answer().as_str(), "y" | "Y" | "yes") {
                return Err(needs());
            }
        }
        self.agreed();
        Ok(())
    }

    /// Consent to something that can't be undone, or by which data may be lost: the object's name once more.
    pub(crate) fn type_name(&self, what: &str, name: &str) -> Result<(), CtlError> {
        if self.global.dry_run {
            return Ok(());
        }
        let needs = |why: &str| {
            let error = CtlError::new(exit::CONSENT, format!("{what}: {why}"));
            error.next(self.again(&["--no-input", "--yes", "--confirm="], &["--confirm", name]))
        };
        match self.global.confirm.as_deref() {
            Some(given) if given == name => {}
            Some(given) => return Err(needs(&format!("--confirm says `{given}`, the name is `{name}`"))),
            None if self.global.no_input || !io::stdin().is_terminal() => {
                return Err(needs("this needs the name once more"));
            }
            None => {
                tell(&format!("{what}. Type `{name}` to go on: "));
                if answer() != name {
                    return Err(needs("another name was typed"));
                }
            }
        }
        self.agreed();
        Ok(())
    }

    /// The name in the certificate that the command uses, where it can be read.
    pub(crate) fn own_name(&self) -> Result<Option<String>, CtlError> {
        let (_, context) = self.context(None)?;
        let pem = read_credentials(context.certificate).ok();
        Ok(pem.and_then(|pem| facts(&pem).ok()).map(|facts| facts.subject))
    }

    /// The name of the context in use, where it is protected.
    pub(crate) fn protected(&self) -> Result<Option<String>, CtlError> {
        let path = Contexts::path(|variable| std::env::var(variable).ok())?;
        let contexts = Contexts::read(&path)?;
        let used = self.global.context.clone().or(contexts.current);
        Ok(used.filter(|name| contexts.protected.contains(name)))
    }
}

/// What is typed at a terminal.
fn answer() -> String {
    let mut answer = String::new();
    let _ = io::stdin().read_line(&mut answer);
    answer.trim().to_owned()
}

/// A client that was not connected; where that is because its own certificate has ended, with the ways to a new one.
pub(crate) fn not_connected(error: ConnectError, certificate: &Path) -> CtlError {
    let is_about_certificates = matches!(error, ConnectError::Certificate { .. });
    let mut this = CtlError::from(error);
    let own = read_credentials(certificate).ok().and_then(|pem| facts(&pem).ok());
    let own = own.filter(|_| is_about_certificates);
    match own {
        // To the node it is one alert, whichever end of its time the certificate is outside.
        Some(own) if own.validity.begins_ms > now_ms() => {
            let (begins, now) = (timestamp(own.validity.begins_ms), timestamp(now_ms()));
            let path = certificate.display();
            this.causes = vec![format!(
                "your certificate `{path}` is valid from {begins} on, and this machine's clock says {now}"
            )];
            this
        }
        Some(own) if own.validity.left_ms(now_ms()) == 0 => {
            let (name, ended) = (own.subject, timestamp(own.validity.ends_ms));
            this.causes = vec![format!("your certificate `{}` ended at {ended}", certificate.display())];
            let by_an_admin = command!("isxctl cert issue {} --out DIR", name);
            let by_hand = command!("isxctl cert issue-admin {} --ca ca.pem --ca-key ca.key --out DIR", name);
            this.next(format!("{by_an_admin}   by an admin whose certificate is valid"))
                .next(format!("{by_hand}   where the authority's key is, if no admin has one"))
        }
        _ => this,
    }
}
