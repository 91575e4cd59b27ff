import { readFileSync } from "node:fs";
import { join } from "node:path";
import { MigrationInterface, QueryRunner } from "typeorm";

export class Brew1700000000001 implements MigrationInterface {
  async up(runner: QueryRunner): Promise<void> {
    // This code runs from dist/.
    await runner.query(readFileSync(join(__dirname, "../brew.sql"), "utf8"));
  }

  async down(): Promise<void> {
    throw new Error("Brew's schema is not reverted, because it may hold unpublished events");
  }
}

export class Rating1700000000002 implements MigrationInterface {
  async up(runner: QueryRunner): Promise<void> {
    await runner.query("create table rating (id text primary key, customer text not null, stars integer not null)");
  }

  async down(runner: QueryRunner): Promise<void> {
    await runner.query("drop table rating");
  }
}
