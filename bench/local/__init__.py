"""The local command beside what a radio user would write instead."""
