// Applies each event of KAFKA_TOPIC once. KafkaJS cannot read LZ4, so publish with gzip. See ../../consumers.md.
import { setTimeout } from "node:timers/promises";
import { type EachMessagePayload, type IHeaders, Kafka, type KafkaMessage, Partitioners } from "kafkajs";
import pg from "pg";

const { DATABASE_URL, KAFKA_BROKERS: brokers, KAFKA_TOPIC: topic, CONSUMER_NAME: name } = process.env;
if (!DATABASE_URL || !brokers || !topic || !name) throw new Error("set DATABASE_URL, KAFKA_BROKERS, KAFKA_TOPIC and CONSUMER_NAME");

const database = new pg.Client({ connectionString: DATABASE_URL });
const kafka = new Kafka({ brokers: brokers.split(",") });
const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner });
// KafkaJS sends heartbeats only between fetches and records, so keep both well below the session timeout.
const consumer = kafka.consumer({ groupId: name, readUncommitted: false, sessionTimeout: 6000, heartbeatInterval: 2000, maxWaitTimeInMs: 1000 });
const utf8 = new TextDecoder("utf-8", { fatal: true });
const RETRY_MS = 300_000;
const failingSince = new Map<string, number>();

/** Returns the ids, or the reason why the record is unreadable. Postgres cannot store NUL. */
function decode(message: KafkaMessage): { eventId: string; ratingId: string } | string {
  try {
    const header = [message.headers?.["event-id"]].flat().at(-1);
    const eventId = Buffer.isBuffer(header) ? utf8.decode(header) : "";
    if (!eventId || eventId.includes("\0")) return "no valid event-id header";
    const ratingId: unknown = JSON.parse(utf8.decode(message.value ?? undefined))?.id;
    return typeof ratingId === "string" && !ratingId.includes("\0") ? { eventId, ratingId } : "no valid id in the payload";
  } catch (error) {
    return String(error);
  }
}

async function deadLetter({ topic, partition, message }: EachMessagePayload, reason: string): Promise<void> {
  const added = {
    "dead-letter-reason": reason,
    "dead-letter-at": new Date().toISOString(),
    "dead-letter-origin": `${topic}/${partition}/${message.offset}`,
    "dead-letter-consumer": name,
  };
  // Headers are a map here, so the four replace older ones of their names. KafkaJS cannot write a null header.
  const headers: IHeaders = {};
  for (const [key, value] of Object.entries(message.headers ?? {})) {
    if (!Object.hasOwn(added, key)) headers[key] = [value].flat().map((item) => (Buffer.isBuffer(item) ? item : ""));
  }
  const letter = { key: message.key, value: message.value, headers: { ...headers, ...added } };
  await producer.send({ topic: `${topic}.${name}.dlq`, acks: -1, messages: [letter] });
}

function mayRetry(position: string): boolean {
  const since = failingSince.get(position) ?? Date.now();
  failingSince.set(position, since);
  return Date.now() < since + RETRY_MS;
}

async function handle(record: EachMessagePayload, position: string): Promise<"retry" | void> {
  const event = decode(record.message);
  if (typeof event === "string") return deadLetter(record, event);
  try {
    await database.query("begin");
    const { rows } = await database.query("select brew.inbox_accept($1, $2) as is_new", [name, event.eventId]);
    if (rows[0].is_new) await database.query("insert into ratings_seen (id) values ($1)", [event.ratingId]);
    await database.query("commit");
  } catch (error) {
    // These SQLSTATE classes are invalid data, violated constraints and check options, and exceeded limits.
    if (!(error instanceof pg.DatabaseError && /^(22|23|44|54)/.test(error.code ?? ""))) throw error;
    await database.query("rollback");
    if (/^(23503|23505|54000)/.test(error.code ?? "") && mayRetry(position)) return "retry";
    await deadLetter(record, error.message);
  }
}

// Exit on an error, because KafkaJS would retry inside the failed transaction. After a restart, Kafka delivers the record again.
function crash(error: unknown): never {
  console.error(error);
  process.exit(1);
}

consumer.on(consumer.events.CRASH, ({ payload }) => crash(payload.error));
await Promise.all([database.connect(), producer.connect(), consumer.connect()]);
await consumer.subscribe({ topic, fromBeginning: true });
await consumer.run({
  autoCommit: false,
  eachMessage: async (record) => {
    const position = `${record.partition}/${record.message.offset}`;
    if ((await handle(record, position).catch(crash)) === "retry") {
      // A missing parent row may arrive in another partition, which continues after the seek.
      await setTimeout(1000);
      return consumer.seek({ topic, partition: record.partition, offset: record.message.offset });
    }
    failingSince.delete(position);
    // Commit the offset last. If this commit fails, the inbox skips the redelivered record.
    await consumer.commitOffsets([{ topic, partition: record.partition, offset: String(BigInt(record.message.offset) + 1n) }]);
  },
});
