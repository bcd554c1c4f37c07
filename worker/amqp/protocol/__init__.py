"""Publishing and acknowledging on the hot path, where frames are written without aiormq."""
