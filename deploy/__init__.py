"""Deployment files and tools: for one machine (`local`), for containers, and for Kubernetes."""
