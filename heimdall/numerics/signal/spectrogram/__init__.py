"""Log-mel spectrograms of IQ recordings."""
