import { Column, Entity, EntityManager, PrimaryColumn } from "typeorm";

@Entity()
export class Rating {
  @PrimaryColumn("text") orderId!: string;
  @Column("integer") stars!: number;
}

export async function append(tx: EntityManager, aggregateId: string, topic: string, payload: object): Promise<void> {
  if (!tx.queryRunner?.isTransactionActive) throw new Error("call append() with the manager of a transaction");
  await tx.query("select brew.outbox_append($1, $2, $3)", [aggregateId, topic, JSON.stringify(payload)]);
}

export async function rate(manager: EntityManager, orderId: string, stars: number): Promise<void> {
  await manager.transaction(async (tx) => {
    await tx.upsert(Rating, { orderId, stars }, ["orderId"]);
    await append(tx, orderId, "brew.ratings.v1", { type: "coffee.rated", stars });
  });
}
