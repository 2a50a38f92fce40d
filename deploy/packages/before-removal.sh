#!/bin/sh
# Debian says "remove" or "upgrade", RPM how many versions will be left. Drives and the user stay.
set -e
case "$1" in
  remove | 0) if [ -d /run/systemd/system ]; then systemctl disable --now holdfast || true; fi ;;
esac
