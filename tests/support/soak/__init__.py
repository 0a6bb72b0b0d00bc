"""Random rounds of faults, changes and reboots."""
