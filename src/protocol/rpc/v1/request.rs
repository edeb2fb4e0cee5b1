//! Reads requests. Most have the same bytes in both protocols; the removal of `CreateToken` renumbered the variants after it.
use serde::Deserialize;
use serde::de::Error as _;

use super::response::NodeInfo;
use crate::codec::{self, CodecError};
use crate::decode::{DecodeError, Decoder};
use crate::request::{REQUEST_ITEMS_MAX, Request, RequestFrame};
use crate::token::{Allowed, TOKEN_USES_MAX, TokenHash};

const CREATE_TOKEN: u32 = 34;
const REGISTER_NODE: u32 = 39;
const VARIANTS: u32 = 42;

/// A translated request.
#[derive(Debug, PartialEq, Eq)]
pub enum Incoming {
    /// A request that both protocols have.
    Frame(RequestFrame),
    /// A join token whose secret the node must generate.
    CreateToken {
        tag: u64,
        timeout_ms: u32,
        ttl_s: u64,
        allowed: Allowed,
    },
}

/// Decodes a frame's content within the bounds of a current request.
pub fn read(content: &[u8]) -> Result<Incoming, CodecError> {
    let mut decoder = Decoder::new(content);
    let (tag, timeout_ms, variant) = <(u64, u32, u32)>::deserialize(&mut decoder)?;
    let fields = decoder.rest();
    let request = match variant {
        ..CREATE_TOKEN => codec::decode_within::<RequestFrame>(content, REQUEST_ITEMS_MAX)?.request,
        CREATE_TOKEN => {
            let (ttl_s, needs_approval): (u64, bool) = codec::decode(fields)?;
            return Ok(Incoming::CreateToken {
                tag,
                timeout_ms,
                ttl_s,
                // In protocol 1, a token admits any host until it expires.
                allowed: Allowed {
                    uses: TOKEN_USES_MAX,
                    name: None,
                    zone: None,
                    needs_approval,
                },
            });
        }
        // No client has the right to send it. It is decoded so that the refusal reaches the caller and the audit trail.
        REGISTER_NODE => {
            let (node, id): (NodeInfo, _) = codec::decode_within(fields, REQUEST_ITEMS_MAX)?;
            Request::RegisterNode {
                node: Box::new(node.into()),
                token: TokenHash([0; 32]),
                id,
            }
        }
        VARIANTS.. => return Err(DecodeError::custom("not a request of protocol 1").into()),
        _ => codec::decode_within(&[&codec::encode(&(variant - 1)), fields].concat(), REQUEST_ITEMS_MAX)?,
    };
    // These clients do not number their requests.
    let request = request.with_chosen_id();
    Ok(Incoming::Frame(RequestFrame {
        tag,
        timeout_ms,
        request,
    }))
}
