#!/bin/sh
# Does not start or restart the node: it must be configured first, and nodes must restart one at a time.
set -e
getent passwd holdfast >/dev/null ||
  useradd --system --user-group --home-dir /var/lib/holdfast --shell /usr/sbin/nologin holdfast
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
fi
