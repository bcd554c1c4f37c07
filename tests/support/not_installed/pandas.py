"""Hides pandas, which a deployed worker lacks. MLflow would import it in every process that reads the registry."""

raise ModuleNotFoundError("No module named 'pandas'", name="pandas")
