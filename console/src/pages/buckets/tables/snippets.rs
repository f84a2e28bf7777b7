//! How Iceberg clients read a table or view. The snippets take the key from the environment.

use cairn_tables::{Identifier, Kind};
use maud::{Markup, html};
use serde_json::Value;

use crate::context::Context;
use crate::ui;

const SPARK_PACKAGES: &str =
    "org.apache.iceberg:iceberg-spark-runtime-4.1_2.13:1.12.0,org.apache.iceberg:iceberg-aws-bundle:1.12.0";

pub fn card(cx: &Context<'_>, bucket: &str, kind: Kind, id: &Identifier) -> Markup {
    let uri = cx.s3_endpoint().map_or_else(|| "S3_ENDPOINT".to_owned(), |endpoint| endpoint.origin()) + "/_iceberg";
    let mut snippets = Vec::new();
    // Of these clients, only Spark runs the query of a view.
    if kind == Kind::Table {
        snippets.extend([("pyiceberg", pyiceberg(&uri, bucket, id)), ("DuckDB shell", duckdb(&uri, bucket, id))]);
    }
    snippets.push(("Spark", spark(&uri, bucket, id)));
    let body = html! {
        p { "Set " code { "AWS_ACCESS_KEY_ID" } " and " code { "AWS_SECRET_ACCESS_KEY" } " to one of your keys first." }
        div.snippets {
            @for (index, (client, snippet)) in snippets.iter().enumerate() {
                details open[index == 0] { summary { (client) } (ui::copyable(&format!("For {client}"), source(snippet))) }
            }
        }
    };
    ui::card("Connect", html! {}, body)
}

/// Like [`ui::text`], but line breaks and tabs stay as they are.
pub fn source(text: &str) -> Markup {
    let layout = ['\n', '\r', '\t'];
    html! {
        @for piece in text.split_inclusive(layout) {
            @let content = piece.trim_end_matches(layout);
            (ui::text(content)) (piece[content.len()..])
        }
    }
}

fn parts(id: &Identifier) -> impl Iterator<Item = &str> {
    id.namespace().levels().iter().map(String::as_str).chain([id.name()])
}

fn sql_identifier(name: &str, delimiter: &str) -> String {
    format!("{delimiter}{}{delimiter}", name.replace(delimiter, &delimiter.repeat(2)))
}

fn pyiceberg(uri: &str, bucket: &str, id: &Identifier) -> String {
    let name = Vec::from_iter(parts(id).map(|part| Value::from(part).to_string())).join(", ");
    format!(
        r#"import os
from pyiceberg.catalog import load_catalog

credential = os.environ["AWS_ACCESS_KEY_ID"] + ":" + os.environ["AWS_SECRET_ACCESS_KEY"]
catalog = load_catalog("cairn", uri="{uri}", warehouse="{bucket}", credential=credential)
print(catalog.load_table(({name})).scan(limit=10).to_arrow())"#
    )
}

/// The snippet for the DuckDB shell, because only the shell has `getenv`. It disables `REMOVE_FILES_ON_DELETE`, or DuckDB would
/// delete the files of a commit whose outcome is unknown.
fn duckdb(uri: &str, bucket: &str, id: &Identifier) -> String {
    let schema = sql_identifier(&id.namespace().levels().join("."), "\"");
    let table = sql_identifier(id.name(), "\"");
    format!(
        "ATTACH '{bucket}' AS cairn (TYPE iceberg, ENDPOINT '{uri}', REMOVE_FILES_ON_DELETE false,
    CLIENT_ID getenv('AWS_ACCESS_KEY_ID'), CLIENT_SECRET getenv('AWS_SECRET_ACCESS_KEY'));
SELECT * FROM cairn.{schema}.{table} LIMIT 10;"
    )
}

/// The snippet uses PySpark, because the arguments of `spark-sql` would show the secret key to other users of the machine.
fn spark(uri: &str, bucket: &str, id: &Identifier) -> String {
    let name = Vec::from_iter(parts(id).map(|part| sql_identifier(part, "`"))).join(".");
    let name = Value::from(format!("cairn.{name}"));
    format!(
        r#"import os
from pyspark.sql import SparkSession

spark = SparkSession.builder.config(map={{
    "spark.jars.packages": "{SPARK_PACKAGES}",
    "spark.sql.extensions": "org.apache.iceberg.spark.extensions.IcebergSparkSessionExtensions",
    "spark.sql.catalog.cairn": "org.apache.iceberg.spark.SparkCatalog",
    "spark.sql.catalog.cairn.type": "rest",
    "spark.sql.catalog.cairn.uri": "{uri}",
    "spark.sql.catalog.cairn.warehouse": "{bucket}",
    "spark.sql.catalog.cairn.credential": os.environ["AWS_ACCESS_KEY_ID"] + ":" + os.environ["AWS_SECRET_ACCESS_KEY"],
}}).getOrCreate()
spark.table({name}).show(10)"#
    )
}
