import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { after, before, beforeEach, test } from "node:test";
import { database } from "./data-source";
import { append, rate, Rating } from "./ratings";

// The tests drop the application's tables, so they never use DATABASE_URL.
assert(process.env.TEST_DATABASE_URL, "set TEST_DATABASE_URL to a scratch database");
database.setOptions({ url: process.env.TEST_DATABASE_URL });
const brewUrl = new URL(process.env.TEST_DATABASE_URL);
brewUrl.searchParams.set("schema", "brew");

let lastId: string;

before(async () => {
  execFileSync("brewctl", ["migrate", "--url", brewUrl.href]);
  await database.initialize();
});
after(() => database.destroy());
beforeEach(async () => {
  await database.dropDatabase(); // Leaves the schema brew, with the events of earlier tests.
  await database.runMigrations();
  [{ lastId }] = await database.query(`select coalesce(max(id), 0) as "lastId" from brew.outbox`);
});

function events(): Promise<unknown[]> {
  return database.query("select aggregate_id, topic, payload from brew.outbox where id > $1 order by id", [lastId]);
}

test("a rating appends an event", async () => {
  await rate(database.manager, "r-1", "customer-7", 5);
  assert.deepEqual(await events(), [
    { aggregate_id: "customer-7", topic: "ratings", payload: { id: "r-1", customer: "customer-7", stars: 5 } },
  ]);
});

test("a rollback discards the rating and the event", async () => {
  const failed = database.transaction(async (tx) => {
    await rate(tx, "r-1", "customer-7", 5);
    throw new Error("declined");
  });
  await assert.rejects(failed, /declined/);
  assert.equal(await database.manager.count(Rating), 0);
  assert.deepEqual(await events(), []);
});

test("append requires a transaction", async () => {
  await assert.rejects(append(database.manager, "customer-7", "ratings", {}, "coffee.rated"), /transaction/);
});
