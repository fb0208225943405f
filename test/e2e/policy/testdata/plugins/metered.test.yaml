- name: the third request is refused
  config: {perMinute: 2}
  request: {headers: {X-Tenant: acme}}
  repeat: 3
  expect: {status: 429, headers: {X-Requests-Left: "0"}}

- name: the header is required
  config: {perMinute: 2}
  expect: {status: 400, contains: X-Tenant is missing}
