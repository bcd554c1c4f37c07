"""Judge from the residuals of many fixes whether timestamps are as precise as stated."""
