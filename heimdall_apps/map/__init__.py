"""The live map: shows workers' results on a web page."""
