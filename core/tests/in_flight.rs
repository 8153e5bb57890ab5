//! A segment must account for in-flight writes as well as durable ones. These are regression tests
//! for bugs that crashed a segment or let its state grow without bound.
#![allow(clippy::unwrap_used, clippy::wildcard_enum_match_arm)]

use quorate_core::consistency::{GarbageFloor, Vdl};
use quorate_core::effect::{SegmentEffect, SegmentInput};
use quorate_core::epoch::VolumeEpoch;
use quorate_core::geometry::{Limits, VolumeGeometry};
use quorate_core::id::{InstanceId, PageId, PgId, Position, WriteId};
use quorate_core::image::SegmentImage;
use quorate_core::lsn::Lsn;
use quorate_core::membership::Membership;
use quorate_core::message::{Append, Install, Peer, Pulled, Seal, ToSegment};
use quorate_core::quorum::QuorumSet;
use quorate_core::record::{Payload, Record};
use quorate_core::refusal::Refusal;
use quorate_core::segment::Segment;
use quorate_core::truncation::{History, TruncationRange};
use serde::Deserialize;
use serde::de::value::{Error, U64Deserializer};

const E: VolumeEpoch = VolumeEpoch::new(1, InstanceId::new(1));
const G: PgId = PgId::new(0);

fn limits() -> Limits {
    Limits {
        allocation_max: 4,
        batch_records_max: 1,
        log_records_max: 1,
        history_ranges_max: 4,
        pending_writes_max: 2,
    }
}

fn history() -> History {
    History::new().with(TruncationRange::new(E, Lsn::ZERO, Lsn::new(4)).unwrap())
}

fn membership() -> Membership {
    Membership::genesis(QuorumSet::AURORA).adopted_by(E)
}

/// A segment that has installed epoch E: LSNs from 5 on may be written.
fn segment(limits: Limits) -> Segment {
    let geometry = VolumeGeometry::new(1, QuorumSet::AURORA, limits).unwrap();
    let mut segment = Segment::recover(SegmentImage::create(G, geometry).unwrap());
    let (history, membership) = (history(), membership());
    let install = Install { group: G, history, end: Lsn::ZERO, tip: None, membership };
    give(&mut segment, ToSegment::Install(install));
    segment.step(SegmentInput::Durable(WriteId::new(0)), &mut Vec::new());
    segment
}

fn give(segment: &mut Segment, message: ToSegment) -> Vec<SegmentEffect> {
    let from = match &message {
        ToSegment::Pulled(_) => Peer::Segment(Position::new(1).unwrap()),
        _ => Peer::Writer(E),
    };
    let mut effects = Vec::new();
    segment.step(SegmentInput::Receive { from, message }, &mut effects);
    effects
}

fn record(lsn: u64, page: u64) -> Record {
    Record {
        lsn: Lsn::new(lsn),
        epoch: E,
        prev_volume: Lsn::new(if lsn == 5 { 0 } else { lsn - 1 }),
        prev_group: Lsn::new(if lsn == 5 { 0 } else { lsn - 1 }),
        group: G,
        page: PageId::new(page),
        cpl: true,
        payload: Payload::default(),
    }
}

fn append(record: Record) -> ToSegment {
    ToSegment::Append(Append {
        epoch: E,
        group: G,
        vdl: Vdl::ZERO,
        floor: GarbageFloor::ZERO,
        records: vec![record],
    })
}

fn pulled(record: Record) -> ToSegment {
    let records = vec![record];
    let (history, membership) = (history(), membership());
    let (end, vdl) = (Lsn::ZERO, Vdl::ZERO);
    let (base, after) = (Lsn::ZERO, Lsn::ZERO);
    let pulled =
        Pulled { group: G, history, end, tip: None, membership, vdl, base, after, records };
    ToSegment::Pulled(pulled)
}

fn sync(segment: &mut Segment) {
    segment.step(SegmentInput::Durable(WriteId::new(0)), &mut Vec::new());
    segment.step(SegmentInput::Durable(WriteId::new(1)), &mut Vec::new());
}

/// Two in-flight appends that each fit must not overfill the log together.
#[test]
fn two_appends_in_flight_do_not_overfill_the_log() {
    let mut segment = segment(limits());
    give(&mut segment, append(record(5, 0)));
    give(&mut segment, append(record(6, 0)));
    sync(&mut segment);
    assert_eq!(segment.durable().records().len(), 1);
}

/// The same by gossip.
#[test]
fn gossip_in_flight_does_not_overfill_the_log() {
    let mut segment = segment(limits());
    give(&mut segment, append(record(5, 0)));
    give(&mut segment, pulled(record(6, 0)));
    sync(&mut segment);
    assert_eq!(segment.durable().records().len(), 1);
}

/// A gossiped record must be checked for conflicts with in-flight records too.
#[test]
fn gossip_that_contradicts_an_in_flight_record_is_a_conflict() {
    let mut segment = segment(Limits { log_records_max: 9, ..limits() });
    give(&mut segment, append(record(5, 0)));
    let effects = give(&mut segment, pulled(record(5, 1)));
    println!("{effects:?}");
    sync(&mut segment);
    assert_eq!(segment.durable().records().to_vec(), [record(5, 0)]);
}

/// Seals with ever higher epochs must not queue writes without bound.
#[test]
fn seals_in_flight_are_bounded() {
    let mut segment = segment(limits());
    for counter in 2..100 {
        let epoch = VolumeEpoch::new(counter, InstanceId::new(1));
        give(&mut segment, ToSegment::Seal(Seal { epoch, group: G, at: None }));
    }
    // Twice the limit for appends, so that appends cannot block a recovery.
    assert!(segment.pending().len() <= 4, "{} writes under way", segment.pending().len());
}

/// A record inserted below the SCL would break the chain.
#[test]
fn new_record_below_the_scl_is_refused() {
    let mut segment = segment(Limits { log_records_max: 9, ..limits() });
    give(&mut segment, append(record(5, 0)));
    sync(&mut segment);
    give(
        &mut segment,
        append(Record { prev_volume: Lsn::new(6), prev_group: Lsn::new(5), ..record(7, 0) }),
    );
    sync(&mut segment);
    assert_eq!(segment.durable().scl().lsn(), Lsn::new(7));
    println!("{:?}", give(&mut segment, append(record(6, 0))));
    sync(&mut segment);
    assert_eq!(segment.durable().records().len(), 2);
}

/// A refused part of a peer's base must not count as received. Otherwise the last part raises the
/// SCL past missing pages, and the segment serves stale versions (pitfall 39).
#[test]
fn refused_part_of_a_base_does_not_count_as_received() {
    let part = |after: u64, lsn: u64| {
        let ToSegment::Pulled(pulled) = pulled(record(lsn, lsn)) else { unreachable!() };
        let vdl = Vdl::deserialize(U64Deserializer::<Error>::new(7)).unwrap();
        ToSegment::Pulled(Pulled { vdl, base: Lsn::new(7), after: Lsn::new(after), ..pulled })
    };
    let busy = Limits { log_records_max: 9, pending_writes_max: 1, ..limits() };
    for (limits, refusal) in [(busy, Refusal::Overloaded), (limits(), Refusal::Full)] {
        let mut segment = segment(limits);
        give(&mut segment, append(record(7, 7)));
        let before = segment.clone();
        assert_eq!(give(&mut segment, part(0, 6)), [SegmentEffect::Unusable(refusal)]);
        let is_unchanged = segment == before;
        sync(&mut segment);
        give(&mut segment, part(6, 7));
        sync(&mut segment);
        assert_eq!(segment.durable().scl().lsn(), Lsn::ZERO, "page 6 is missing");
        assert!(is_unchanged);
    }
}

/// A history may contain a backtrack that is older than the segment's own history, and yet new to
/// it. The backtrack revokes the VDL, so it must not be accepted with a base above its target: the
/// write would be durable, and no restart could replay it.
#[test]
fn an_older_backtrack_below_the_base_is_refused_before_it_is_written() {
    let later = VolumeEpoch::new(2, InstanceId::new(1));
    let back = TruncationRange::backtrack(E, Lsn::new(2), Lsn::new(3), Lsn::new(8)).unwrap();
    let recovery = TruncationRange::new(later, Lsn::new(8), Lsn::new(12)).unwrap();
    let history = History::new().with(back).with(recovery);
    let membership = membership().adopted_by(later);
    let base = Lsn::new(7);
    let vdl = Vdl::deserialize(U64Deserializer::<Error>::new(7)).unwrap();
    let ToSegment::Pulled(plain) = pulled(record(7, 7)) else { unreachable!() };
    let with_base = Pulled { vdl, base, ..plain };
    let backtracked = Pulled { history, membership, records: Vec::new(), ..with_base.clone() };

    let mut segment = segment(limits());
    let effects = give(&mut segment, ToSegment::Pulled(backtracked.clone()));
    assert_eq!(effects, [SegmentEffect::Unusable(Refusal::Malformed)]);

    give(&mut segment, ToSegment::Pulled(with_base));
    sync(&mut segment);
    let effects = give(&mut segment, ToSegment::Pulled(Pulled { base: Lsn::ZERO, ..backtracked }));
    assert_eq!(effects, [SegmentEffect::Unusable(Refusal::Collected { base })]);
}
