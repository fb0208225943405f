---
namespace: headgate
name: edge
version: 1.3.0
readme: README.md
authors:
  - The headgate maintainers
description: Edge hosts for Kubernetes with headgate, nginx and shared addresses
license: []
# The schema wants one; a name that cannot be an address (RFC 2606), until the collection is published somewhere.
repository: https://headgate.invalid/
tags: [networking, kubernetes, linux]
