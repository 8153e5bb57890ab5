"""The constants and variables of the protocol. A symbol without a `result` is a relation.

A record is named by its LSN, a history by its epoch, and a membership by epoch, group and number.
"""

from .logic import Sort, Symbol

# The LSN allocation limit.
LAL = Symbol(result=Sort.LSN, name="LAL")
# The epoch has the first counter of an era. Any set of epochs may.
STARTS_ERA = Symbol(Sort.EPOCH, name="starts_era")


class Quorums:
    """Constants. The proof knows about them only what the axioms state."""

    # The formula of a new group.
    genesis = Symbol(result=Sort.FORMULA)
    contains = Symbol(Sort.QUORUM, Sort.SEGMENT)
    writes = Symbol(Sort.FORMULA, Sort.QUORUM)
    # The set is a write quorum of the formula's first term.
    writes_first = Symbol(Sort.FORMULA, Sort.QUORUM)
    reads = Symbol(Sort.FORMULA, Sort.QUORUM)
    # The formula has one term: no change is in progress.
    single = Symbol(Sort.FORMULA)
    # It has the shape with which a forced rebuild begins.
    forced = Symbol(Sort.FORMULA)
    # (new, old): every read quorum of `new` intersects every write quorum of `old`.
    follows = Symbol(Sort.FORMULA, Sort.FORMULA)


class Record:
    """Every record that any writer has allocated."""

    written = Symbol(Sort.LSN)
    epoch = Symbol(Sort.LSN, result=Sort.EPOCH)
    group = Symbol(Sort.LSN, result=Sort.GROUP)
    page = Symbol(Sort.LSN, result=Sort.PAGE)
    is_cpl = Symbol(Sort.LSN)
    prev_volume = Symbol(Sort.LSN, result=Sort.LSN)
    prev_group = Symbol(Sort.LSN, result=Sort.LSN)


class Segment:
    """The state of one disk. All but the VDL survives a crash.

    A lost disk takes no more steps, and its replacement is another segment.
    """

    promised = Symbol(Sort.GROUP, Sort.SEGMENT, result=Sort.EPOCH)
    history = Symbol(Sort.GROUP, Sort.SEGMENT, result=Sort.EPOCH)
    # The number of its membership, within the epoch of its history.
    number = Symbol(Sort.GROUP, Sort.SEGMENT, result=Sort.NUMBER)
    # Includes the records that garbage collection has discarded.
    log = Symbol(Sort.GROUP, Sort.SEGMENT, Sort.LSN)
    scl = Symbol(Sort.GROUP, Sort.SEGMENT, result=Sort.LSN)
    vdl = Symbol(Sort.GROUP, Sort.SEGMENT, result=Sort.LSN)
    base = Symbol(Sort.GROUP, Sort.SEGMENT, result=Sort.LSN)
    discarded = Symbol(Sort.GROUP, Sort.SEGMENT, Sort.LSN)
    damaged = Symbol(Sort.GROUP, Sort.SEGMENT)
    # The high-water mark of a damaged segment.
    mark_history = Symbol(Sort.GROUP, Sort.SEGMENT, result=Sort.EPOCH)
    mark_number = Symbol(Sort.GROUP, Sort.SEGMENT, result=Sort.NUMBER)
    mark_scl = Symbol(Sort.GROUP, Sort.SEGMENT, result=Sort.LSN)


class Acked:
    """The highest values that a segment has acknowledged to an epoch, or -1."""

    scl = Symbol(Sort.EPOCH, Sort.GROUP, Sort.SEGMENT, result=Sort.LSN)
    number = Symbol(Sort.EPOCH, Sort.GROUP, Sort.SEGMENT, result=Sort.NUMBER)


class Response:
    """A segment's state when it responded to the seal of an epoch."""

    sent = Symbol(Sort.EPOCH, Sort.GROUP, Sort.SEGMENT)
    history = Symbol(Sort.EPOCH, Sort.GROUP, Sort.SEGMENT, result=Sort.EPOCH)
    number = Symbol(Sort.EPOCH, Sort.GROUP, Sort.SEGMENT, result=Sort.NUMBER)
    # The message lists only the anchor and the records above the VDL: see `reported`.
    log = Symbol(Sort.EPOCH, Sort.GROUP, Sort.SEGMENT, Sort.LSN)
    scl = Symbol(Sort.EPOCH, Sort.GROUP, Sort.SEGMENT, result=Sort.LSN)
    vdl = Symbol(Sort.EPOCH, Sort.GROUP, Sort.SEGMENT, result=Sort.LSN)
    # The last record at or below the VDL, or zero.
    anchor = Symbol(Sort.EPOCH, Sort.GROUP, Sort.SEGMENT, result=Sort.LSN)


class Writer:
    """The writer of each epoch."""

    # The phases of its recovery. Each stays true once it is reached.
    sealed = Symbol(Sort.EPOCH)
    chosen = Symbol(Sort.EPOCH)
    opened = Symbol(Sort.EPOCH)
    voters = Symbol(Sort.EPOCH, Sort.GROUP, result=Sort.QUORUM)
    # Its truncation range is (after, through], so `after` is the recovery point.
    after = Symbol(Sort.EPOCH, result=Sort.LSN)
    through = Symbol(Sort.EPOCH, result=Sort.LSN)
    # (epoch, record's epoch, LSN): some range in its history annuls such a record.
    annuls = Symbol(Sort.EPOCH, Sort.EPOCH, Sort.LSN)
    # Its stored history may lack the ranges before that of this epoch.
    cut = Symbol(Sort.EPOCH, result=Sort.EPOCH)
    # Each group's last record at or below the recovery point.
    recovered = Symbol(Sort.EPOCH, Sort.GROUP, result=Sort.LSN)
    # The last record of the volume, and of each group.
    tail = Symbol(Sort.EPOCH, result=Sort.LSN)
    end = Symbol(Sort.EPOCH, Sort.GROUP, result=Sort.LSN)
    pgcl = Symbol(Sort.EPOCH, Sort.GROUP, result=Sort.LSN)
    # It has reported this VDL as durable.
    announced = Symbol(Sort.EPOCH, Sort.LSN)


class Membership:
    """The memberships that each epoch has proposed. Number zero is the one that it adopted."""

    latest = Symbol(Sort.EPOCH, Sort.GROUP, result=Sort.NUMBER)
    quorums = Symbol(Sort.EPOCH, Sort.GROUP, Sort.NUMBER, result=Sort.FORMULA)
    # The formula from which it was proposed. A settled membership repeats its own.
    before = Symbol(Sort.EPOCH, Sort.GROUP, Sort.NUMBER, result=Sort.FORMULA)
    # The SCL that must be reached before a change finishes.
    target = Symbol(Sort.EPOCH, Sort.GROUP, result=Sort.LSN)
    # The membership that the recovery found.
    found_epoch = Symbol(Sort.EPOCH, Sort.GROUP, result=Sort.EPOCH)
    found_number = Symbol(Sort.EPOCH, Sort.GROUP, result=Sort.NUMBER)
    # The last forced rebuild from which its memberships descend, or epoch 1.
    rebuild = Symbol(Sort.EPOCH, Sort.GROUP, result=Sort.EPOCH)


class Ghost:
    """Bookkeeping for the proof. No guard or other variable depends on it."""

    # The record is in the epoch's ideal log.
    live = Symbol(Sort.EPOCH, Sort.LSN)
    # (epoch, parent): the recovery of `epoch` found the history of `parent`.
    parent = Symbol(Sort.EPOCH, Sort.EPOCH)
    vcl = Symbol(Sort.EPOCH, result=Sort.LSN)
    # The VDL under which the record was allocated.
    allocation_vdl = Symbol(Sort.LSN, result=Sort.LSN)
    # The record was written after the epoch had its read quorums.
    late = Symbol(Sort.EPOCH, Sort.LSN)
    # The epoch that announced the VDL of a segment, and that of a response.
    announcer = Symbol(Sort.GROUP, Sort.SEGMENT, result=Sort.EPOCH)
    response_announcer = Symbol(Sort.EPOCH, Sort.GROUP, Sort.SEGMENT, result=Sort.EPOCH)
