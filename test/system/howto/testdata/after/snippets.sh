#!/bin/bash
# The typed annotations give the same results as the snippets.
snippets_are_gone() {
  ! prints server-snippet headgate explain https://shop.example.com/metrics
}
eventually snippets_are_gone
headgate status --wait
prints 'x-frame-options: DENY' curl -sI https://shop.example.com/
prints '/new/cart' curl -sI https://shop.example.com/old/cart
prints 'HTTP/2 403' curl -sI https://shop.example.com/metrics
