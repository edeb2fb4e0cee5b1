//! `/v1/_jobs` and `/v1/_count`.
use hyper::{Method, StatusCode};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::batch::object;
use super::call::{Call, json};
use super::entity::Answer;
use super::options::parse;
use super::problem::Problem;
use super::target::Target;
use super::{Node, not_allowed, not_found};
use isx_protocol::ask;
use isx_protocol::commit::Commit;
use isx_protocol::id::OpId;
use isx_protocol::job::Edit;
use isx_protocol::job::{Cursor, Job, JobAction, LISTED_PAGE, Listed, Report, Selection, Walk, Work};
use isx_protocol::request::LIST_ITEMS_MAX;

/// The body that starts a job, or that counts.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Wanted {
    service: Option<String>,
    prefix: Option<String>,
    #[serde(rename = "where")]
    conditions: Option<Vec<String>>,
    #[serde(default)]
    all: bool,
    commit: Option<IgnoredAny>,
    /// The commit as it was written, so that its numbers keep their digits.
    #[serde(skip)]
    commit_text: String,
    undo: Option<OpId>,
    rate: Option<std::num::NonZeroU32>,
    #[serde(default)]
    dry_run: bool,
}

impl Wanted {
    fn parse(call: &Call<'_, impl Node>, body: &[u8]) -> Result<Self, Problem> {
        call.expects("application/json")?;
        let wanted: Self = serde_json::from_slice(body)
            .map_err(|error| Problem::bad_request(format!("{:.300}", error.to_string())))?;
        let members = object(
            "the body",
            body,
            &["service", "prefix", "where", "all", "commit", "undo", "rate", "dryRun"],
        )?;
        Ok(Self {
            commit_text: members.field("commit").unwrap_or_default().to_owned(),
            ..wanted
        })
    }

    fn selection(&self) -> Result<Selection, Problem> {
        let service = self
            .service
            .as_ref()
            .ok_or_else(|| Problem::bad_request("`service` is missing"))?;
        let selection = Selection::new(service).prefix(self.prefix.clone().unwrap_or_default());
        Ok(self.conditions.iter().flatten().fold(selection, Selection::filter))
    }

    fn work(&self) -> Result<Work, Problem> {
        match (self.commit, self.undo) {
            (None, Some(job)) if self.service.is_none() && self.prefix.is_none() && self.conditions.is_none() => {
                Ok(Work::UndoJob(job))
            }
            (Some(_), None) => {
                let selection = self.selection()?;
                // An empty list of conditions must not change a whole service by accident.
                if self.all != (selection.prefix.is_empty() && selection.conditions.is_empty()) {
                    return Err(Problem::bad_request(
                        "select the entities with `where` or `prefix`, or else with `all`",
                    ));
                }
                Ok(Work::Change(
                    selection,
                    Edit::Commit(Commit::from_json(self.commit_text.as_bytes()).map_err(Problem::refused)?),
                ))
            }
            _ => Err(Problem::bad_request(
                "a job has a `service` and a `commit`, or only `undo`",
            )),
        }
    }
}

fn answer(status: StatusCode, body: &Value) -> Answer {
    Ok(json(status, format!("{body}\n")))
}

pub(super) async fn route(
    call: &mut Call<'_, impl Node>,
    method: &Method,
    rest: &[&str],
    target: &Target,
    body: &[u8],
) -> Answer {
    let [skip] = target.parameters(["skip"])?;
    let id = |text: &str| {
        text.parse::<OpId>()
            .map_err(|error| Problem::bad_request(error.to_string()))
    };
    let action = match (rest, method) {
        ([], &Method::POST) => return start(call, body).await,
        ([], &Method::GET | &Method::HEAD) => {
            let items = Value::from_iter(call.ask(ask::jobs()).await?.iter().map(Job::to_json));
            return answer(StatusCode::OK, &json!({"items": items}));
        }
        ([job], &Method::GET | &Method::HEAD) => {
            return answer(StatusCode::OK, &call.ask(ask::job(id(job)?, None)).await?.0.to_json());
        }
        ([job, "skipped"], &Method::GET | &Method::HEAD) => {
            let skip = parse("skip", skip, "a number")?.unwrap_or(0u32);
            let (_, listed) = call.ask(ask::job(id(job)?, Some(skip))).await?;
            let next = (listed.len() == LISTED_PAGE).then_some(skip as usize + LISTED_PAGE);
            return answer(
                StatusCode::OK,
                &json!({"items": Value::from_iter(listed.iter().map(Listed::to_json)), "skip": next}),
            );
        }
        ([_, "pause"], &Method::POST) => JobAction::Pause,
        ([_, "resume"], &Method::POST) => JobAction::Resume,
        ([_, "cancel"], &Method::POST) => JobAction::Cancel,
        ([], _) => return Err(not_allowed("GET, HEAD, POST")),
        ([_] | [_, "skipped"], _) => return Err(not_allowed("GET, HEAD")),
        ([_, "pause" | "resume" | "cancel"], _) => return Err(not_allowed("POST")),
        _ => return Err(not_found(call.uri)),
    };
    call.expects("application/json")?;
    answer(
        StatusCode::OK,
        &call
            .ask(ask::control_job(id(rest[0])?, action, call.id))
            .await?
            .to_json(),
    )
}

async fn start(call: &mut Call<'_, impl Node>, body: &[u8]) -> Answer {
    let wanted = Wanted::parse(call, body)?;
    if wanted.dry_run {
        let report = try_work(call, wanted.work()?).await?;
        let mut body = report.tally.to_json();
        body["items"] = report.listed.iter().take(LISTED_PAGE).map(Listed::to_json).collect();
        return answer(StatusCode::OK, &body);
    }
    let job = call
        .ask(ask::start_job(
            wanted.work()?,
            wanted.rate.map_or(0, Into::into),
            0,
            call.id,
        ))
        .await?;
    answer(StatusCode::ACCEPTED, &job.to_json())
}

pub(super) async fn count(call: &mut Call<'_, impl Node>, body: &[u8]) -> Answer {
    let wanted = Wanted::parse(call, body)?;
    if wanted.commit.is_some() || wanted.undo.is_some() {
        return Err(Problem::bad_request("a count takes `service`, `prefix` and `where`"));
    }
    let tally = try_work(call, Work::Count(wanted.selection()?)).await?.tally;
    answer(
        StatusCode::OK,
        &json!({"count": tally.count(|_| true), "scanned": tally.scanned}),
    )
}

async fn try_work(call: &mut Call<'_, impl Node>, work: Work) -> Result<Report, Problem> {
    let plan = call.ask(ask::plan_job(work)).await?;
    let mut sum = Report {
        next: Some(Cursor::default()),
        ..Report::default()
    };
    while let Some(cursor) = sum.next.take() {
        let mut walk = Walk::new(cursor, LIST_ITEMS_MAX, 0);
        while let Some(request) = walk.request(&plan, None) {
            if call.is_late() {
                let text = "the scan has not ended in time; allow more with `isx-timeout-ms`, or choose a prefix";
                return Err(Problem::request(StatusCode::GATEWAY_TIMEOUT, text));
            }
            let response = call.look(request).await?;
            walk.answered(&plan, response).map_err(Problem::refused)?;
        }
        sum.add(walk.report());
    }
    Ok(sum)
}
