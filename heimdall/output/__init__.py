"""Present results: as terminal text, as an HTML report, or in the export formats of other programs."""
