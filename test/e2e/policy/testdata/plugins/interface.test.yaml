- name: it reads the request
  config: {step: read}
  request: {method: PUT, path: "/a/../b%20c?q=x%20y&q=z&flag", headers: {X-A: one, Cookie: "ID=1; id=2"}, body: hello}
  expect:
    headers: {Content-Type: text/x-test}
    body: PUT http .test /b c q=x%20y&q=z&flag 127.0.0.1 32 /test nil number nil one nil one x y [] 2 hello

- name: it has libraries
  config: {step: library}
  expect: {body: "[true] nil YT8= a? a%20b%2F a b ba7816bf 9c196e32 true 1970"}

- name: it changes the request
  config: {step: change}
  claims: {org: {name: acme}}
  request: {path: "/old?b=2", headers: {X-Org: forged, X-Drop: "1"}}
  expect:
    backend: {path: "/new%20path?a=1", headers: {X-Org: acme, X-Drop: "", X-Evil: "", X-Line: "a%0D%0AX-Evil: 1"}}

- name: it changes the response
  config: {step: response}
  backend: {status: 404, headers: {X-Old: old}, body: quiet}
  expect: {status: 202, headers: {X-Was: 404 old, X-Old: "", X-Many: "1, 2"}, body: QUIET, log: sent 202}

- name: it calls a service
  config: {step: call, url: "$service/v1?a=1", key: keys/main}
  secrets: {keys: {main: s3cret}}
  service: {status: 418, headers: {X-A: "tea"}, body: pot}
  expect:
    status: 418
    body: teapot
    service: {method: POST, path: "/v1/check?a=1&b=2", headers: {X-Key: s3cret}, body: hi}

- name: it cannot wait within a function of the library
  config: {step: call_in_callback, url: $service}
  optional: true
  expect: {status: 200, log: "interface.lua:39: it cannot wait"}

- name: it counts
  config: {step: count}
  repeat: 3
  expect: {body: 6 3 0}

- name: it redirects
  config: {step: redirect}
  expect: {status: 302, headers: {Location: "https://example.test/"}}

- name: it answers with a status that has no page
  config: {step: late}
  expect: {status: 408}

- name: an endless loop costs its request
  config: {step: loop}
  expect: {status: 500, log: it runs too long}

- name: so does an error in access
  config: {step: fail_in_access}
  expect: {status: 500, log: "interface.lua:53: on purpose"}

- name: and one in header
  config: {step: fail_in_header}
  backend: {body: for nobody}
  expect: {status: 500, contains: Internal Server Error, log: on purpose}

- name: an error in log is only logged
  config: {step: fail_in_log}
  expect: {status: 200, log: on purpose}

- name: an optional plugin is left out
  config: {step: fail_in_body}
  optional: true
  backend: {body: whole}
  expect: {body: whole, log: on purpose}
