#!/bin/bash
# A router with BIRD. Its control socket is a file, so birdc reaches it from the edge host.
mkdir -p /run/bird
echo 'router id 192.0.2.1; protocol device {}' >/etc/bird/bird.conf
start_outside bird bird -f
eventually birdc show status
