-- The database of the differential test. Each role's password is its name.
create role staff;
create role app login password 'app' connection limit 50;
create role clerk login password 'clerk' in role staff;
create role banned login password 'banned';
create role certified login password 'certified';
create role expired login password 'expired' valid until '2001-01-01';
create role master login replication password 'master'
    in role app, pg_read_all_settings, pg_signal_backend;
set password_encryption = md5;
create role legacy login password 'legacy';
create role retired login password 'retired';
alter role app set lock_timeout = '9s';

alter database postgres owner to app;
create database "it's $odd" owner app encoding 'LATIN1' locale 'C' template template0
    connection limit 70;
alter database "it's $odd" set datestyle = 'german';
alter role clerk in database postgres set work_mem = '3MB';

create extension amcheck schema public;
create extension citext schema public;
create extension postgres_fdw schema public;
create server itself foreign data wrapper postgres_fdw options (host 'localhost', port '6001');
set role app;
create schema app;
create type mood as enum ('sad', 'ok');
create table orders (
    id int generated always as identity primary key,
    name citext unique,
    feeling mood,
    body text,
    amount float8,
    doubled float8 generated always as (amount * 2) stored
);
insert into orders (name, feeling, body, amount)
    select 'näme ' || n, 'ok', (select string_agg(md5(m::text), '') from generate_series(n, 200) m),
        n / 7.0
    from generate_series(1, 200) n;
create table audit (id int);
alter table audit replica identity full;
create function record() returns trigger language plpgsql
    as 'begin insert into app.audit values (new.id); return new; end';
create trigger record after insert on orders for each row execute function record();
create table events (day date primary key) partition by range (day);
create table "old; events" partition of events default;
insert into events values ('2020-02-03');
create table documents (words tsvector primary key);
insert into documents values (to_tsvector('running shoes'));
alter table documents enable row level security;
create policy nothing on documents to staff using (false);
grant select on documents to staff;
create materialized view days as select count(*) from events;
create sequence unused;
select setval('unused', 77, false);
create table inbound (id serial primary key);
create table outbound (id serial primary key, filler text);
create publication outbound for table outbound;

\connect "it's $odd"
set client_encoding = 'UTF8';
create extension amcheck;
set role app;
create table words (word text primary key, day date);
insert into words values ('grüße', '2020-02-03'), ('B', null), ('a', null);
