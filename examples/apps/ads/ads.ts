// Pay-per-click ads. Showing an ad reserves its bid, so any number of servers together never exceed its budget.
import { randomUUID } from "node:crypto";

import { Commit, ConditionFailed, Conflict, Refuse, Worker } from "isx-client";

import { ad_click, ad_extend, type AdInput, Client } from "./schema.js";

const CLICK_WITHIN_SECONDS = 60;
const DAY_MS = 86_400_000;

export const client = new Client();

/** Moves the end date, and revives an ad that has ended. The timer `end` follows the field. */
export const worker = new Worker(client).handler(ad_extend, ({ state }, { data }) => {
  if (!state.ends_at) throw new Refuse("the ad has no end date");
  state.ends_at = new Date(Math.max(Date.parse(state.ends_at), Date.now()) + data.days * DAY_MS).toISOString();
  if (state.status === "ended") state.status = "active";
  return { ends_at: state.ends_at };
});

/** Shows the highest bidder that has budget left. A click costs the next lower bid. */
export async function show(topic: string): Promise<object | null> {
  const bidders = [];
  for await (const ad of client.ad.list({ where: { topic, status: "active" }, sort: "-bid", limit: 20 }))
    bidders.push(ad);
  for (const [rank, { key, document }] of bidders.entries()) {
    const price = bidders.at(rank + 1)?.document.bid ?? 1;
    const commit = new Commit()
      .put({ ad: key, price })
      .ttl(3600)
      .reserve(`ad/${key}`, "budget", document.bid, { ttlSeconds: CLICK_WITHIN_SECONDS });
    const impression = await client.impression.commit(randomUUID(), commit, { waitSeconds: 5 });
    if (impression.reservations[0].state === "tentative")
      return { ad: key, text: document.text, price, click: `/click/${impression.key}` };
  }
  return null;
}

/** Marks the impression, charges its price and counts the click in one write, so a double click counts once. */
export async function click(key: string): Promise<object | null> {
  const [impression, { items }] = await Promise.all([client.impression.get(key), client.impression.reservations(key)]);
  if (!impression) return null;
  const { ad, price } = impression.document;
  const commit = new Commit()
    .require("clicked", "=", false)
    .set("clicked", true)
    .confirm(items[0], price)
    .send(ad_click(ad, {}));
  try {
    const { reservations } = await client.impression.commit(key, commit, { waitSeconds: 5 });
    return { state: reservations[0].state, price };
  } catch (error) {
    if (error instanceof ConditionFailed) return { state: "duplicate" };
    throw error;
  }
}

export async function report(key: string): Promise<object | null> {
  const ad = await client.ad.details(key);
  return ad && { ...ad.document, budget: ad.pools.budget };
}

export function extend(key: string): Promise<object> {
  return client.ad.invoke(ad_extend(key, { days: 7 }));
}

/** Starts a new budget period before midnight. */
export async function reset(key: string): Promise<object | null> {
  await client.ad.commit(key, new Commit().reset("budget"));
  return report(key);
}

export async function addSamples(): Promise<void> {
  const ends_at = new Date(Date.now() + 30 * DAY_MS).toISOString();
  const samples: Record<string, AdInput> = {
    boots: { text: "Boots for any trail", topic: "hiking", bid: 40, budget: 100, ends_at },
    tents: { text: "Tents under one kilogram", topic: "hiking", bid: 25, budget: 500 },
  };
  const outcomes = await client.batch(
    Object.entries(samples).map(([key, ad]) => [`ad/${key}`, new Commit().ifAbsent().put(ad)]),
  );
  for (const outcome of outcomes) if (outcome instanceof Error && !(outcome instanceof Conflict)) throw outcome;
}
