//! Drafts the parts of a client's [`Commit`].
use std::sync::Arc;

use bytes::Bytes;

use super::draft::{Draft, Lasts, Stop, patched, refuse};
use super::effects::Rules;
use super::machine;
use crate::entity::pools::{outcomes, settlement, tentative};
use crate::entity::timers::schedule;
use isx_protocol::commit::{Commit, Editor, Part};
use isx_protocol::error::{Code, WireError};
use isx_protocol::schema::{ChangeKind, Document};
use isx_protocol::units::ENTITY_TTL;

/// Drafts everything except what the schema derives from the change.
pub(crate) fn draft(commit: &Commit, rules: &dyn Rules, draft: &mut Draft<'_>) -> Result<(), Stop> {
    let start = starting_document(commit, draft)?;
    check_conditions(commit, &start, rules, draft)?;
    change_document(commit, start, rules, draft)?;
    for (at, part) in commit.parts().iter().enumerate() {
        add(part, rules, draft).map_err(|stop| match stop {
            Stop::Refused(error) => WireError::new(error.code, format!("{}: {}", commit.place(at), error.text)).into(),
            unreadable => unreadable,
        })?;
    }
    Ok(())
}

/// Checks the version and existence, and returns the document that the conditions see.
fn starting_document(commit: &Commit, draft: &Draft<'_>) -> Result<Bytes, Stop> {
    let mut start = draft.before.cloned();
    for part in commit.parts() {
        match part {
            Part::Require(condition) => machine::check_condition(*condition, draft)?,
            Part::IfExists if draft.before.is_none() => {
                return refuse(Code::VersionConflict, format!("{} does not exist", draft.position));
            }
            Part::Initial(document) if start.is_none() => start = Some(document.clone()),
            Part::Put(_) if start.is_none() => start = Some(Bytes::from_static(b"{}")),
            _ => {}
        }
    }
    start.map_or_else(|| refuse(Code::NotFound, format!("there is no {}", draft.position)), Ok)
}

fn check_conditions(commit: &Commit, document: &[u8], rules: &dyn Rules, draft: &Draft<'_>) -> Result<(), Stop> {
    if !commit.parts().iter().any(|part| matches!(part, Part::If(_))) {
        return Ok(());
    }
    let mut editor = editor(document, rules)?;
    for (at, part) in commit.parts().iter().enumerate() {
        let Part::If(predicate) = part else { continue };
        let place = || format!("{}: {} `{predicate:.200}`", draft.position, commit.place(at));
        let tested = editor
            .test(predicate)
            .and_then(|found| match rules.level().checks_condition_paths() {
                true => editor.check_path(&predicate.path).map(|()| found),
                false => Ok(found),
            });
        match tested {
            Ok(None) => {}
            Ok(Some(found)) => return refuse(Code::ConditionFailed, format!("{} is false: {found}", place())),
            Err(why) => return refuse(Code::BadOperation, format!("{}: {why}", place())),
        }
    }
    Ok(())
}

fn change_document(commit: &Commit, mut document: Bytes, rules: &dyn Rules, draft: &mut Draft<'_>) -> Result<(), Stop> {
    let mut has_edits = false;
    draft.kind = draft.before.is_none().then_some(ChangeKind::Put);
    for part in commit.parts() {
        match part {
            Part::Put(new) => {
                (document, draft.kind, draft.lasts) = (new.clone(), Some(ChangeKind::Put), Lasts::ForEver)
            }
            Part::Patch(patch) => document = patched(draft, &document, patch)?,
            Part::Delete => draft.kind = Some(ChangeKind::Delete),
            Part::Edit(_) => has_edits = true,
            _ => continue,
        }
        draft.kind.get_or_insert(ChangeKind::Patch);
    }
    if has_edits {
        let failed = |why| WireError::new(Code::BadOperation, format!("{}: {why}", draft.position));
        let mut editor = editor(&document, rules)?;
        for (at, part) in commit.parts().iter().enumerate() {
            let Part::Edit(edit) = part else { continue };
            editor
                .apply(edit)
                .map_err(|why| failed(format!("{} `{edit:.200}`: {why}", commit.place(at))))?;
        }
        document = editor.finish().map_err(|why| failed(format!("ops: {why}")))?;
    }
    draft.document = Some((draft.kind != Some(ChangeKind::Delete)).then_some(document));
    Ok(())
}

fn editor<'a>(document: &'a [u8], rules: &'a dyn Rules) -> Result<Editor<'a>, Stop> {
    let document = Document::parse(document).map_err(|why| WireError::new(Code::BadDocument, why))?;
    Ok(Editor::new(document, rules.schema()))
}

/// Drafts a part that does not concern the document.
pub(crate) fn add(part: &Part, rules: &dyn Rules, draft: &mut Draft<'_>) -> Result<(), Stop> {
    match *part {
        Part::Ttl(ttl_ms) => draft.lasts = ttl_ms.map_or(Lasts::ForEver, Lasts::For),
        Part::ExpireAt(wall_ms) => {
            let now_ms = draft.context.wall_ms;
            ENTITY_TTL
                .check_until(wall_ms, now_ms)
                .or_else(|why| refuse(Code::BadRequest, why))?;
            draft.lasts = Lasts::For(wall_ms - now_ms);
        }
        Part::Send { ref to, ref body } => {
            let body = Arc::new((**body).clone());
            to.iter().for_each(|to| draft.send(to.clone(), body.clone()));
        }
        Part::Reserve {
            ref holder,
            ref resource,
            amount,
            ttl_ms,
        } => tentative::reserve(holder, resource, amount, ttl_ms, draft)?,
        Part::Confirm { reservation, amount } => settlement::confirm(reservation, amount, rules, draft)?,
        Part::Cancel { reservation } => settlement::cancel(reservation, draft)?,
        Part::Refund { reservation, amount } => settlement::refund(reservation, amount, draft)?,
        Part::Forget { reservation } => outcomes::forget(reservation, draft)?,
        Part::SetTimer(ref timer) => schedule::set(&timer.name, Some(timer), rules, draft)?,
        Part::CancelTimer(ref name) => schedule::set(name, None, rules, draft)?,
        Part::RestoreTimer { ref timer, has_fired } => schedule::restore(timer, has_fired, rules, draft)?,
        Part::Reset {
            ref resource,
            confirmed,
        } => settlement::reset(resource, confirmed, rules, draft)?,
        _ => {}
    }
    Ok(())
}
