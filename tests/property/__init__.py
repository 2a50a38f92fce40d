"""Property tests that compare the product with oracles and models on generated input."""
