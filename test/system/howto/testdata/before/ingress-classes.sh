#!/bin/bash
# The second address of the edge host.
ip address add 192.0.2.20/24 dev eth0
