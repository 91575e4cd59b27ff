import { DataSource } from "typeorm";
import { Rating1700000000002 } from "./migrations";
import { Rating } from "./ratings";

export const database = new DataSource({
  type: "postgres",
  url: process.env.DATABASE_URL,
  // Keeps TypeORM out of the schema brew, even if the role is also named brew.
  extra: { options: "-c search_path=public" },
  entities: [Rating],
  migrations: [Rating1700000000002],
});
