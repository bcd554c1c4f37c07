"""Pool the times of arrival of transmitters that stand still."""
