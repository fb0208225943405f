- name: the rest of a response stays as it was
  config: {response: [debug]}
  backend: {body: '{"z":[],"debug":1,"at":1767225600123456,"id":18446744073709551615,"a":{},"price":1.50}'}
  expect: {body: '{"z":[],"at":1767225600123456,"id":18446744073709551615,"a":{},"price":1.50}'}

- name: the backend gets the changed request
  config: {request: [admin]}
  request: {method: POST, body: '{"a":1,"admin":true}'}
  expect: {backend: {body: '{"a":1}', headers: {Content-Length: "7"}}}

- name: a request without a body gets one
  config: {body: hello}
  expect: {backend: {body: hello, headers: {X-Body: "[hello]"}}}

- name: a body is emptied
  config: {body: ""}
  request: {method: PUT, body: secret}
  expect: {backend: {body: "", headers: {X-Body: "[]"}}}

- name: the budget ends a loop that sets the body
  config: {body: ""}
  request: {path: "/?loop"}
  expect: {status: 500, log: it runs too long}

- name: json.decode takes the result of r:body
  config: {echo: name}
  request: {method: POST, body: '{"name":"alice"}'}
  expect: {body: alice}
