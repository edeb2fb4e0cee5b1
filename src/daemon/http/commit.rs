//! `POST /v1/{service}/{key}/commit`.
use super::Node;
use super::call::Call;
use super::entity::{self, Answer};
use super::problem::Problem;
use isx_protocol::commit::Commit;
use isx_protocol::request::Change;

pub(super) async fn commit(call: &mut Call<'_, impl Node>, service: &str, key: &str, body: &[u8]) -> Answer {
    call.expects("application/json")?;
    let commit = Commit::from_json(body).map_err(Problem::refused)?;
    entity::write(call, service, key, Change::Commit(commit)).await
}
