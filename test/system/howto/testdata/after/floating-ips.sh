#!/bin/bash
# The proxy responds on the floating IP, through the route that the mock of the provider has installed.
eventually prints 'HTTP/1.1 404' ip netns exec outside curl -sI --max-time 2 http://203.0.113.10/
prints 'headgate_vip_hook_failing{vip="203.0.113.10"} 0' curl -s http://127.0.0.1:9791/metrics
prints '203.0.113.10 is a floating IP: vip.hook has assigned' headgate doctor
