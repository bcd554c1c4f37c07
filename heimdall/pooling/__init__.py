"""Pool the times of arrival of transmitters that stand still. See "Pooling" in docs/methods.md."""
