"""Read IQ recordings from disk, and cut and align them. `formats` has the table of file formats and their readers."""
