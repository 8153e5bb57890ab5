//! PostgreSQL on a volume. These tests are skipped without PostgreSQL or FUSE.

mod administration;
mod apply;
mod backup;
mod benchmark;
mod clones;
mod configuration;
mod direct;
mod fresh_reads;
mod handoff;
mod health;
mod import;
mod lifecycle;
mod major_upgrade;
mod mirror;
mod outages;
mod own_mount;
mod pause;
mod privacy;
mod regions;
mod remote_clients;
mod replicas;
mod safety;
mod scale;
mod scaling;
mod statements;
mod upgrade;
