//! The definitions of the workloads for which Quorate was not tuned.
//!
//! Each is sized so that its timed step takes a stock server a few seconds at scale 100.

/// One row of the result. Each turn runs its steps in a new database.
pub(super) struct Task {
    /// The name of its workload. The tasks of a workload are adjacent.
    pub(super) workload: &'static str,
    pub(super) part: Option<&'static str>,
    /// The extension without which it is skipped.
    pub(super) extension: Option<&'static str>,
    /// The value of `{rows}` at scale 1.
    pub(super) rows_per_scale: u64,
    /// The steps before the checkpoint that precedes the timed one.
    pub(super) setup: &'static [Step],
    pub(super) timed: Step,
}

/// What a client does. Its text may contain `{rows}`, `{database}` and a scratch `{file}`.
#[derive(Clone, Copy)]
pub(super) enum Step {
    Sql(&'static str),
    /// A client program of PostgreSQL, and its space-separated arguments.
    Program(&'static str, &'static str),
    /// A turn of a `pgbench` script, with `read_percent` in its variable `reads`.
    Script {
        text: &'static str,
        read_percent: u8,
    },
}

pub(super) const TASKS: &[Task] = &[
    Task { part: Some("write"), ..task("toast", 200, &[WIDE_TABLE], WIDE_ROWS) },
    Task { part: Some("read"), ..task("toast", 200, &[WIDE_TABLE, WIDE_ROWS], WIDE_SCAN) },
    task("jsonb", 2_000, &[DOCUMENT_TABLE], DOCUMENTS),
    Task { extension: Some("vector"), ..task("hnsw", 100, &[VECTORS], HNSW_INDEX) },
    task("tables", 10, &[], SMALL_TABLES),
    task("vacuum", 30_000, &[ORDERS, INDEXES, DEAD_ROWS], Step::Sql("vacuum orders")),
    task("dump", 10_000, &[ORDERS, COPIES], DUMP),
    task("restore", 5_000, &[ORDERS, COPIES, DUMP, DROP_TABLES], RESTORE),
    task("sort", 30_000, &[ORDERS, ANALYZE], SORT),
    transactions("read-heavy", 95),
    transactions("mixed", 50),
    transactions("write-only", 0),
];

const fn task(
    workload: &'static str,
    rows_per_scale: u64,
    setup: &'static [Step],
    timed: Step,
) -> Task {
    Task { workload, part: None, extension: None, rows_per_scale, setup, timed }
}

const fn transactions(workload: &'static str, read_percent: u8) -> Task {
    let script = Step::Script { text: ORDER_SCRIPT, read_percent };
    task(workload, 20_000, &[ORDERS, INDEXES, ANALYZE], script)
}

const WIDE_TABLE: Step = Step::Sql("create table wide (id int primary key, body text)");

/// Values of 16 kB that PostgreSQL cannot compress, so that it stores them out of line.
const WIDE_ROWS: Step = Step::Sql(
    "with pool as materialized \
         (select string_agg(md5(n::text), '')::bytea as bytes from generate_series(1, 32768) n) \
     insert into wide \
     select n, encode(substr(bytes, 1 + (n * 7919::bigint % 1000000)::int, 16000), 'escape') \
     from pool, generate_series(1, {rows}) n",
);

const WIDE_SCAN: Step = Step::Sql("select count(distinct md5(body)) from wide");

const DOCUMENT_TABLE: Step = Step::Sql(
    "create table documents (id int primary key, body jsonb); \
     create index on documents using gin (body)",
);

const DOCUMENTS: Step = Step::Sql(
    "insert into documents \
     select n, jsonb_build_object('user', md5(n::text), 'kind', n % 20, \
         'tags', jsonb_build_array('a' || n % 101, 'b' || n % 1009), \
         'place', jsonb_build_object('city', 'c' || n % 5003, 'floor', n % 30)) \
     from generate_series(1, {rows}) n",
);

const VECTORS: Step = Step::Sql(
    "create table items as \
     select n as id, \
         array(select hashint4(n * 128 + axis) / 2e9 from generate_series(1, 128) axis) \
         ::vector(128) as embedding \
     from generate_series(1, {rows}) n",
);

const HNSW_INDEX: Step = Step::Sql("create index on items using hnsw (embedding vector_l2_ops)");

const SMALL_TABLES: Step = Step::Sql(
    "do $$ begin for number in 1..{rows} loop \
         execute format('create table small_%s (id int primary key, name text)', number); \
         execute format('insert into small_%s select n, md5(n::text) \
             from generate_series(1, 100) n', number); \
         commit; \
     end loop; end $$",
);

/// Ten orders per customer, scattered over the table. Autovacuum would race with the timed steps.
const ORDERS: Step = Step::Sql(
    "create table orders with (autovacuum_enabled = off) as \
     select n as id, (hashint8(n) & 2147483647) % ({rows} / 10) as customer, \
         hashint8(-n) & 1048575 as amount, \
         timestamptz '2025-01-01' + n * interval '1 second' as changed, md5(n::text) as note \
     from generate_series(1, {rows}::bigint) n",
);

const INDEXES: Step = Step::Sql(
    "alter table orders add primary key (id); create index on orders (customer); \
     create index on orders (amount); create index on orders (changed)",
);

const ANALYZE: Step = Step::Sql("vacuum analyze orders");

const DEAD_ROWS: Step = Step::Sql("delete from orders where id % 3 = 0");

/// Four tables with two indexes each, so that every job of a restore has work.
const COPIES: Step = Step::Sql(
    "do $$ begin for number in 1..4 loop \
         execute format('create table orders_%s as table orders', number); \
         execute format('alter table orders_%s add primary key (id)', number); \
         execute format('create index on orders_%s (customer)', number); \
     end loop; drop table orders; end $$",
);

const DROP_TABLES: Step = Step::Sql("drop table orders_1, orders_2, orders_3, orders_4");

/// Compression would measure only the client.
const DUMP: Step = Step::Program("pg_dump", "--format=custom --compress=0 --file={file}");

const RESTORE: Step = Step::Program("pg_restore", "--jobs=4 --dbname={database} {file}");

/// It exceeds `work_mem`, and so writes temporary files.
const SORT: Step = Step::Sql("select * from orders order by note offset {rows} - 1");

/// A read uses the primary key and a secondary index. A write updates indexed columns of one row,
/// and inserts another.
const ORDER_SCRIPT: &str = r"
\set id random(1, {rows})
\set customer random(0, {rows} / 10 - 1)
\set amount random(0, 1048575)
\if random(1, 100) <= :reads
select * from orders where id = :id;
select count(*), sum(amount) from orders where customer = :customer;
\else
\set new random({rows} + 1, 1000000000000000)
begin;
update orders set amount = :amount, changed = now() where id = :id;
insert into orders values (:new, :customer, :amount, now(), md5(now()::text))
    on conflict do nothing;
commit;
\endif
";
