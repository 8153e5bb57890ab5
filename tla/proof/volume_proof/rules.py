"""Rules of the protocol that can be switched off, to show that the proof depends on them."""

from .logic import Symbol


class Rule:
    """A rule that Volume.tla also has keeps its name there."""

    quorums_meet = Symbol(name="QuorumsMeet")
    fence_on_seal = Symbol(name="FenceOnSeal")
    complete_before_open = Symbol(name="CompleteBeforeOpen")
    ack_installed_only = Symbol(name="AckInstalledOnly")
    carry_history = Symbol(name="CarryHistory")
    filter_gossip = Symbol(name="FilterGossip")
    filter_answers = Symbol(name="FilterAnswers")
    recover_at_cpl = Symbol(name="RecoverAtCpl")
    allocate_above_range = Symbol(name="AllocateAboveRange")
    allocation_limit = Symbol(name="AllocationLimit")
    extend_seal = Symbol(name="ExtendSeal")
    install_on_both = Symbol(name="InstallOnBoth")
    step_durable = Symbol(name="StepDurable")
    catch_up = Symbol(name="CatchUp")
    damaged_abstains = Symbol(name="DamagedAbstains")
    repair_records = Symbol(name="RepairRecords")
    repair_membership = Symbol(name="RepairMembership")
    collect_below_vdl = Symbol(name="CollectBelowVdl")
    cut_at_opened = Symbol(name="CutAtOpened")
    rebuild_starts_era = Symbol(name="RebuildStartsEra")
    enter_era_on_quorum = Symbol(name="EnterEraOnQuorum")
    resume_in_new_era = Symbol(name="ResumeInNewEra")
    rebuild_on_one_side = Symbol(name="RebuildOnOneSide")
    gossip_above_promise = Symbol(name="GossipAbovePromise")


RULES = {rule.name: rule for rule in vars(Rule).values() if isinstance(rule, Symbol)}
# The core obeys these rules, but the theorems hold without them unless a rebuild is forced.
UNNEEDED = (Rule.gossip_above_promise,)


def switches(without: Symbol | None = None) -> dict[Symbol, bool]:
    return {rule: rule is not without for rule in RULES.values()}
