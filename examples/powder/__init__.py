"""Localisation by received power, using the University of Utah's POWDER data set at 462.7 MHz (Zenodo 7259895)."""
