//! Tests `outbox-publisher bridge` on the outbox tables of common libraries and tutorials. A single `bridge` command
//! must be enough to publish from each table.

use super::Bridged;

struct Shape {
    table: &'static str,
    /// Inserts the event number `:n` with the payload `:payload`. `:sent` is true if the old relay has sent it.
    insert: &'static str,
    arguments: &'static str,
    /// Whether the payload is stored as `jsonb`, which normalises its text.
    is_jsonb: bool,
}

const SHAPES: [Shape; 8] = [
    // Debezium's router
    Shape {
        table: "outbox (id uuid primary key, aggregatetype varchar(255) not null, aggregateid varchar(255) not null,
                        type varchar(255) not null, payload jsonb)",
        insert: "insert into outbox values (gen_random_uuid(), substr('TOPIC', 6), 'k', 'made', :payload);
                 delete from outbox",
        arguments: r#"--table outbox --key aggregateid --topic "'test.' || aggregatetype" --payload payload --id id
                      --type type"#,
        is_jsonb: true,
    },
    // Prisma
    Shape {
        table: r#"outbox_event (id text primary key, "aggregateId" text, "eventType" text, payload jsonb,
                                processed boolean, "occurredAt" timestamp(3))"#,
        insert: "insert into outbox_event values ('c' || -:n, 'k', 'made', :payload, :sent, to_timestamp(:n))",
        arguments: r#"--table outbox_event --key '"aggregateId"' --topic "'TOPIC'" --payload payload --id id
                      --type '"eventType"' --pending 'not processed' --order-by '"occurredAt"'
                      --done 'processed = true'"#,
        is_jsonb: true,
    },
    // pg-transactional-outbox
    Shape {
        table: "outbox (id uuid primary key, aggregate_type text, aggregate_id text, message_type text, payload jsonb,
                        metadata jsonb, created_at timestamptz, processed_at timestamptz)",
        insert: "insert into outbox values (gen_random_uuid(), 'TOPIC', 'k', 'made', :payload, null, to_timestamp(:n),
                                            case when :sent then now() end)",
        arguments: "--table outbox --key aggregate_id --topic aggregate_type --payload payload --id id
                    --type message_type --headers metadata --pending 'processed_at is null' --order-by created_at
                    --done 'processed_at = now()'",
        is_jsonb: true,
    },
    // Rails with sbmt-outbox
    Shape {
        table: "order_outbox_items (id bigserial primary key, uuid uuid default gen_random_uuid(), event_key text,
                                    payload bytea, options jsonb, status integer)",
        insert: r#"insert into order_outbox_items (id, event_key, payload, options, status)
                   values (:n, 'k', :payload, '{"type": "made"}', :sent::integer)"#,
        arguments: r#"--table order_outbox_items --key event_key --topic "'TOPIC'" --payload payload --id uuid
                      --type "options ->> 'type'" --pending 'status = 0' --order-by id --done 'status = 2'"#,
        is_jsonb: false,
    },
    // Namastack
    Shape {
        table: "outbox_record (id varchar(255) primary key, record_key varchar(255), record_type varchar(255),
                               payload text, context text, status varchar(20), created_at timestamptz)",
        insert: r#"insert into outbox_record values (-:n, 'k', 'TOPIC', :payload, '{"tenant": "t"}',
                                                     case when :sent then 'COMPLETED' else 'NEW' end,
                                                     to_timestamp(:n))"#,
        arguments: r#"--table outbox_record --key record_key --topic record_type --payload payload --id id
                      --type "'made'" --headers context --pending "status = 'NEW'" --order-by created_at
                      --done "status = 'COMPLETED'""#,
        is_jsonb: false,
    },
    // TypeORM
    Shape {
        table: "outbox (id serial primary key, name varchar, data json)",
        insert: "insert into outbox select :n, 'made', :payload where not :sent",
        arguments: r#"--table outbox --key "'k'" --topic "'TOPIC'" --payload data --id id --type name --order-by id
                      --done delete"#,
        is_jsonb: false,
    },
    // A tutorial
    Shape {
        table: "outbox (id uuid primary key, aggregate_id uuid, topic text, payload jsonb, created_at timestamptz,
                        published_at timestamptz)",
        insert: "insert into outbox values (gen_random_uuid(), md5('k')::uuid, 'TOPIC', :payload, to_timestamp(:n),
                                            case when :sent then now() end)",
        arguments: r#"--table outbox --key aggregate_id --topic topic --payload payload --id id --type "'made'"
                      --pending 'published_at is null' --order-by created_at --done 'published_at = now()'"#,
        is_jsonb: true,
    },
    // A table that `migrate --adopt` rejects. It differs from the adoptable six-column table by a serial id,
    // timestamp(3), swapped columns and an extra column.
    Shape {
        table: "outbox (id serial primary key, topic text, aggregate_id text, payload jsonb, event_type text,
                        created_at timestamp(3) default now(), published_at timestamp(3))",
        insert: "insert into outbox values (:n, 'TOPIC', 'k', :payload, 'made', default,
                                            case when :sent then now() end)",
        arguments: "--table outbox --key aggregate_id --topic topic --payload payload --id id --type event_type
                    --pending 'published_at is null' --order-by id --done 'published_at = now()'",
        is_jsonb: true,
    },
];

fn payload(number: u32) -> String {
    format!(r#"{{"n":  {number}, "é":1.10}}"#)
}

impl Shape {
    async fn insert(&self, fixture: &Bridged, number: u32, is_sent: bool) {
        let sql = self.insert.replace(":payload", &format!("'{}'", payload(number)));
        fixture.execute(&sql.replace(":sent", &is_sent.to_string()).replace(":n", &number.to_string())).await;
    }
}

#[tokio::test]
async fn bridge_publishes_pending_and_new_rows_from_the_outbox_tables_of_common_libraries() {
    for shape in SHAPES {
        let fixture = Bridged::new(&format!("create table {}", shape.table)).await;
        for (number, is_sent) in [(1, true), (3, false), (2, false)] {
            shape.insert(&fixture, number, is_sent).await;
        }
        let refusal = crate::support::run(&fixture.database.url, "migrate --adopt").await.unwrap_err();
        let suggested =
            refusal.lines().find_map(|line| line.trim().strip_prefix("outbox-publisher ")).expect(&refusal);
        let samples = fixture.run(suggested).await.unwrap();
        assert!(samples.contains("would bridge") && !samples.contains("parked"), "{suggested}: {samples}");

        let command = format!("bridge {}", shape.arguments.replace('\n', " "));
        fixture.run(&command).await.unwrap();
        shape.insert(&fixture, 4, false).await;
        // A second run must find nothing to copy. The `--done` argument specifies how to mark a row as sent, and the
        // bridge has applied it to both the old rows and the new row.
        fixture.run(&command).await.unwrap();

        let records = fixture.drain().await;
        let first = if command.contains("--done") { 2 } else { 4 };
        let expected = (first..=4).map(|number| match shape.is_jsonb {
            true => format!(r#"{{"n": {number}, "é": 1.10}}"#),
            false => payload(number),
        });
        let values: Vec<_> = records.iter().map(|record| String::from_utf8_lossy(&record.payload)).collect();
        assert_eq!(values, expected.collect::<Vec<_>>(), "{}", shape.table);
        for record in &records {
            let id = record.header("id").unwrap();
            assert_eq!(record.header("event-type"), Some("made"));
            assert_eq!(record.header("event-id") == Some(id), id.len() == 36);
            assert_eq!(record.header("tenant").is_some(), command.contains("context"));
        }
    }
}
