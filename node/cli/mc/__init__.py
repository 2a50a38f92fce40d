"""The image's `mc`: the commands of MinIO's client that health checks and set-up scripts use.

MinIO's image contains its client, and many compose files run it there. That client is licensed under the AGPL, so
this image has its own. tests/interop/test_image_mc.py compares the two.
"""
