"""Present results as terminal text, table rows and HTML reports."""
