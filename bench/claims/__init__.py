"""The jobs of the workload *claims*: the URLs of their files, and how the script and the peers fetch them."""
