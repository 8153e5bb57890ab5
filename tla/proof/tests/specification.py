"""A transcription of Volume.tla. Each step lists the proved actions that it consists of."""

from collections.abc import Iterable, Iterator
from itertools import permutations, product
from typing import Literal, NamedTuple, TypeVar

from volume_proof import actions
from volume_proof.finite import Value
from volume_proof.instance import Bounds
from volume_proof.transition import Action

Item = TypeVar("Item")
Call = tuple[Action, *tuple[Value, ...]]
NOTHING = -1


class Record(NamedTuple):
    lsn: int
    epoch: int
    prev_volume: int
    prev_group: int
    group: int
    is_cpl: bool


class Range(NamedTuple):
    epoch: int
    after: int
    through: int


History = tuple[Range, ...]


class Segment(NamedTuple):
    group: int
    position: int
    promised: int
    history: History
    log: frozenset[Record] = frozenset()
    vdl: int = 0


class Response(NamedTuple):
    group: int
    position: int
    scl: int
    vdl: int
    history: History
    records: frozenset[Record]


class Writer(NamedTuple):
    phase: Literal["idle", "sealing", "installing", "open", "fenced"] = "idle"
    responses: frozenset[Response] = frozenset()
    history: History = ()
    ends: tuple[int, ...] = ()
    acked: tuple[int, ...] = ()  # Indexed like `Volume.segments`.
    announced: int = NOTHING


class Append(NamedTuple):
    to: int  # An index into `Volume.segments`.
    vdl: int
    record: Record


class Step(NamedTuple):
    label: str
    after: "Volume"
    calls: list[Call]


def replaced(items: tuple[Item, ...], index: int, item: Item) -> tuple[Item, ...]:
    return (*items[:index], item, *items[index + 1 :])


def last_lsn(records: Iterable[Record], at_least: int = 0) -> int:
    return max([at_least, *(record.lsn for record in records)])


def follow(links: list[tuple[int, int]], start: int) -> int:
    following = [lsn for previous, lsn in links if previous == start]
    return follow(links, min(following)) if following else start


def scl_of(log: Iterable[Record]) -> int:
    return follow([(record.prev_group, record.lsn) for record in log], 0)


def in_group(group: int, records: Iterable[Record]) -> list[Record]:
    return [record for record in records if record.group == group]


def up_to(lsn: int, records: Iterable[Record]) -> list[Record]:
    return [record for record in records if record.lsn <= lsn]


def retained(history: History, records: Iterable[Record]) -> frozenset[Record]:
    return frozenset(
        record
        for record in records
        if not any(
            record.epoch < epoch and after < record.lsn <= through
            for epoch, after, through in history
        )
    )


def choose(bounds: Bounds, epoch: int, responses: frozenset[Response]) -> tuple[Writer, list[Call]]:
    """Decides if each group has a read quorum. Otherwise the writer keeps sealing."""
    voters = {
        group: frozenset(response.position for response in responses if response.group == group)
        for group in bounds.groups
    }
    if min(map(len, voters.values())) < bounds.read_quorum:
        return Writer("sealing", responses), []
    history = max((response.history for response in responses), key=lambda ranges: ranges[-1])
    parent = history[-1]
    vdl = max(response.vdl for response in responses)
    found = retained(history, (record for response in responses for record in response.records))
    within_scl = found.intersection(
        record for response in responses for record in up_to(response.scl, response.records)
    )
    complete = [
        record for record in found if record.lsn <= last_lsn(in_group(record.group, within_scl))
    ]
    vcl = follow([(record.prev_volume, record.lsn) for record in complete], vdl)
    point = last_lsn((record for record in up_to(vcl, complete) if record.is_cpl), vdl)
    ends = {group: last_lsn(in_group(group, up_to(point, found))) for group in bounds.groups}
    writer = Writer(
        "installing",
        history=(*history, Range(epoch, point, max(point, parent.through) + bounds.lal)),
        ends=tuple(ends.values()),
        acked=(NOTHING,) * bounds.segments * len(bounds.groups),
    )
    found_epochs = dict.fromkeys(bounds.groups, parent.epoch)
    is_complete = {record.lsn: True for record in complete}
    return writer, [
        (actions.finish_seal, epoch, voters, found_epochs, dict.fromkeys(bounds.groups, 0)),
        (actions.choose, epoch, parent.epoch, vdl, is_complete, vcl, point, ends),
    ]


class Volume(NamedTuple):
    bounds: Bounds
    segments: tuple[Segment, ...]  # By group, then by position.
    writers: tuple[Writer, ...]  # From epoch 1.
    appends: frozenset[Append] = frozenset()
    written: frozenset[Record] = frozenset()

    @staticmethod
    def initial(bounds: Bounds) -> "Volume":
        history = (Range(1, 0, bounds.lal),)
        segments = tuple(
            Segment(group, position, 1, history)
            for group, position in product(bounds.groups, range(bounds.segments))
        )
        ends = (0,) * len(bounds.groups)
        first = Writer("open", history=history, ends=ends, acked=(0,) * len(segments), announced=0)
        return Volume(bounds, segments, (first,) + (Writer(),) * (bounds.epochs - 1))

    def writer(self, epoch: int) -> Writer:
        return self.writers[epoch - 1]

    def with_writer(self, epoch: int, writer: Writer) -> "Volume":
        return self._replace(writers=replaced(self.writers, epoch - 1, writer))

    def with_segment(self, index: int, segment: Segment) -> "Volume":
        return self._replace(segments=replaced(self.segments, index, segment))

    def written_by(self, epoch: int) -> set[Record]:
        return {record for record in self.written if record.epoch == epoch}

    def pgcl(self, writer: Writer, group: int) -> int:
        size = self.bounds.segments
        return sorted(writer.acked[group * size :][:size])[-self.bounds.write_quorum]

    def unresolved(self, epoch: int, writer: Writer) -> set[Record]:
        """Returns the writer's records above its VCL."""
        own = self.written_by(epoch)
        pending = [record for record in own if record.lsn > self.pgcl(writer, record.group)]
        return {record for record in own if up_to(record.lsn, pending)}

    def announcer(self, vdl: int) -> int:
        """Returns the lowest epoch that has sent this VDL."""
        return min(append.record.epoch for append in self.appends if append.vdl == vdl)

    def steps(self) -> list[Step]:
        """Returns the steps that change the state."""
        steps = list(self.pulls())
        for epoch, writer in enumerate(self.writers, 1):
            if writer.phase != "idle":
                steps += [*self.writes(epoch), *self.deliveries(epoch)]
            elif self.writer(epoch - 1).phase != "idle":
                steps.append(Step(f"Start {epoch}", self.with_writer(epoch, Writer("sealing")), []))
        return [step for step in steps if step.after != self]

    def writes(self, epoch: int) -> Iterator[Step]:
        writer = self.writer(epoch)
        remaining = self.bounds.mtrs[sum(record.is_cpl for record in self.written) :]
        if writer.phase != "open" or not remaining:
            return
        _, point, through = writer.history[-1]
        size = self.bounds.segments
        own = self.written_by(epoch)
        appends = self.appends
        calls: list[Call] = []
        for count, group in enumerate(remaining[0], 1):
            lsn = last_lsn(own, through) + 1
            is_cpl = count == len(remaining[0])
            prev_group = last_lsn(in_group(group, own), writer.ends[group])
            record = Record(lsn, epoch, last_lsn(own, point), prev_group, group, is_cpl)
            own.add(record)
            appends |= {
                Append(group * size + position, writer.announced, record)
                for position in range(size)
            }
            calls.append((actions.write, epoch, group, lsn, is_cpl, writer.announced))
        if last_lsn(own) <= max(writer.announced, through) + self.bounds.lal:
            yield Step(
                f"Write {epoch}", self._replace(written=self.written | own, appends=appends), calls
            )

    def deliveries(self, epoch: int) -> Iterator[Step]:
        writer = self.writer(epoch)
        for index, segment in enumerate(self.segments):
            if epoch > 1 and segment.promised <= epoch:
                yield self.seal(epoch, index)
                if writer.history:
                    yield self.receive(f"Install {epoch}", index, writer.history, [], 0)
        sent = sorted(append for append in self.appends if append.record.epoch == epoch)
        for index, vdl, record in sent:
            segment = self.segments[index]
            if segment.promised == epoch == segment.history[-1].epoch:
                yield self.receive(f"Append {epoch}", index, segment.history, [record], vdl)
            elif writer.phase == "open" and segment.promised <= epoch:
                missing = in_group(record.group, self.unresolved(epoch, writer))
                resent = {Append(index, writer.announced, again) for again in missing}
                yield Step(f"Behind {epoch}", self._replace(appends=self.appends | resent), [])
        addressed = self.segments if epoch > 1 else [self.segments[append.to] for append in sent]
        if any(segment.promised > epoch for segment in addressed):
            fenced = Writer("fenced", history=writer.history, announced=writer.announced)
            yield Step(f"Fenced {epoch}", self.with_writer(epoch, fenced), [])

    def pulls(self) -> Iterator[Step]:
        for (index, puller), (source, peer) in permutations(enumerate(self.segments), 2):
            if puller.group == peer.group and puller.promised <= peer.history[-1].epoch:
                scl = scl_of(puller.log)
                beyond = sorted(record.lsn for record in puller.log if record.lsn > scl)[:1]
                offered = sorted(
                    record for record in peer.log if record.lsn > scl and record.lsn not in beyond
                )
                yield self.receive(f"Pull {source}", index, peer.history, offered[:1], peer.vdl)

    def seal(self, epoch: int, index: int) -> Step:
        segment = self.segments[index]._replace(promised=epoch)
        address = (segment.group, segment.position)
        writer = self.writer(epoch)
        calls: list[Call] = [(actions.promise, epoch, *address)]
        if writer.phase == "sealing":
            anchor = last_lsn(up_to(segment.vdl, segment.log))
            records = frozenset(record for record in segment.log if record.lsn >= anchor)
            response = Response(
                *address, scl_of(segment.log), segment.vdl, segment.history, records
            )
            others = (
                other for other in writer.responses if (other.group, other.position) != address
            )
            writer, decision = choose(self.bounds, epoch, frozenset([response, *others]))
            calls += [(actions.respond, epoch, *address, anchor), *decision]
        after = self.with_segment(index, segment).with_writer(epoch, writer)
        return Step(f"Seal {epoch} to {index}", after, calls)

    def receive(
        self, label: str, index: int, history: History, records: list[Record], vdl: int
    ) -> Step:
        """`Installed`, `Appended` or `Pulled`, and the acknowledgement."""
        old = self.segments[index]
        address = (old.group, old.position)
        epoch = history[-1].epoch
        log = retained(history, old.log)
        calls: list[Call] = []
        if history != old.history:
            calls.append((actions.adopt, epoch, 0, *address, scl_of(log)))
        for record in retained(history, records) - log:
            log |= {record}
            calls.append((actions.store, *address, record.lsn, scl_of(log)))
        if vdl > old.vdl:
            calls.append((actions.learn_vdl, *address, self.announcer(vdl), vdl))
        calls.append((actions.acknowledge, epoch, *address))
        writer, progress = self.after_ack(epoch, index, scl_of(log))
        after = self.with_segment(index, Segment(*address, epoch, history, log, max(vdl, old.vdl)))
        return Step(f"{label} to {index}", after.with_writer(epoch, writer), calls + progress)

    def after_ack(self, epoch: int, index: int, scl: int) -> tuple[Writer, list[Call]]:
        writer = self.writer(epoch)
        if writer.phase not in ("installing", "open"):
            return writer, []
        writer = writer._replace(acked=replaced(writer.acked, index, max(writer.acked[index], scl)))
        pgcls = {group: self.pgcl(writer, group) for group in self.bounds.groups}
        point = writer.history[-1].after
        if writer.phase == "installing":
            if any(pgcl < writer.ends[group] for group, pgcl in pgcls.items()):
                return writer, []
            acked = tuple(max(0, lsn) for lsn in writer.acked)
            opened = writer._replace(phase="open", acked=acked, announced=point)
            return opened, [(actions.open_volume, epoch)]
        durable = self.written_by(epoch) - self.unresolved(epoch, writer)
        vdl = last_lsn((record for record in durable if record.is_cpl), point)
        if vdl == writer.announced:
            return writer, []
        calls: list[Call] = [(actions.advance_pgcl, epoch, *entry) for entry in pgcls.items()]
        return writer._replace(announced=vdl), [*calls, (actions.announce, epoch, vdl)]
