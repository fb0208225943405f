prefix: /v1
