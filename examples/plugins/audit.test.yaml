- name: a change is reported with its user
  config: {url: $service/events, token: collector/token}
  secrets: {collector: {token: s3cret}}
  claims: {sub: alice}
  request: {method: DELETE, path: /orders/7}
  expect:
    status: 200
    service: {method: POST, path: /events, headers: {Authorization: Bearer s3cret}, contains: '"user":"alice"'}

- name: the client does not notice a collector that fails
  config: {url: $service, methods: [GET]}
  service: {status: 503}
  expect:
    status: 200
    service: {contains: '"status":200'}

- name: the token must exist
  config: {url: $service, token: collector/token}
  expect: {problem: there is no Secret}
