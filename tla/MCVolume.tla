------------------------------ MODULE MCVolume ------------------------------
(***************************************************************************)
(* Volume, narrowed for model checking. This module defines values that a  *)
(* configuration file cannot express, and an alternative initial state for *)
(* behaviours that are too deep to reach from Init.                        *)
(***************************************************************************)
EXTENDS Volume

\* Repeated, because not every checker reads the ASSUME of an extended module.
ASSUME QuorumsMeet

OneRecord == <<<<1>>>>
TwoRecords == <<<<1>>, <<1>>>>
TwoInOne == <<<<1, 1>>>>       \* one MTR of two records
AcrossGroups == <<<<1, 2>>>>   \* one MTR with one record in each of two groups

-----------------------------------------------------------------------------
(* The sleeper is a stale segment. It alone of three holds the only        *)
(* record, which was never announced as durable. It has not learned that   *)
(* epoch 2 opened without that record.                                     *)

Sleeper == CHOOSE s \in Segments : TRUE
SleepingRecord == [lsn |-> Lal + 1, epoch |-> 1, prevVolume |-> 0, prevGroup |-> 0,
                   group |-> 1, cpl |-> TRUE]
SleepersHistory == NewHistory(2, [history |-> FirstHistory, point |-> 0])

SleeperInit ==
    /\ segments = [g \in Groups |-> [s \in Segments |->
            IF s = Sleeper
            THEN [promised |-> 1, history |-> FirstHistory, log |-> {SleepingRecord}, vdl |-> 0]
            ELSE [promised |-> 2, history |-> SleepersHistory, log |-> {}, vdl |-> 0]]]
    /\ writers = [e \in Epochs |->
            IF e > 2 THEN IdleWriter
            ELSE [IdleWriter EXCEPT !.phase = "open",
                    !.history = IF e = 1 THEN FirstHistory ELSE SleepersHistory,
                    !.acked = [g \in Groups |-> [s \in Segments |->
                        IF e = 1 /\ s = Sleeper THEN SleepingRecord.lsn ELSE 0]]]]
    /\ appends = [e \in Epochs |->
            IF e > 1 THEN {}
            ELSE {[group |-> 1, to |-> s, vdl |-> 0, records |-> {SleepingRecord}] :
                    s \in Segments}]
    /\ written = {SleepingRecord}
    /\ told = [e \in Epochs |-> IF e > 2 THEN Nothing ELSE 0]

\* This must be violated, which shows that SleeperInit is reachable.
SleeperWitness == ~SleeperInit

-----------------------------------------------------------------------------
(* Faults for the properties that hold whichever rule is switched off.     *)

\* A segment forgets the epoch that it has promised.
ForgetPromise ==
    \E g \in Groups, s \in Segments :
        /\ segments' = [segments EXCEPT ![g][s].promised = 1]
        /\ UNCHANGED <<writers, appends, written, told>>

\* A writer announces a record without waiting for acknowledgements.
AnnounceEarly ==
    \E r \in written :
        /\ told' = [told EXCEPT ![r.epoch] = r.lsn]
        /\ UNCHANGED <<segments, writers, appends, written>>

\* A segment stores a record as if it were the first of its group.
LoseBacklink ==
    \E r \in written, s \in Segments :
        /\ segments' = [segments EXCEPT ![r.group][s].log = {[r EXCEPT !.prevGroup = 0]}]
        /\ UNCHANGED <<writers, appends, written, told>>

ForgetfulNext == Next \/ ForgetPromise
EarlyNext == Next \/ AnnounceEarly
UnlinkedNext == Next \/ LoseBacklink

=============================================================================
