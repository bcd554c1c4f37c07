"""`make swaps`: change the model under load, and account for every job."""
