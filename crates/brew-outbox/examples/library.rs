//! Writes, relays and consumes one event. Needs `DATABASE_URL` and `KAFKA_BROKERS`.

use brew_outbox::sea_orm::{ActiveValue::Set, Database, DatabaseTransaction, TransactionTrait, prelude::*};
use brew_outbox::{Consumer, Event, Failure, KafkaOptions, Message, Relay, consumer::each};

const TOPIC: &str = "library.loans";

#[allow(unreachable_pub, reason = "SeaORM derives public items from the model")]
mod loan {
    use brew_outbox::sea_orm::{self, entity::prelude::*};
    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel, serde::Serialize, serde::Deserialize)]
    #[sea_orm(table_name = "loans")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub reminders: i32,
    }
    impl ActiveModelBehavior for ActiveModel {}
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::var("DATABASE_URL")?;
    let kafka = KafkaOptions::new(std::env::var("KAFKA_BROKERS")?);
    brew_outbox::migrate(&url, "library").await?;
    brew_outbox::create_topic(&kafka, TOPIC).await?;
    let db = Database::connect(&url).await?;
    db.execute_unprepared("create table if not exists loans (id serial primary key, reminders int)").await?;

    // The business change and its event share one transaction.
    let tx = db.begin().await?;
    let loan = loan::ActiveModel { reminders: Set(0), ..Default::default() }.insert(&tx).await?;
    brew_outbox::append(&tx, Event::json(TOPIC, &loan.id.to_string(), &loan)?).await?;
    tx.commit().await?;

    // A service spawns `run` instead of `drain`.
    Relay::new(&url, &kafka).drain().await?;
    Consumer::new("reminders", &db, &kafka, &[TOPIC]).drain(each(remind)).await?;
    Ok(())
}

/// Takes effect once per event, however often Kafka delivers it.
async fn remind(tx: &DatabaseTransaction, loan: Message<'_, loan::Model>) -> Result<(), Failure> {
    let update = loan::Entity::update_many().filter(loan::Column::Id.eq(loan.event.id));
    update.col_expr(loan::Column::Reminders, Expr::cust("reminders + 1")).exec(tx).await?;
    Ok(())
}
