// A token bucket for each key. An entity takes one message at a time, so concurrent callers need no lock.
import { App } from "isx-client";
import { z } from "zod";

const BURST = 10;
const TOKENS_PER_MINUTE = 1;

export const app = new App();

const buckets = app.entity("bucket", z.object({ tokens: z.number().default(BURST), at: z.int().default(0) }));

/** Replies whether the request may proceed. */
export const take = buckets.handler("take", { create: true }, ({ state }, { queuedAt }) => {
  const now = Math.max(state.at, Date.parse(queuedAt));
  const tokens = Math.min(BURST, state.tokens + ((now - state.at) / 60_000) * TOKENS_PER_MINUTE);
  if (tokens < 1) return false;
  Object.assign(state, { tokens: tokens - 1, at: now });
  return true;
});
