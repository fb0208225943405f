# The cases for 'headgate plugin test'. Each is a real request through a gateway.
- name: the backend learns the tenant, whatever the client claims
  config: {tenants: [acme]}
  request: {path: /acme/orders, headers: {X-Tenant: other}}
  expect:
    status: 200
    backend: {headers: {X-Tenant: acme}}

- name: an unknown tenant is refused
  config: {tenants: [acme]}
  request: {path: /other/orders}
  expect: {status: 404, contains: unknown tenant}

- name: the tenants are required
  config: {header: X-Org}
  expect: {problem: config.tenants}
