//! Generates rows with nested nulls, arrays, numbers and Unicode. `BREW_FAULT_SEED` selects other rows.

use fastrand::Rng;
use serde_json::Value as Json;

use crate::{bridged::Bridged, cases::Case};

const GENERATED_ROWS: usize = 200;
/// The name of an array whose objects have different fields. Debezium orders those fields by hash.
pub(crate) const UNEVEN: &str = "uneven";

/// Payloads that `jsonb` cannot hold.
const ODD_TEXTS: [&str; 5] =
    [r#"{"a": "\u0000"}"#, r#"{"a": "#, r#"{"a": 1} more"#, r#" {"a": 1}"#, r#"{"a": 1, "b": 2, "a": 3}"#];

pub(crate) fn seeded_rng() -> Rng {
    Rng::with_seed(std::env::var("BREW_FAULT_SEED").map_or(1, |seed| seed.parse().unwrap()))
}

/// Returns the number of rows written.
pub(crate) async fn write(fixture: &Bridged, case: &Case, prefix: &str, rng: &mut Rng) -> usize {
    let mut payloads: Vec<String> = (0..GENERATED_ROWS).map(|_| document(rng)).collect();
    payloads.extend(ODD_TEXTS.into_iter().filter(|_| case.payload_type == "text").map(str::to_owned));
    let keys: Vec<_> = payloads.iter().map(|_| (rng.u8(..10) > 0).then(|| text(rng))).collect();
    let payload = match case.payload_type {
        "bytea" => "convert_to(payload, 'UTF8')".to_owned(),
        other => format!("payload::{other}"),
    };
    let insert = format!(
        r#"insert into t_{} (id, aggregatetype, aggregateid, type, payload, "Seq", zoned)
           select gen_random_uuid(), 'Order', key, '{prefix}.made-1', {payload}, 1000 + n, null
             from unnest($1::text[], $2::text[]) with ordinality as rows (key, payload, n)"#,
        case.name
    );
    fixture.database.client().await.execute(&insert, &[&keys, &payloads]).await.unwrap() as usize
}

fn document(rng: &mut Rng) -> String {
    if rng.u8(..5) > 0 {
        return object(rng, 3);
    }
    let items = [
        r#"{"coupon": "X"}"#,
        r#"{"coupon": null}"#,
        r#"{"count": 1, "coupon": "Y"}"#,
        r#"{"count": 2}"#,
        "{}",
        "null",
    ];
    let chosen: Vec<_> = (0..rng.usize(1..4)).map(|_| rng.choice(items).unwrap()).collect();
    format!(r#"{{"{UNEVEN}": [{}]}}"#, chosen.join(", "))
}

fn object(rng: &mut Rng, depth: u8) -> String {
    let members: Vec<_> = (0..rng.usize(..4))
        .map(|_| format!("{}: {}", Json::from(text(rng) + "k"), value(rng, depth)))
        .collect();
    format!("{{{}}}", members.join(", "))
}

fn value(rng: &mut Rng, depth: u8) -> String {
    match rng.u8(..if depth == 0 { 1 } else { 4 }) {
        0 | 1 => scalar(rng),
        2 => object(rng, depth - 1),
        _ => {
            let item = value(rng, depth - 1);
            let items: Vec<_> = (0..rng.usize(..4))
                .map(|_| if rng.u8(..4) > 0 { item.clone() } else { scalar(rng) })
                .collect();
            format!("[{}]", items.join(", "))
        }
    }
}

fn scalar(rng: &mut Rng) -> String {
    match rng.u8(..8) {
        0 | 1 => "null".to_owned(),
        2 => rng.bool().to_string(),
        3 => (rng.i64(..) >> rng.u8(..64)).to_string(),
        4 => format!("{}.{}e{}", rng.i8(..), rng.u32(..), rng.i8(-9..9)),
        5 => rng
            .choice(["-0", "1.0", "1.50", "0.001", "1e7", "0.1234567890123456789", "9223372036854775808"])
            .unwrap()
            .to_owned(),
        _ => Json::from(text(rng)).to_string(),
    }
}

fn text(rng: &mut Rng) -> String {
    let characters: Vec<char> = "ab1 \"\\/\n\t\u{8}\u{c}\u{1f}\u{7f}é☕\u{2028}😀".chars().collect();
    (0..rng.usize(..4)).map(|_| rng.choice(&characters).unwrap()).collect()
}

/// Parsing has sorted the members of objects. This also sorts the fields of a schema.
pub(crate) fn with_sorted_fields(mut json: Json) -> Json {
    if let Some(Json::Array(fields)) = json.get_mut("fields") {
        fields.sort_by_key(|field| field["field"].to_string());
    }
    match json {
        Json::Array(items) => items.into_iter().map(with_sorted_fields).collect(),
        Json::Object(members) => {
            members.into_iter().map(|(name, member)| (name, with_sorted_fields(member))).collect()
        }
        scalar => scalar,
    }
}
