"""What `holdfast serve` does around a node: prepares folders and secrets before it, and announces it afterwards."""
