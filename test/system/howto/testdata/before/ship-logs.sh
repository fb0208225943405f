#!/bin/bash
# This host is also the log server. There is no journald, so logger passes the daemon's output to rsyslog, on a private socket.
echo "127.0.0.1 logs.example.com" >>/etc/hosts
install -d -o nobody /var/log/headgate # as the package does
echo "accessLog: {path: /var/log/headgate/access.log, format: json}" >>/etc/headgate/headgate.yaml
rm -f /etc/rsyslog.d/*
cat >/etc/rsyslog.conf <<'EOF'
global(workDirectory="/run")
module(load="imuxsock" SysSock.Name="/run/syslog.sock")
include(file="/etc/rsyslog.d/*.conf")
EOF
(
  tail -n 0 -F "$SCRATCH/headgate.log" | while IFS= read -r line; do
    logger --socket /run/syslog.sock --tag headgate -- "$line" || true
  done
) >/dev/null 2>&1 </dev/null &
