------------------------------- MODULE Regions -------------------------------
(***************************************************************************)
(* Promotion and rejoining in a global database of two regions.            *)
(*                                                                         *)
(* A region's volume is what Volume.tla guarantees: a durable log. Each    *)
(* entry has the pages that one mini-transaction changed, and the contents *)
(* of all pages after it. An LSN is an index into that log. The two logs   *)
(* are unrelated, except through the anchors.                              *)
(***************************************************************************)
EXTENDS Naturals, Sequences

CONSTANTS
    Pages,
    Writes,           \* the number of client writes
    LastGeneration,
    \* Rules that a configuration can switch off:
    CopyOwnChanges,   \* a session also copies the pages that only the target changed
    RollBackCopy,     \* a promotion undoes an unfinished copy
    YieldToNewerOnly  \* a primary steps down only for a higher generation

VARIABLES
    regions,  \* by region: role, generation, log, anchors and session
    written   \* the number of client writes so far; each writes that number

vars == <<regions, written>>

Regions == {1, 2}
Other(r) == 3 - r

\* An anchor says that the pages at the own LSN `local` are those of `region` at `lsn`.
Anchor(region, lsn, local) == [region |-> region, lsn |-> lsn, local |-> local]

\* `at` is the position in the source's log. Pages that are not missing equal those there.
NoSession == [at |-> 0, missing |-> {}]

Last(sequence) == sequence[Len(sequence)]
Data(r) == Last(regions[r].log).data
Position(r) == Last(regions[r].anchors)

\* Returns the log of r after it has written the pages `changed` with the contents in `data`.
Written(r, changed, data) ==
    Append(regions[r].log,
           [changed |-> changed,
            data |-> [p \in Pages |-> IF p \in changed THEN data[p] ELSE Data(r)[p]]])

ChangedAbove(r, lsn) ==
    UNION {regions[r].log[i].changed : i \in (lsn + 1)..Len(regions[r].log)}

-----------------------------------------------------------------------------
(* The common state. A region has passed through every state of its own    *)
(* log, and through those of the other region for which it has an anchor.  *)

AnchorsOf(r) == {regions[r].anchors[i] : i \in 1..Len(regions[r].anchors)}

\* Pairs of an LSN of the source and an LSN of the target t at which the pages were equal.
Pairs(t) ==
    {<<a.lsn, a.local>> : a \in {b \in AnchorsOf(t) : b.region = Other(t)}}
        \cup {<<a.local, a.lsn>> : a \in {b \in AnchorsOf(Other(t)) : b.region = t}}

Common(t) ==
    CHOOSE x \in Pairs(t) : \A y \in Pairs(t) : y[1] < x[1] \/ (y[1] = x[1] /\ y[2] <= x[2])

Differing(t) ==
    ChangedAbove(Other(t), Common(t)[1])
        \cup (IF CopyOwnChanges THEN ChangedAbove(t, Common(t)[2]) ELSE {})

\* Returns t after it has written the pages `changed` as its source has them at `at`.
Applied(t, changed, at) ==
    [regions[t] EXCEPT
        !.log = Written(t, changed, regions[Other(t)].log[at].data),
        !.session = [at |-> at, missing |-> regions[t].session.missing \ changed],
        !.anchors = IF regions[t].session.missing \subseteq changed
                    THEN Append(regions[t].anchors,
                                Anchor(Other(t), at, Len(regions[t].log) + 1))
                    ELSE regions[t].anchors]

IsPrimary(r) == regions[r].role = "primary"
IsFollowing(t) == regions[t].session.at > 0 /\ IsPrimary(Other(t))

-----------------------------------------------------------------------------

Init ==
    /\ written = 0
    /\ regions = [r \in Regions |->
        [role |-> IF r = 1 THEN "primary" ELSE "secondary",
         generation |-> 0,
         log |-> <<[changed |-> {}, data |-> [p \in Pages |-> 0]]>>,
         anchors |-> <<Anchor(1, 1, 1)>>,
         promotedAt |-> 1,
         session |-> NoSession]]

\* A primary writes, even if the other region has been promoted.
Write == \E r \in Regions : \E p \in Pages :
    /\ IsPrimary(r) /\ written < Writes
    /\ written' = written + 1
    /\ regions' = [regions EXCEPT ![r].log = Written(r, {p}, [q \in Pages |-> written + 1])]

\* A primary receives an offer from the other one.
StepDown == \E t \in Regions :
    /\ IsPrimary(t) /\ IsPrimary(Other(t))
    /\ YieldToNewerOnly => regions[Other(t)].generation > regions[t].generation
    /\ regions' = [regions EXCEPT ![t] = [regions[t] EXCEPT
        !.role = "secondary",
        !.generation = regions[Other(t)].generation,
        !.anchors = Append(regions[t].anchors,
                           Anchor(t, Len(regions[t].log), Len(regions[t].log)))]]
    /\ UNCHANGED written

Follow == \E t \in Regions :
    /\ ~IsPrimary(t) /\ IsPrimary(Other(t)) /\ regions[t].session.at = 0
    /\ regions' = [regions EXCEPT ![t].session =
        [at |-> Len(regions[Other(t)].log), missing |-> Differing(t)]]
    /\ UNCHANGED written

Copy == \E t \in Regions : \E p \in Pages :
    /\ IsFollowing(t) /\ p \in regions[t].session.missing
    /\ regions' = [regions EXCEPT ![t] = Applied(t, {p}, regions[t].session.at)]
    /\ UNCHANGED written

Stream == \E t \in Regions :
    /\ IsFollowing(t) /\ regions[t].session.at < Len(regions[Other(t)].log)
    /\ regions' = [regions EXCEPT ![t] =
        Applied(t, regions[Other(t)].log[regions[t].session.at + 1].changed,
                regions[t].session.at + 1)]
    /\ UNCHANGED written

\* A failover, of which the old primary knows nothing.
Promote == \E t \in Regions :
    /\ ~IsPrimary(t) /\ regions[t].generation < LastGeneration
    /\ regions' = [regions EXCEPT ![t] = [regions[t] EXCEPT
        !.role = "primary",
        !.generation = regions[t].generation + 1,
        !.log = Written(t, IF RollBackCopy THEN ChangedAbove(t, Position(t).local) ELSE {},
                        regions[t].log[Position(t).local].data),
        !.promotedAt = Len(regions[t].log) + 1,
        !.session = NoSession]]
    /\ UNCHANGED written

Next == Write \/ StepDown \/ Follow \/ Copy \/ Stream \/ Promote

Spec == Init /\ [][Next]_vars

-----------------------------------------------------------------------------

\* G1: a region had the pages of the point that each of its anchors names.
MirrorInv == \A r \in Regions : \A a \in AnchorsOf(r) :
    regions[r].log[a.local].data = regions[a.region].log[a.lsn].data

\* G2: a promoted region starts with the pages of the last point that it had completely.
PromotionInv == \A r \in Regions : IsPrimary(r) =>
    regions[r].log[regions[r].promotedAt].data
        = regions[Position(r).region].log[Position(r).lsn].data

\* G5: a generation never falls, so the old primary never overwrites the new one.
GenerationProp ==
    [][\A r \in Regions : regions'[r].generation >= regions[r].generation]_vars

=============================================================================
