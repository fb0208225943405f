#!/bin/bash
# A client on the network reaches the pod at the old address.
eventually prints RemoteAddr ip netns exec outside curl -s --max-time 2 http://192.0.2.20:5432/
