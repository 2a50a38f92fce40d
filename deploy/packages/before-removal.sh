#!/bin/sh
# Debian passes "remove" or "upgrade"; RPM passes the number of remaining versions. Keeps the drives and the user.
set -e
case "$1" in
  remove | 0) if [ -d /run/systemd/system ]; then systemctl disable --now holdfast || true; fi ;;
esac
