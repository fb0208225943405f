#!/bin/bash
# The proxy responds on the VIP, through the route that BIRD has installed.
eventually prints 'HTTP/1.1 404' ip netns exec outside curl -sI --max-time 2 http://198.51.100.10/
