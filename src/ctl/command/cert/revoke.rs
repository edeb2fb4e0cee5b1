//! `cert revoke`: ends all certificates for one client key.
use std::path::Path;

use serde_json::json;

use super::status::in_use;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::{self, access};
use isx_protocol::access_list::{AccessChange, KEY_ID_LENGTH, key_id};
use isx_protocol::id::{RequestId, base32};
use isx_protocol::operator::Order;
use isx_protocol::request::Request;
use isx_protocol::user::CertificateUse;
use isx_security::files::read_credentials;
use isx_security::tls::{CertificateFacts, facts};

pub(super) async fn revoke(env: &Environment, wanted: &str, is_unseen: bool) -> Ended {
    let client = env.connect().await?;
    let (views, _) = in_use(&client).await?;
    let (key, holder) = match Path::new(wanted).is_file() {
        true => read(wanted.as_ref()).map(|facts| (key_id(&facts.key_hash), Some(facts.subject)))?,
        false => (parse_id(wanted)?, None),
    };
    let view = views.into_iter().find(|view| key_id(&view.key) == key);
    let is_node = client
        .cached_map()
        .nodes
        .iter()
        .any(|node| node.key.is_some_and(|known| key_id(&known) == key));
    if is_node || view.as_ref().is_some_and(|view| view.of != CertificateUse::Client) {
        return Err(CtlError::new(
            exit::REFUSED,
            format!("{key} is the key of a node or a CA, and only a client's can be revoked"),
        )
        .next("isxctl node replace --help")
        .next("isxctl cert rotate-ca --help"));
    }
    let holder = holder.or(view.map(|view| view.subject));
    if holder.is_none() && !is_unseen && !access::list(&client).await?.revoked.contains(&key) {
        let text = format!("no running node has seen the key {key}; if it is right, add --unseen");
        return Err(CtlError::new(exit::NOT_FOUND, text).next("isxctl cert status"));
    }
    let is_own = read(&env.context(None)?.1.certificate).is_ok_and(|own| key_id(&own.key_hash) == key);
    let what = format!("the key {key} of {}", holder.as_deref().unwrap_or("an unknown user"));
    if is_own {
        env.say_even_if_quiet("warning: this is your own certificate: you lose access");
    }
    let order = Order::Access(AccessChange::Revoke { key: key.clone() });
    link::change(
        env,
        &client,
        Request::Order {
            order,
            id: RequestId::random(),
            dry_run: false,
        },
        &format!("revoke {what} permanently"),
    )
    .await?;
    let behind = match is_own {
        true => None,
        false => Some(access::wait_for(env, &client, &access::list(&client).await?).await),
    };
    let document = json!({"schema": "isx.cert.revoke/1", "key": key, "user": holder, "unconfirmed": behind});
    env.print_either(
        &document,
        &format!(
            "{what} {} revoked\n",
            if env.global.dry_run { "would be" } else { "is" }
        ),
    )
}

fn read(path: &Path) -> Result<CertificateFacts, CtlError> {
    let unusable = |why: String| {
        CtlError::new(
            exit::USAGE,
            format!("cannot read `{}` as a PEM certificate: {why}", path.display()),
        )
    };
    let pem = read_credentials(path).map_err(|error| unusable(error.to_string()))?;
    facts(&pem).map_err(|error| unusable(error.to_string()))
}

fn parse_id(text: &str) -> Result<String, CtlError> {
    let (id, symbols) = (text.to_ascii_lowercase(), base32().specification().symbols);
    match id.len() == KEY_ID_LENGTH && id.chars().all(|symbol| symbols.contains(symbol)) {
        true => Ok(id),
        false => Err(CtlError::new(
            exit::USAGE,
            format!("`{text}` is neither a file nor a key id of {KEY_ID_LENGTH} characters"),
        )
        .next("isxctl cert status")),
    }
}
