import { MigrationInterface, QueryRunner } from "typeorm";

export class Rating1700000000002 implements MigrationInterface {
  async up(runner: QueryRunner): Promise<void> {
    await runner.query("create table rating (id text primary key, customer text not null, stars integer not null)");
  }

  async down(runner: QueryRunner): Promise<void> {
    await runner.query("drop table rating");
  }
}
