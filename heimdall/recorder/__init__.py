"""Record running receivers at the same time. So far these are KiwiSDRs."""
