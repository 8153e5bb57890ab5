"""An unbounded safety proof of the volume protocol. See docs/verification/proof.md."""
