"""Record from several live receivers simultaneously. Only KiwiSDRs are supported."""
