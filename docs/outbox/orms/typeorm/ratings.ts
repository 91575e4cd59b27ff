import { Column, Entity, EntityManager, PrimaryColumn } from "typeorm";

@Entity()
export class Rating {
  @PrimaryColumn("text") id!: string;
  @Column("text") customer!: string;
  @Column("integer") stars!: number;
}

export async function append(tx: EntityManager, aggregateId: string, topic: string, payload: object, type: string) {
  if (!tx.queryRunner?.isTransactionActive) throw new Error("call append() with the manager of a transaction");
  await tx.query("select brew.outbox_append($1, $2, $3, $4)", [aggregateId, topic, JSON.stringify(payload), type]);
}

export async function rate(manager: EntityManager, id: string, customer: string, stars: number) {
  await manager.transaction(async (tx) => {
    await tx.upsert(Rating, { id, customer, stars }, ["id"]);
    await append(tx, customer, "ratings", { id, customer, stars }, "coffee.rated");
  });
}
