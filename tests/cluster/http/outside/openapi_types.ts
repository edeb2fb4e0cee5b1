// Requests that the server accepts must compile, and those that it refuses must not.
import createClient from "openapi-fetch";
import type { paths } from "./api";

const client = createClient<paths>();
const params = { path: { key: "c-1" } };

await client.PUT("/v1/campaign/{key}", { params, body: { name: "spring", profiles: [{ key: "p", reach: 1 }, {}] } });
await client.PATCH("/v1/campaign/{key}", { params, body: { budget: 5, channel: null, profiles: [{ reach: 2 }] } });
await client.POST("/v1/profile/{key}/reservations", { params, body: { holder: "campaign/c-1", resource: "budget", amount: 1 } });
await client.POST("/v1/_batch", { body: { items: [{ entity: "profile/p", commit: { put: { reach: 1 } } }] } });
const committed = await client.POST("/v1/campaign/{key}/commit", {
  params,
  body: {
    if: ["budget>=5"],
    ops: [{ op: "dec", path: "budget", value: 5 }],
    send: [{ to: "profile/p", action: "pause", data: { reason: "rain" } }],
    return: true,
  },
});
const page = await client.GET("/v1/campaign", { params: { query: { where: ["channel=tv", "budget>1"], sort: "-budget" } } });
export const budgets: (number | undefined)[] = [committed.data?.document?.budget, page.data?.items[0].document.budget];

// @ts-expect-error: reach is a number
await client.PUT("/v1/campaign/{key}", { params, body: { name: "spring", profiles: [{ reach: "far" }] } });
// @ts-expect-error: the name is required
await client.PUT("/v1/campaign/{key}", { params, body: { budget: 5 } });
