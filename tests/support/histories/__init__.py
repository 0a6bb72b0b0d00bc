"""Random histories of one node, checked against the manual. docs/dev/histories.md says how to run them."""
