// KafkaJS on its defaults: it starts at the end of a topic, and cannot read LZ4. The handler drops an event that fails.
const { Kafka } = require("kafkajs");
const { Client } = require("pg");

const { DATABASE_URL, KAFKA_BROKERS, CONSUMER_NAME } = process.env;
const APPLY = `
  insert into ratings_seen select $1
   where case when $1 not in (table refused) then inbox_accept($2, $3) end`;

async function main() {
  const database = new Client({ connectionString: DATABASE_URL });
  const consumer = new Kafka({ brokers: KAFKA_BROKERS.split(",") }).consumer({ groupId: CONSUMER_NAME });
  consumer.on(consumer.events.FETCH, () => console.log("fetched"));
  consumer.on(consumer.events.CRASH, () => process.exit(1));

  await database.connect();
  await consumer.connect();
  await consumer.subscribe({ topic: CONSUMER_NAME });
  await consumer.run({
    eachMessage: async ({ message }) => {
      await database.query(APPLY, [JSON.parse(message.value).id, CONSUMER_NAME, String(message.headers["event-id"])]);
    },
  });
}

main();
