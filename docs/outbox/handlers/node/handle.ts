// A handler for inbox-receiver. See ../../receiver.md.
import express from "express";
import pg from "pg";

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
// Without these listeners, a lost connection would end the process.
pool.on("error", console.error).on("connect", (client) => client.on("error", console.error));

// Express answers 400 to invalid JSON, and 500 to an exception.
const app = express().use(express.json({ limit: "1mb" }));
app.post("/events", async (request, response) => {
  if (typeof request.body?.id !== "string") return response.status(422).send("the payload has no id");
  const database = await pool.connect();
  try {
    await database.query("begin");
    const { rows } = await database.query("select inbox_accept($1, $2) as is_new", [process.env.CONSUMER_NAME, request.get("ce-id")]);
    if (rows[0].is_new) await database.query("insert into ratings_seen (id) values ($1)", [request.body.id]);
    await database.query("commit");
  } catch (error) {
    database.release(true); // Closing the connection rolls back.
    // SQLSTATE classes 22 and 23 are invalid data and violated constraints.
    if (error instanceof pg.DatabaseError && /^2[23]/.test(error.code ?? "")) return response.status(422).json(error.message);
    throw error;
  }
  database.release();
  response.sendStatus(204);
});
app.listen(Number(process.env.PORT), "127.0.0.1");
