//! Which of a connector's options Brew accepts, in connector mode and for a bridge.

use crate::captured::Captured;

const DRY_RUNS: [&str; 2] = ["--dry-run", "bridge --dry-run"];

const COLUMNS: &str = r"alter table outbox add blob bytea default '\x00fe', add at timestamp default now()";

const PREDICATE: &str = "
    topic.prefix=shop
    predicates=selected
    predicates.selected.type=org.apache.kafka.connect.transforms.predicates.TopicNameMatches
    predicates.selected.pattern=shop.public.outbox
    @predicate=selected";

#[tokio::test]
async fn options_that_give_equal_records_are_accepted() {
    let fixture = Captured::new(COLUMNS).await;
    fixture.insert(1, &["a"]).await;
    fixture.configure(&format!(
        r"{PREDICATE}
          //=a comment
          after.state.only=false
          time.precision.mode=connect
          provide.transaction.metadata=true
          producer.override.request.timeout.ms=20000
          binary.handling.mode=BASE64
          column.exclude.list=
          schema.include.list=^public$,^other$
          table.include.list=^\\Qpublic.out\\Ebox{{1\\,2}}$
          @table.field.event.payload=blob"
    ));

    let output = fixture.command("bridge --dry-run").await.unwrap();
    assert!(output.contains("AP4=") && output.contains("`provide.transaction.metadata`"), "{output}");
    assert_eq!(fixture.published().await, "a=AP4=");
}

#[tokio::test]
async fn options_that_would_give_other_records_are_refused_by_name() {
    let fixture = Captured::new(COLUMNS).await;
    let negated = format!("{PREDICATE}\n@negate=true");
    for (options, named) in [
        ("time.precision.mode=connect\n@table.field.event.key=at", "`time.precision.mode`"),
        ("binary.handling.mode=hex\n@table.field.event.key=blob", "`binary.handling.mode`"),
        (negated.as_str(), "`predicates.selected.pattern`"),
    ] {
        fixture.configure(options);
        for command in DRY_RUNS {
            let output = fixture.command(command).await.unwrap_err();
            assert!(output.contains(named), "{command} with {options}: {output}");
        }
    }
}

#[tokio::test]
async fn objections_prevent_a_takeover_but_do_not_stop_a_deployment() {
    const OPTIONS: &str = r"slot.stream.params=origin=none
        database.initial.statements=delete from outbox
        snapshot.mode=initial_only
        table.blacklist=public.outbox
        key.converter=com.example.StringConverter
        schema.exclude.list=^public$|^other$
        table.exclude.list=public.outbox\\b";
    let options = format!("database.server.name=shop\n{OPTIONS}");
    let fixture = Captured::new("").await;
    fixture.configure(&options);
    for output in [
        fixture.command("--dry-run").await.unwrap_err(),
        fixture.command("--exit-when-drained").await.unwrap_err(),
        fixture.command("bridge --dry-run").await.unwrap(),
    ] {
        for (name, _) in OPTIONS.lines().filter_map(|line| line.trim().split_once('=')) {
            assert!(output.contains(&format!("`{name}`")), "{name}: {output}");
        }
        assert!(output.contains("its replacement is `table.exclude.list`"), "{output}");
    }

    fixture.configure("");
    fixture.command("--exit-when-drained").await.unwrap();

    fixture.configure(&options);
    fixture.insert(1, &["a"]).await;
    assert_eq!(fixture.published().await, "a=1");
}

#[tokio::test]
async fn span_context_column_continues_the_trace() {
    const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let fixture = Captured::new(&format!(
        r"alter table outbox add tracingspancontext varchar(256)
              default E'#Thu Jan 02 03:04:05 UTC 2020\r\ntraceparent={PARENT}\r\ntracestate=shop\\=1\r\n'"
    ))
    .await;
    fixture.insert(1, &["a"]).await;

    for command in DRY_RUNS {
        let output = fixture.command(command).await.unwrap();
        assert!(output.contains(&format!("\"{PARENT}\"")) && output.contains("\"shop=1\""), "{output}");
    }

    assert_eq!(fixture.published().await, "a=1");
    assert_eq!(fixture.records().await[0].header("traceparent"), Some(PARENT));
}
