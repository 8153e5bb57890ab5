"""Tests of the prover, and concrete runs of the proved actions."""
