"""What answered jobs say about the model: its accuracy on those with a known position, and inputs for retraining."""
