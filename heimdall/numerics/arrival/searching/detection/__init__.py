"""Find where the receivers have a signal in common: its band, its time span, and rough lags and frequencies."""
